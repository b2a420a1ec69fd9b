"""The public methods, and the watchers and workers that are built from reads, writes and locks."""

import math
import random
import socket
import ssl
import time
from collections.abc import Generator
from contextlib import AbstractContextManager, closing, suppress
from typing import Any

from . import reads
from .errors import Busy, Gap, LockLost, Unavailable
from .gateways import Gateways, log
from .locks import Hold, hold_lock
from .reads import END, OLDEST, Deletion, Event, Hiding, Line, OnProgress, Page, Reader
from .writes import IfLast, Writer

# A worker releases a topic after this many jobs, so that its other topics do not starve.
JOBS_PER_TURN = 20
POLL_INTERVAL = 0.25


class Client:
    """A client of one cluster, through any of its gateways. Threads may share it.

    `secret` is that of an API token. `timeout` is the default deadline of a call in seconds, with
    all its retries. `tls` verifies the proxies in front of the gateways.

    Where a method takes `topics` or `names`, commas separate them.
    """

    def __init__(
        self,
        *gateways: str,
        secret: str | None = None,
        timeout: float = 30.0,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._gateways = Gateways(gateways, secret, tls)
        self._reader = Reader(self._gateways)
        self._writer = Writer(self._gateways)
        self._default_timeout = timeout

    def close(self) -> None:
        self._gateways.close()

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
        return self._writer.append(topic, data, keep, if_last, fence, self._timeout(timeout))

    def delete(
        self,
        topic: str,
        *,
        if_last: IfLast = None,
        fence: Hold | None = None,
        timeout: float | None = None,
    ) -> int:
        """Deletes a topic exactly once, and returns the slot. Conditions are as for `append`."""
        return self._writer.delete(topic, if_last, fence, self._timeout(timeout))

    def append_line(self, text: str, *, timeout: float | None = None) -> int:
        """Appends a line to the room exactly once, and returns its slot."""
        return self._writer.append_line(text, self._timeout(timeout))

    def last(self, topic: str, *, timeout: float | None = None) -> Event | None:
        """Returns the last event of a topic, if it has one."""
        if "*" in topic or "," in topic:
            raise ValueError(f"expected the name of one topic, not {topic!r}")
        return self._reader.last_events(topic, self._timeout(timeout))[0].get(topic)

    def follow(
        self,
        topics: str,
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
        path = reads.topic_path(topics)
        if position == END:
            position = self._reader.end(path, timeout)
        return self._reader.follow(path, reads.topic_change, position, on_progress, timeout)

    def follow_lines(
        self, position: str = OLDEST, *, on_progress: OnProgress = None, timeout: float = math.inf
    ) -> Generator[Line | Hiding, None, None]:
        """Like `follow`, for the lines of the room."""
        if position == END:
            position = self._reader.end("/v1/lines", timeout)
        return self._reader.follow("/v1/lines", reads.line_change, position, on_progress, timeout)

    def watch(
        self, topics: str, *, timeout: float = math.inf
    ) -> Generator[dict[str, Any], None, None]:
        """Yields the values of all these registers by name: at once, and after each change.

        Write registers with `keep`, since no change tells that retention has cut a value.
        """
        while True:
            events, position = self._reader.last_events(topics, timeout)
            yield {topic: event.data for topic, event in events.items()}
            # After a gap or a restore, only the current values tell what has changed.
            with suppress(Gap), closing(self.follow(topics, position, timeout=timeout)) as changes:
                for change in changes:
                    # The values may come from several pages, of which the later ones are newer.
                    if change.topic in events and change.slot <= events[change.topic].slot:
                        continue
                    if isinstance(change, Event):
                        events[change.topic] = change
                    else:
                        events.pop(change.topic, None)
                    yield {topic: event.data for topic, event in events.items()}

    def lock(
        self,
        names: str,
        *,
        ttl: float = 10.0,
        wait: float = math.inf,
        label: str | None = None,
        timeout: float | None = None,
    ) -> AbstractContextManager[Hold]:
        """Holds locks during a `with` block, and renews their lease of `ttl` seconds.

        Raises `Busy` after `wait` seconds in the queue, and `Unavailable` after an outage of
        `timeout` seconds. The end of the block raises `LockLost` if the lease has ended before it.
        The release, also after a failure, takes at most another `timeout`. Others see the holder
        under `label`, which is the host name by default.
        """
        label = label or socket.gethostname()[:100]
        return hold_lock(self._gateways, names, ttl, wait, label, self._timeout(timeout))

    def jobs(self, topics: str, *, group: str, ttl: float = 10.0) -> Generator[Event, None, None]:
        """Yields each event of these topics to one worker of a group, in the order of its topic.

        A job is done when the loop asks for the next. If a worker fails or leaves the loop before
        that, another gets the job again. The lock and the position of a topic have the name
        `GROUP.TOPIC`. A new group begins with the oldest jobs. After a `Gap`, delete the position
        to go on with the jobs that are left.
        """
        names = [name.strip() for name in topics.split(",")]
        while True:
            is_idle = True
            # Workers that used the same order would compete for the same topic.
            for topic in random.sample(names, len(names)):
                try:
                    if (yield from self._take_turn(topic, f"{group}.{topic}", ttl)):
                        is_idle = False
                except Busy:
                    pass
                except (LockLost, Unavailable) as error:
                    log.warning("the turn at %s has ended early: %s", topic, error)
            if is_idle:
                time.sleep(POLL_INTERVAL)

    def _take_turn(self, topic: str, name: str, ttl: float) -> Generator[Event, None, bool]:
        """Yields some jobs of a topic under its lock. Returns false if there was nothing to do."""
        # Idle workers only read, and so do not fill the log with locks.
        saved, page = self._open_jobs(topic, name, 1)
        if saved and not page.changes:
            return False
        with self.lock(name, ttl=ttl, wait=0) as hold:
            # The previous holder may have advanced since the first read.
            saved, page = self._open_jobs(topic, name, JOBS_PER_TURN)
            # A position is a bare slot: it is in the same log as the jobs, also after a restore.
            if not saved:
                # Without a position, a cut of the first jobs would go unnoticed.
                first = page.changes[0].slot if page.changes else page.next
                self.append(name, first, keep=True, fence=hold)
            for change in page.changes:
                if isinstance(change, Event):
                    hold.check()
                    yield change
                # Also after a deletion, whose cut would otherwise be a gap.
                self.append(name, change.slot + 1, keep=True, fence=hold)
        return True

    def _open_jobs(self, topic: str, name: str, limit: int) -> tuple[Event | None, Page]:
        """Returns the saved position of a topic, and the first changes after it."""
        while True:
            saved = self.last(name)
            first = saved.data if saved else None
            try:
                page = self._reader.page(topic, first, limit, self._default_timeout)
                while page.more and not page.changes:
                    page = self._reader.page(topic, page.next, limit, self._default_timeout)
            except Gap as gap:
                # Between the two reads, another worker may have done the jobs that are cut.
                current = self.last(name)
                if saved and current and current.slot == saved.slot:
                    advice = f"{gap.message}: delete the topic {name} to go on with {topic}"
                    raise Gap(gap.code, advice) from None
            else:
                return saved, page

    def _timeout(self, timeout: float | None) -> float:
        return self._default_timeout if timeout is None else timeout
