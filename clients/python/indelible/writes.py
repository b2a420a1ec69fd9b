"""Writes that take effect once, however often they are sent.

A write carries an idempotency key or a sequence number. The cluster's tables sustain 80 keys a
second, but only 5 new producers. So keys suit short-lived clients, and numbers all others.
"""

import os
import uuid
from dataclasses import dataclass, field
from typing import Any, Literal

import httpx

from .arguments import require
from .errors import Conflict, Error, LockLost
from .gateways import Gateways, Retries
from .locks import Hold

# The cluster remembers a key for ten minutes, and a copy may take one more to be applied.
WRITE_TIMEOUT_MAX = 9 * 60.0
KEYED_WRITES = 16

#: The slot that the last event of a topic must have, or "none" if it must have no event.
IfLast = int | Literal["none"] | None


@dataclass
class Producer:
    """A sequence of writes, of which one is in flight at a time."""

    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    next_seq: int = 1
    keys_left: int = KEYED_WRITES


class Writer:
    def __init__(self, gateways: Gateways) -> None:
        self._gateways = gateways
        self._idle_by_pid: dict[int, list[Producer]] = {}

    def send(
        self, method: str, path: str, params: dict[str, Any], body: bytes, timeout: float
    ) -> int:
        retries = Retries(min(timeout, WRITE_TIMEOUT_MAX))
        # A forked child must not number its writes as its parent does.
        idle = self._idle_by_pid.setdefault(os.getpid(), [])
        try:
            producer = idle.pop()
        except IndexError:
            producer = Producer()
        while True:
            headers = {"Content-Type": "application/json"}
            number = {"producer": producer.id, "seq": producer.next_seq}
            if producer.keys_left or path == "/v1/lines":
                headers["Idempotency-Key"] = uuid.uuid4().hex
                number = {}
            request: Any = {"params": params | number, "headers": headers, "content": body}
            try:
                slot, _ = self._gateways.call(
                    method, path, retries.time_left(), _slot, is_write=True, **request
                )
            except Error as error:
                if error.code == "out_of_sequence" and producer.next_seq > 1:
                    # An idle hour or a restore has taken the producer, so no copy can be applied.
                    producer = Producer()
                    continue
                if error.code == "limit" and not error.may_have_applied:
                    producer.keys_left = KEYED_WRITES if number else 0
                    retries.wait_or_raise(error)
                    continue
                if _refuses_all_copies(error, params):
                    error.may_have_applied = False
                # Otherwise a late copy could take the number of the producer's next write.
                if not error.may_have_applied:
                    idle.append(producer)
                raise
            if number:
                producer.next_seq += 1
            producer.keys_left = max(0, producer.keys_left - 1)
            idle.append(producer)
            return slot


def _slot(answer: httpx.Response) -> int:
    return int(answer.headers.get("indelible-slot") or answer.json()["slot"])


def conditions(if_last: IfLast, fence: Hold | None) -> dict[str, Any]:
    params: dict[str, Any] = {} if if_last is None else {"if_last": if_last}
    if fence is not None:
        require(isinstance(fence, Hold), "a hold as the fence")
        # A hold has all its locks or none, so one of them is enough.
        params |= {"lock": fence.names.split(",")[0], "token": fence.token}
    return params


def _refuses_all_copies(error: Error, params: dict[str, Any]) -> bool:
    """An applied copy would have been found by its number, and tokens and slots never return."""
    if isinstance(error, Conflict):
        return params.get("if_last") != "none"
    return isinstance(error, LockLost)
