"""Writes that take effect once, however often they are sent.

A write carries an idempotency key or a sequence number. The cluster's tables sustain 80 keys a
second, but only 5 new producers. So keys suit short-lived clients, and numbers all others.
"""

import os
import uuid
from dataclasses import dataclass, field, replace
from typing import Literal

import httpx

from .arguments import require, to_json
from .errors import Conflict, Error, LockLost
from .gateways import Gateways, Params, Request, Retries
from .locks import Hold
from .reads import LINES_PATH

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

    def send(self, request: Request, timeout: float) -> int:
        """Applies a write exactly once, and returns its slot."""
        retries = Retries(min(timeout, WRITE_TIMEOUT_MAX))
        # A forked child must not number its writes as its parent does.
        idle = self._idle_by_pid.setdefault(os.getpid(), [])
        try:
            producer = idle.pop()
        except IndexError:
            producer = Producer()
        while True:
            # Only topics accept sequence numbers.
            uses_key = producer.keys_left > 0 or request.path == LINES_PATH
            identified = _with_key(request) if uses_key else _with_number(request, producer)
            try:
                reply = self._gateways.call(identified, _slot, retries.time_left(), is_write=True)
            except Error as error:
                if error.code == "out_of_sequence" and producer.next_seq > 1:
                    # An idle hour or a restore has taken the producer, so no copy can be applied.
                    producer = Producer()
                    continue
                if error.code == "limit" and not error.may_have_applied:
                    # One of the two tables is full, so the next attempt uses the other.
                    producer.keys_left = 0 if uses_key else KEYED_WRITES
                    retries.wait_or_raise(error)
                    continue
                if _refuses_all_copies(error, request.params):
                    error.may_have_applied = False
                # Otherwise a late copy could take the number of the producer's next write.
                if not error.may_have_applied:
                    idle.append(producer)
                raise
            if uses_key:
                producer.keys_left = max(0, producer.keys_left - 1)
            else:
                producer.next_seq += 1
            idle.append(producer)
            return reply.value


def _with_key(request: Request) -> Request:
    return replace(request, headers=request.headers | {"Idempotency-Key": uuid.uuid4().hex})


def _with_number(request: Request, producer: Producer) -> Request:
    number: Params = {"producer": producer.id, "seq": producer.next_seq}
    return replace(request, params=request.params | number)


def _slot(answer: httpx.Response) -> int:
    return int(answer.headers.get("indelible-slot") or answer.json()["slot"])


def post(path: str, params: Params, data: object) -> Request:
    return Request("POST", path, params, {"Content-Type": "application/json"}, to_json(data))


def conditions(if_last: IfLast, fence: Hold | None) -> Params:
    params: Params = {} if if_last is None else {"if_last": if_last}
    if fence is not None:
        require(isinstance(fence, Hold), "`fence` to be a Hold")
        # A hold has all its locks or none, so one of them is enough.
        params |= {"lock": fence.names.split(",")[0], "token": fence.token}
    return params


def _refuses_all_copies(error: Error, params: Params) -> bool:
    """An applied copy would have been found by its number, and tokens and slots never return."""
    if isinstance(error, Conflict):
        return params.get("if_last") != "none"
    return isinstance(error, LockLost)
