"""Holds of locks, and the thread that renews a lease.

Invariant: a lease counts from when its request was sent, so it ends here before it does in the
cluster.
"""

import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .errors import Busy, Error, LockLost
from .gateways import ATTEMPT_TIMEOUT, Gateways, Retries, log, now, segment


class Hold:
    """One grant of locks. Pass `token`, the fencing token, to the resource that they guard."""

    def __init__(self, names: str, token: int, expires: float) -> None:
        self.names = names
        self.token = token
        self._expires = expires
        self._ended = threading.Event()

    @property
    def is_held(self) -> bool:
        """Whether the lease still runs. Once this is false, it stays so."""
        # After a pause of the process, the renewing thread may not have run yet.
        if now() >= self._expires:
            self._ended.set()
        return not self._ended.is_set()

    def check(self) -> None:
        """Raises `LockLost` unless the lease still runs."""
        if not self.is_held:
            raise LockLost("hold_over", f"the lock {self.names} is no longer held")

    def sleep(self, seconds: float) -> None:
        """Sleeps, but raises `LockLost` as soon as the lock is lost."""
        self._ended.wait(min(seconds, threading.TIMEOUT_MAX))
        self.check()


@contextmanager
def hold_lock(
    gateways: Gateways, names: str, ttl: float, wait: float, label: str, timeout: float
) -> Iterator[Hold]:
    request = _Request(gateways, names, ttl)
    try:
        hold = request.acquire(wait, label, timeout)
        threading.Thread(target=request.renew, args=[hold], daemon=True).start()
        try:
            yield hold
            # A block that ends in silence would suggest that all of it ran under the lock.
            hold.check()
        finally:
            hold._ended.set()
    finally:
        # Also after a failed wait: a request that stays in the queue could still be granted.
        request.release(timeout)


class _Request:
    """The calls for one hold."""

    def __init__(self, gateways: Gateways, names: str, ttl: float) -> None:
        self._gateways = gateways
        self._names = names
        self._ttl = ttl
        self._id = uuid.uuid4().hex
        # A lease must outlast an attempt at a gateway that hangs, and one at the next gateway.
        self._attempt_timeout = min(max(ttl / 4, 1.0), ATTEMPT_TIMEOUT)

    def acquire(self, wait: float, label: str, timeout: float) -> Hold:
        deadline = now() + wait
        new_ids: Retries | None = None
        params: dict[str, Any] = {"ttl_ms": round(self._ttl * 1000), "label": label}
        while True:
            if wait > 0:
                # The gateway must end its wait before this attempt times out.
                longest = min(self._attempt_timeout / 2, timeout / 6, deadline - now())
                params["wait_ms"] = max(0, round(longest * 1000))
            try:
                hold = self._confirm("PUT", timeout, params)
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
            else:
                if hold.is_held:
                    return hold

    def renew(self, hold: Hold) -> None:
        try:
            while not hold._ended.wait(hold._expires - now() - self._ttl * 3 / 4) and hold.is_held:
                hold._expires = self._confirm("POST", max(0, hold._expires - now()), {})._expires
        except Error as error:
            if not hold._ended.is_set():
                log.warning("the lock %s is lost: %s", self._names, error)
        finally:
            hold._ended.set()

    def release(self, timeout: float) -> None:
        # A hold that cannot be released ends with its lease.
        with suppress(Error):
            self._gateways.call(
                "DELETE",
                self._path(),
                min(timeout, self._ttl),
                attempt_timeout=self._attempt_timeout,
            )

    def _confirm(self, method: str, timeout: float, params: dict[str, Any]) -> Hold:
        answer, sent = self._gateways.call(
            method, self._path(), timeout, attempt_timeout=self._attempt_timeout, params=params
        )
        grant = answer.json()
        return Hold(self._names, grant["token"], sent + grant["ttl_ms"] / 1000)

    def _path(self) -> str:
        return f"/v1/locks/{segment(self._names)}/holds/{self._id}"
