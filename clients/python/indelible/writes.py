"""Writes that take effect once, however often they are sent.

Lines carry an idempotency key. Events carry a sequence number, since the cluster's table of keys
sustains only 80 writes a second for one name.
"""

import json
import os
import uuid
from collections import deque
from dataclasses import dataclass, field
from typing import Any, Literal

import httpx

from .errors import Conflict, Error, LockLost
from .gateways import Gateways, Retries, segment
from .locks import Hold

# The cluster remembers a key for ten minutes, and a copy may take one more to be applied.
WRITE_TIMEOUT_MAX = 9 * 60.0

#: The slot that the last event of a topic must have, or "none" if it must have no event.
IfLast = int | Literal["none"] | None


@dataclass
class Producer:
    """A sequence of writes, of which one is in flight at a time."""

    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    next_seq: int = 1


class Writer:
    def __init__(self, gateways: Gateways) -> None:
        self._gateways = gateways
        self._idle_producers: deque[Producer] = deque()

    def append_line(self, text: str, timeout: float) -> int:
        answer, _ = self._gateways.call(
            "POST",
            "/v1/lines",
            min(timeout, WRITE_TIMEOUT_MAX),
            is_write=True,
            headers={"Idempotency-Key": uuid.uuid4().hex},
            json={"text": text},
        )
        return int(answer.json()["slot"])

    def append(
        self, topic: str, data: Any, keep: bool, if_last: IfLast, fence: Hold | None, timeout: float
    ) -> int:
        path = f"/v1/topics/{segment(topic)}/events"
        params = _conditions(if_last, fence) | ({"keep": "true"} if keep else {})
        body = json.dumps(data, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
        return int(self._send("POST", path, params, body.encode(), timeout).json()["slot"])

    def delete(self, topic: str, if_last: IfLast, fence: Hold | None, timeout: float) -> int:
        path = f"/v1/topics/{segment(topic)}"
        answer = self._send("DELETE", path, _conditions(if_last, fence), b"", timeout)
        return int(answer.headers["indelible-slot"])

    def _send(
        self, method: str, path: str, params: dict[str, Any], body: bytes, timeout: float
    ) -> httpx.Response:
        retries = Retries(min(timeout, WRITE_TIMEOUT_MAX))
        try:
            producer = self._idle_producers.pop()
        except IndexError:
            producer = Producer()
        while True:
            # A forked child inherits the producers, and must not number its writes as its parent.
            number = {"producer": f"{producer.id}-{os.getpid()}", "seq": producer.next_seq}
            try:
                answer, _ = self._gateways.call(
                    method,
                    path,
                    retries.time_left(),
                    is_write=True,
                    params=params | number,
                    headers={"Content-Type": "application/json"},
                    content=body,
                )
            except Error as error:
                if error.code == "out_of_sequence" and producer.next_seq > 1:
                    # An idle hour or a restore has taken the producer, so no copy can be applied.
                    producer = Producer()
                    continue
                if _refuses_all_copies(error, params):
                    error.may_have_applied = False
                # Otherwise a late copy could take the number of the producer's next write.
                if not error.may_have_applied:
                    self._idle_producers.append(producer)
                raise
            producer.next_seq += 1
            self._idle_producers.append(producer)
            return answer


def _conditions(if_last: IfLast, fence: Hold | None) -> dict[str, Any]:
    params: dict[str, Any] = {} if if_last is None else {"if_last": if_last}
    if fence is not None:
        # A hold has all its locks or none, so one of them is enough.
        params |= {"lock": fence.names.split(",")[0], "token": fence.token}
    return params


def _refuses_all_copies(error: Error, params: dict[str, Any]) -> bool:
    """An applied copy would have been found by its number, and tokens and slots never return."""
    if isinstance(error, Conflict):
        return params.get("if_last") != "none"
    return isinstance(error, LockLost)
