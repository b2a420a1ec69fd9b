"""The public methods. They check their arguments, and pass the work to the other modules."""

import inspect
import math
import ssl
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from .arguments import LOCK, SELECTOR, TOPIC, Names, joined, matching, require, seconds
from .errors import Closed, Invalid
from .gateways import Gateways, Request, never, segment
from .locks import Hold, Holder, HoldRequest, parse_holder
from .reads import LINES_PATH, OLDEST, Deletion, Event, Hiding, Line, OnProgress, Reader, topic_path
from .shutdown import Shutdown
from .workers import Worker
from .writes import IfLast, Writer, conditions, post

TIMEOUT_MIN = 0.001
TTL_MIN = 1
TTL_MAX = 86_400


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
        self._default_timeout = seconds(timeout, "timeout", TIMEOUT_MIN)
        self._shutdown = Shutdown()

    def __enter__(self) -> "Client":  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, _kind: object, error: object, _traceback: object) -> bool:
        """Closes the client, and waits until other threads have released their locks.

        A handler of `work` may take any time. For other holds, the wait ends 10 s after `close`.
        """
        self.close()
        self._shutdown.wait_for_other_threads()
        return isinstance(error, Closed)

    def close(self) -> None:
        """Tells iterators, workers and holds to end. Any thread or signal handler may call it.

        Afterwards, `lock`, `work` and the methods that return iterators raise `Closed`, except
        inside a running handler of `work`. Writes, `last` and `holder` keep working.
        """
        self._shutdown.begin()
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
        params = conditions(if_last, fence)
        if keep:
            params["keep"] = "true"
        return self._writer.send(post(path, params, data), self._timeout(timeout))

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
        request = Request("DELETE", path, conditions(if_last, fence))
        return self._writer.send(request, self._timeout(timeout))

    def append_line(self, text: str, *, timeout: float | None = None) -> int:
        """Appends a line to the room exactly once, and returns its slot."""
        return self._writer.send(post(LINES_PATH, {}, {"text": text}), self._timeout(timeout))

    def last(self, topic: str, *, timeout: float | None = None) -> Event | None:
        """Returns the last event of a topic, if it has one."""
        topic = matching(topic, TOPIC)
        return Reader(self._gateways, self._timeout(timeout)).last(topic)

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
        return self._reader(timeout).follow_topics(joined(topics, SELECTOR), position, on_progress)

    def follow_lines(
        self, position: str = OLDEST, *, on_progress: OnProgress = None, timeout: float = math.inf
    ) -> Generator[Line | Hiding, None, None]:
        """Like `follow`, for the lines of the room."""
        return self._reader(timeout).follow_lines(position, on_progress)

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

        After `close`, `Hold.check` raises `Closed`, but the lease is renewed until the block exits.
        """
        request = HoldRequest(
            self._gateways,
            joined(names, LOCK),
            ttl=seconds(ttl, "ttl", TTL_MIN, TTL_MAX),
            timeout=self._timeout(timeout),
            stop=self._shutdown.stop_at_close(),
            # The block may not notice `close`, and must not run alongside the next holder.
            abandon=never,
        )
        with self._shutdown.track_block(), request.hold(wait, label) as hold:
            yield hold

    def holder(self, name: str, *, timeout: float | None = None) -> Holder | None:
        """Returns who has a lock, if anybody does."""
        path = f"/v1/locks/{segment(matching(name, LOCK))}"
        return self._gateways.call(Request("GET", path), parse_holder, self._timeout(timeout)).value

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
        # The worker is created first, so that `close` still ends its search for more jobs.
        worker = self._worker(topics, group, ttl)
        # A job must be able to finish, under its own lock and with any others that it needs.
        with self._shutdown.uninterrupted(), closing(worker.jobs(drain)) as jobs:
            for job in jobs:
                result = handler(job)
                if inspect.iscoroutine(result):
                    # Nothing will run the coroutine, so the job must not be saved as done.
                    result.close()
                    raise Invalid("bad_request", "expected a handler without `async`")

    def jobs(self, topics: Names, *, group: str, ttl: float = 10.0) -> Generator[Event, None, None]:
        """Like `work`, but a job is done when the loop asks for the next. Close the iterator."""
        return self._worker(topics, group, ttl).jobs(drain=False)

    def _worker(self, topics: Names, group: str, ttl: float) -> Worker:
        topic_names = joined(topics, TOPIC).split(",")
        names = {topic: matching(f"{group}.{topic}", TOPIC) for topic in topic_names}
        lock = partial(self._lock_topic, ttl=seconds(ttl, "ttl", TTL_MIN, TTL_MAX))
        return Worker(names, self._reader(self._default_timeout), lock, self._save_position)

    @contextmanager
    def _lock_topic(self, name: str, ttl: float) -> Iterator[Hold]:
        request = HoldRequest(
            self._gateways,
            name,
            ttl=ttl,
            timeout=self._default_timeout,
            stop=self._shutdown.stop_at_close(),
            # A `jobs` iterator that nobody resumes or closes would keep its topic locked forever.
            abandon=self._shutdown.stop_after_grace_period(),
        )
        with self._shutdown.track_block(), request.hold(wait=0, label=None) as hold:
            yield hold

    def _save_position(self, name: str, slot: int, hold: Hold) -> None:
        self.append(name, slot, keep=True, fence=hold)

    def _reader(self, timeout: float) -> Reader:
        """Returns the reader for a new iterator or worker."""
        stop = self._shutdown.stop_at_close()
        # An iterator that ended at once would make a loop around it spin forever.
        if stop():
            raise Closed("closed", "the client is closed")
        return Reader(self._gateways, seconds(timeout, "timeout"), stop)

    def _timeout(self, timeout: float | None) -> float:
        if timeout is None:
            return self._default_timeout
        return seconds(timeout, "timeout", TIMEOUT_MIN)
