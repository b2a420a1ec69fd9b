"""The public methods, and what `close` does to them."""

import inspect
import math
import os
import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from .arguments import LOCK, SELECTOR, TOPIC, Names, joined, matching, require, seconds, to_json
from .errors import Closed
from .gateways import Gateways, Stop, now, segment
from .locks import CHECK_INTERVAL, Hold, Holder, Request, parse_holder
from .reads import OLDEST, Deletion, Event, Hiding, Line, OnProgress, Reader, topic_path
from .workers import Worker
from .writes import IfLast, Writer, conditions

# After `close`, the time for which a lock is still renewed, so that its block can end under it.
GRACE_PERIOD = 10.0
# The client and the process whose `work` is running.
_WORKING: ContextVar[object] = ContextVar("working", default=None)


class Client:
    """A client of one cluster, through any of its gateways. Threads and forks may share it.

    `secret` is that of an API token. `timeout` is the default deadline of a call in seconds, with
    all its retries. `tls` verifies the proxies in front of the gateways.
    """

    def __init__(
        self,
        *gateways: str,
        secret: str | None = None,
        timeout: float = 30.0,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._gateways = Gateways(gateways, secret, tls)
        self._writer = Writer(self._gateways)
        self._default_timeout = seconds(timeout, "timeout", 0.001)
        self._closed_at = math.inf
        self._holds: dict[Stop, threading.Thread] = {}

    def __enter__(self) -> "Client":  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, _kind: object, error: object, _traceback: object) -> bool:
        """Closes the client, and waits until other threads have ended their jobs and holds."""
        self.close()
        for abandon, thread in self._holds.copy().items():
            is_other = thread.is_alive() and thread != threading.current_thread()
            while is_other and abandon in self._holds and not abandon():
                time.sleep(CHECK_INTERVAL)
        return isinstance(error, Closed)

    def close(self) -> None:
        """Tells iterators, workers and holds to end. Any thread or signal handler may call it."""
        self._closed_at = min(self._closed_at, now())
        for pool in self._gateways.pools:
            pool.close()

    def append(
        self,
        topic: str,
        data: Any,
        *,
        keep: bool = False,
        if_last: IfLast = None,
        fence: Hold | None = None,
        timeout: float | None = None,
    ) -> int:
        """Appends a JSON value exactly once, and returns its slot.

        With `keep`, retention spares the event while it is the topic's last. Raises `Conflict` if
        `if_last` is false, and `LockLost` if the cluster has ended the hold `fence`.
        """
        path = topic_path(matching(topic, TOPIC))
        params = conditions(if_last, fence) | ({"keep": "true"} if keep else {})
        return self._writer.send("POST", path, params, to_json(data), self._timeout(timeout))

    def delete(
        self,
        topic: str,
        *,
        if_last: IfLast = None,
        fence: Hold | None = None,
        timeout: float | None = None,
    ) -> int:
        """Deletes a topic exactly once, and returns the slot. Conditions are as for `append`."""
        path = f"/v1/topics/{segment(matching(topic, TOPIC))}"
        params = conditions(if_last, fence)
        return self._writer.send("DELETE", path, params, b"", self._timeout(timeout))

    def append_line(self, text: str, *, timeout: float | None = None) -> int:
        """Appends a line to the room exactly once, and returns its slot."""
        body = to_json({"text": text})
        return self._writer.send("POST", "/v1/lines", {}, body, self._timeout(timeout))

    def last(self, topic: str, *, timeout: float | None = None) -> Event | None:
        """Returns the last event of a topic, if it has one."""
        topic = matching(topic, TOPIC)
        return Reader(self._gateways, self._timeout(timeout)).last_events(topic)[0].get(topic)

    def follow(
        self,
        topics: Names,
        position: str = OLDEST,
        *,
        on_progress: OnProgress = None,
        timeout: float = math.inf,
    ) -> Generator[Event | Deletion, None, None]:
        """Yields each change after a position, once and in slot order. A name may end in `*`.

        To resume later, save the `position` of each change, and those that `on_progress` gets
        while other topics are written. `timeout` limits each outage. After a `Gap`, follow from
        `OLDEST` to get all that the cluster still has.
        """
        path = topic_path(joined(topics, SELECTOR))
        return self._reader(timeout).follow(path, position, on_progress)

    def follow_lines(
        self, position: str = OLDEST, *, on_progress: OnProgress = None, timeout: float = math.inf
    ) -> Generator[Line | Hiding, None, None]:
        """Like `follow`, for the lines of the room."""
        return self._reader(timeout).follow("/v1/lines", position, on_progress)

    def watch(
        self, topics: Names, *, timeout: float = math.inf
    ) -> Generator[dict[str, Any], None, None]:
        """Yields the values of all these registers by name: at once, and after each change.

        Write registers with `keep`, since no change tells that retention has cut a value.
        """
        return self._reader(timeout).watch(joined(topics, SELECTOR))

    @contextmanager
    def lock(
        self,
        names: Names,
        *,
        ttl: float = 10.0,
        wait: float = math.inf,
        label: str | None = None,
        timeout: float | None = None,
    ) -> Iterator[Hold]:
        """Holds locks during a `with` block, and renews their lease of `ttl` seconds.

        Raises `Busy` after `wait` seconds in the queue, and `Unavailable` after an outage of
        `timeout` seconds. The end of the block raises `LockLost` if the lease has ended before it.
        The release, also after a failure, takes at most another `timeout`. Others see the holder
        under `label`, which is the host name by default.
        """
        seconds(ttl, "ttl", 1, 86_400)
        request = Request(self._gateways, joined(names, LOCK), ttl, self._stop())
        abandon = self._stop(GRACE_PERIOD)
        self._holds[abandon] = threading.current_thread()
        try:
            yield from request.hold(wait, label, self._timeout(timeout), abandon)
        finally:
            del self._holds[abandon]

    def holder(self, name: str, *, timeout: float | None = None) -> Holder | None:
        """Returns who has a lock, if anybody does."""
        path = f"/v1/locks/{segment(matching(name, LOCK))}"
        return self._gateways.call("GET", path, self._timeout(timeout), parse_holder)[0]

    def work(
        self,
        topics: Names,
        handler: Callable[[Event], object],
        *,
        group: str,
        ttl: float = 10.0,
        drain: bool = False,
    ) -> None:
        """Passes each event of these topics to one worker of a group, in the order of its topic.

        A job is done when `handler` returns. Its exception ends the call, and leaves the job to
        the next worker. Returns after `close`, or with `drain` once all earlier jobs are done.
        """
        require(callable(handler), "a function as the handler")
        with closing(self._worker(topics, group, ttl).jobs(drain)) as jobs:
            outer = _WORKING.set((self, os.getpid()))
            try:
                for job in jobs:
                    require(not inspect.iscoroutine(handler(job)), "a handler without `async`")
            finally:
                _WORKING.reset(outer)

    def jobs(self, topics: Names, *, group: str, ttl: float = 10.0) -> Generator[Event, None, None]:
        """Like `work`, but a job is done when the loop asks for the next. Close the iterator."""
        return self._worker(topics, group, ttl).jobs(drain=False)

    def _worker(self, topics: Names, group: str, ttl: float) -> Worker:
        names = {it: matching(f"{group}.{it}", TOPIC) for it in joined(topics, TOPIC).split(",")}
        lock = partial(self.lock, ttl=seconds(ttl, "ttl", 1, 86_400), wait=0)
        return Worker(names, self._reader(self._default_timeout), lock, self.append)

    def _stop(self, grace: float = 0) -> Stop:
        # A job must be able to finish, under its own lock and with any others that it needs.
        is_in_job = _WORKING.get() == (self, os.getpid())
        return lambda: not is_in_job and now() >= self._closed_at + grace

    def _reader(self, timeout: float) -> Reader:
        return Reader(self._gateways, seconds(timeout, "timeout"), self._stop())

    def _timeout(self, timeout: float | None) -> float:
        return self._default_timeout if timeout is None else seconds(timeout, "timeout", 0.001)
