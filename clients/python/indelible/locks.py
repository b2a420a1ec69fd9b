"""Holds of locks, and the thread that renews a lease.

Invariant: a lease counts from when its request was sent, so it ends here before it does in the
cluster.
"""

import os
import socket
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from threading import Lock, Thread
from typing import Any, NamedTuple

import httpx

from .errors import Busy, Closed, Error, LockLost
from .gateways import ATTEMPT_TIMEOUT, Gateways, Retries, Stop, log, now, segment

CHECK_INTERVAL = 0.05


class Holder(NamedTuple):
    label: str
    token: int
    since_ms: int


class Hold:
    """One grant of locks. Pass `token`, the fencing token, to the resource that they guard."""

    def __init__(self, names: str, token: int, expires: float, stop: Stop = lambda: False) -> None:
        self.names = names
        self.token = token
        self._expires = expires
        self._stop = stop
        self._pid = os.getpid()
        self._has_ended = False

    @property
    def is_held(self) -> bool:
        """Whether the lease runs, and the client is open. Once this is false, it stays so."""
        # After a pause, the renewing thread may not have run yet. A forked child has none.
        if now() >= self._expires or self._pid != os.getpid():
            self._has_ended = True
        return not self._has_ended and not self._stop()

    def check(self) -> None:
        """Raises `LockLost` if the lease has ended, and `Closed` if the client is closed."""
        self._check_lease()
        if self._stop():
            raise Closed("closed", "the client is closed")

    def sleep(self, seconds: float) -> None:
        """Sleeps, but raises as soon as `check` would."""
        deadline = now() + seconds
        while self.is_held and (left := deadline - now()) > 0:
            time.sleep(min(left, CHECK_INTERVAL))
        self.check()

    def _check_lease(self) -> None:
        if not self.is_held and self._has_ended:
            raise LockLost("hold_over", f"the lock {self.names} is no longer held")


class Request:
    """The calls for one hold. `stop` asks its block to end, and `abandon` ends its renewals."""

    def __init__(self, gateways: Gateways, names: str, ttl: float, stop: Stop) -> None:
        self._gateways = gateways
        self._names = names
        self._ttl = ttl
        self._stop = stop
        self._id = uuid.uuid4().hex
        # A lease must outlast an attempt at a gateway that hangs, and one at the next gateway.
        self._attempt_timeout = min(max(ttl / 4, 1.0), ATTEMPT_TIMEOUT)

    def hold(self, wait: float, label: str | None, timeout: float, abandon: Stop) -> Iterator[Hold]:
        pid = os.getpid()
        # The finalizer of a generator may release a lock, but setting an event would take one.
        ended = Lock()
        ended.acquire()
        try:
            hold = self._acquire(wait, label or socket.gethostname()[:100], timeout)
            try:
                Thread(target=self._renew, args=[hold, ended, abandon], daemon=True).start()
                yield hold
                # A block that ends in silence would suggest that all of it ran under the lock.
                hold._check_lease()
            finally:
                hold._has_ended = True
                ended.release()
        finally:
            # Also after a failed wait: a request that stays in the queue could still be granted.
            # A hold that cannot be released ends with its lease.
            with suppress(Error):
                self._call("DELETE", min(timeout, self._ttl), lambda: os.getpid() != pid, {})

    def _acquire(self, wait: float, label: str, timeout: float) -> Hold:
        deadline = now() + wait
        new_ids: Retries | None = None
        params: dict[str, Any] = {"ttl_ms": round(self._ttl * 1000), "label": label}
        while True:
            if wait > 0:
                # The gateway must end its wait before this attempt times out.
                longest = min(self._attempt_timeout / 2, timeout / 6, deadline - now())
                params["wait_ms"] = max(0, round(longest * 1000))
            try:
                hold = self._call("PUT", timeout, self._stop, params)
                if hold.is_held:
                    return hold
            except LockLost:
                # The hold has expired in the queue, or a full table has refused it. The latter can
                # go on for ever, so new ids have a deadline, too.
                new_ids = new_ids or Retries(timeout)
                new_ids.wait_or_raise(Error("limit", "the cluster refuses new holds"))
                self._id = uuid.uuid4().hex
            except Error as error:
                if error.code != "waiting":
                    raise
                new_ids = None
                if now() >= deadline:
                    raise Busy("busy", f"{self._names} is still held after {wait} s") from None

    def _renew(self, hold: Hold, ended: Lock, abandon: Stop) -> None:
        try:
            while not ended.acquire(timeout=max(0, hold._expires - now() - self._ttl * 3 / 4)):
                hold._check_lease()
                hold._expires = self._call("POST", hold._expires - now(), abandon, {})._expires
        except Error as error:
            if not hold._has_ended and not abandon():
                log.warning("the lock %s is lost: %s", self._names, error)
        finally:
            hold._has_ended = True

    def _call(self, method: str, timeout: float, stop: Stop, params: dict[str, Any]) -> Hold:
        def parse(answer: httpx.Response) -> tuple[int, int]:
            if method == "DELETE" and answer.status_code == 204:
                return 0, 0
            return answer.json()["token"], answer.json()["ttl_ms"]

        path = f"/v1/locks/{segment(self._names)}/holds/{self._id}"
        limit = min(self._attempt_timeout, self._ttl / 2 if method == "POST" else self._ttl)
        (token, ttl_ms), sent = self._gateways.call(
            method, path, timeout, parse, stop, limit, params=params
        )
        return Hold(self._names, token, sent + ttl_ms / 1000, self._stop)


def parse_holder(answer: httpx.Response) -> Holder | None:
    fields = answer.json()["holder"]
    return Holder(fields["label"], fields["token"], fields["since_ms"]) if fields else None
