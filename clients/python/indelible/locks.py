"""Holds of locks, and the thread that renews a lease.

Invariant: a lease counts from when its request was sent, so it ends here before it does in the
cluster.
"""

import os
import socket
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from threading import Lock, Thread
from typing import NamedTuple

import httpx

from .errors import Busy, Closed, Error, LockLost
from .gateways import (
    ATTEMPT_TIMEOUT,
    Gateways,
    Params,
    Reply,
    Request,
    Retries,
    Stop,
    log,
    never,
    now,
    segment,
)

CHECK_INTERVAL = 0.05


class Holder(NamedTuple):
    label: str
    token: int
    since_ms: int


class Hold:
    """One grant of locks. Pass `token`, the fencing token, to the resource that they guard."""

    def __init__(self, names: str, token: int, expires: float, stop: Stop = never) -> None:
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
            raise LockLost("hold_over", f"the lock {self.names!r} is no longer held")


@dataclass(frozen=True)
class Grant:
    """The cluster's response to a successful request for locks, or to a renewal."""

    token: int
    ttl_ms: int


class HoldRequest:
    """Acquires, renews and releases one hold.

    `timeout` limits each outage. `stop` ends the wait for the locks, and asks the block to exit.
    `abandon` ends the renewals even if the block has not exited.
    """

    def __init__(
        self, gateways: Gateways, names: str, ttl: float, timeout: float, stop: Stop, abandon: Stop
    ) -> None:
        self._gateways = gateways
        self._names = names
        self._ttl = ttl
        self._timeout = timeout
        self._stop = stop
        self._abandon = abandon
        self._id = uuid.uuid4().hex
        # A lease must outlast an attempt at a gateway that hangs, and one at the next gateway.
        self._attempt_timeout = min(max(ttl / 4, 1.0), ATTEMPT_TIMEOUT)

    @contextmanager
    def hold(self, wait: float, label: str | None) -> Iterator[Hold]:
        pid = os.getpid()
        # The finalizer of a generator may release a lock, but setting an event would take one.
        ended = Lock()
        ended.acquire()
        try:
            hold = self._acquire(wait, label or socket.gethostname()[:100])
            try:
                Thread(target=self._keep_renewing, args=[hold, ended], daemon=True).start()
                yield hold
                # A block that ends in silence would suggest that all of it ran under the lock.
                hold._check_lease()
            finally:
                hold._has_ended = True
                ended.release()
        finally:
            # Also after a failed wait: a request that stays in the queue could still be granted.
            # A forked child must leave its parent's hold alone.
            if os.getpid() == pid:
                self._release()

    def _acquire(self, wait: float, label: str) -> Hold:
        deadline = now() + wait
        new_ids: Retries | None = None
        params: Params = {"ttl_ms": round(self._ttl * 1000), "label": label}
        while True:
            if wait > 0:
                # The gateway must end its wait before this attempt times out.
                longest = min(self._attempt_timeout / 2, self._timeout / 6, deadline - now())
                params["wait_ms"] = max(0, round(longest * 1000))
            try:
                hold = self._request_locks(params)
                if hold.is_held:
                    return hold
            except LockLost:
                # The hold has expired in the queue, or a full table has refused it. The latter can
                # go on for ever, so new ids have a deadline, too.
                new_ids = new_ids or Retries(self._timeout)
                new_ids.wait_or_raise(Error("limit", "the cluster is rejecting new lock requests"))
                self._id = uuid.uuid4().hex
            except Error as error:
                if error.code != "waiting":
                    raise
                new_ids = None
                if now() >= deadline:
                    message = f"the lock {self._names!r} is still busy after waiting {wait} s"
                    raise Busy("busy", message) from None

    def _request_locks(self, params: Params) -> Hold:
        reply = self._gateways.call(
            Request("PUT", self._path(), params),
            _parse_grant,
            self._timeout,
            stop=self._stop,
            attempt_timeout=self._attempt_timeout,
        )
        return Hold(self._names, reply.value.token, _expiry(reply), self._stop)

    def _keep_renewing(self, hold: Hold, ended: Lock) -> None:
        try:
            while True:
                # Renewing early leaves most of the lease for retries.
                renew_at = hold._expires - self._ttl * 3 / 4
                if ended.acquire(timeout=max(0, renew_at - now())):
                    return
                hold._check_lease()
                self._renew(hold)
        except Error as error:
            if not hold._has_ended and not self._abandon():
                log.warning("lost the lock %s: %s", self._names, error)
        finally:
            hold._has_ended = True

    def _renew(self, hold: Hold) -> None:
        reply = self._gateways.call(
            Request("POST", self._path()),
            _parse_grant,
            hold._expires - now(),
            stop=self._abandon,
            # Even the shortest lease must leave time for a second attempt.
            attempt_timeout=min(self._attempt_timeout, self._ttl / 2),
        )
        hold._expires = _expiry(reply)

    def _release(self) -> None:
        # A hold that cannot be released expires with its lease.
        with suppress(Error):
            self._gateways.call(
                Request("DELETE", self._path()),
                _check_released,
                min(self._timeout, self._ttl),
                attempt_timeout=self._attempt_timeout,
            )

    def _path(self) -> str:
        return f"/v1/locks/{segment(self._names)}/holds/{self._id}"


def _expiry(reply: Reply[Grant]) -> float:
    return reply.sent_at + reply.value.ttl_ms / 1000


def _parse_grant(answer: httpx.Response) -> Grant:
    fields = answer.json()
    return Grant(fields["token"], fields["ttl_ms"])


def _check_released(answer: httpx.Response) -> None:
    if answer.status_code != 204:
        raise ValueError("the response is not from an Indelible gateway")


def parse_holder(answer: httpx.Response) -> Holder | None:
    fields = answer.json()["holder"]
    return Holder(fields["label"], fields["token"], fields["since_ms"]) if fields else None
