"""Workers take turns at topics under locks, and wait on a stream while there is nothing to do."""

import math
import os
import random
import time
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from typing import Any

from .errors import Busy, Closed, Error, Gap, LockLost, Unavailable
from .gateways import log, now
from .locks import Hold
from .reads import Event, Reader, topic_path

# A worker releases a topic after this many jobs, so that its other topics do not starve.
JOBS_PER_TURN = 20
POLL_INTERVAL = 1.0
STREAM_TOPICS_MAX = 64


@dataclass
class Worker:
    #: The name of each topic's lock and position.
    names: dict[str, str]
    reader: Reader
    lock: Callable[[str], AbstractContextManager[Hold]]
    append: Callable[..., int]

    def jobs(self, drain: bool) -> Generator[Event, None, None]:
        end = math.inf
        while True:
            try:
                # A stream from here has each job that the scan misses.
                position = self.reader.end(topic_path(min(self.names.values())))
                if drain:
                    end = min(end, int(position.partition("-")[0]))
                idle, has_worked = [], False
                # Workers that used the same order would compete for the same topic.
                for topic in random.sample(list(self.names), len(self.names)):
                    # Idle workers only read, and so do not fill the log with locks.
                    saved, changes, _ = self._open_jobs(topic, 1)
                    if saved and all(change.slot >= end for change in changes):
                        idle.append(topic)
                    else:
                        has_worked |= yield from self._take_turn(topic, end)
                if drain and len(idle) == len(self.names):
                    return
                if not has_worked and (changed := self._wait(idle, position)) in self.names:
                    yield from self._take_turn(changed, end)
            except Closed:
                return
            except (LockLost, Unavailable) as error:
                if drain and isinstance(error, Unavailable):
                    raise
                log.warning("a turn has ended early: %s", error)

    def _wait(self, idle: list[str], position: str) -> str:
        """Waits for a change of these topics or their positions, and returns its topic, if any."""
        followed = [*idle, *(self.names[topic] for topic in idle)][:STREAM_TOPICS_MAX]
        # No stream tells that the holder of a topic has died, so the other topics are polled.
        deadline = math.inf if set(self.names) <= set(followed) else now() + POLL_INTERVAL
        reader = Reader(self.reader.gateways, 0, lambda: self.reader.stop() or now() > deadline)
        if followed:
            with suppress(Error):
                changes = reader.follow(topic_path(",".join(followed)), position)
                return next((change.topic for change in changes), "")
        # Without a stream, as at a gateway that has none left, all topics are polled.
        time.sleep(POLL_INTERVAL)
        return ""

    def _take_turn(self, topic: str, end: float) -> Generator[Event, None, bool]:
        """Yields some jobs from before the slot `end`. Returns false if the topic is busy."""
        name = self.names[topic]
        with suppress(Busy), self.lock(name) as hold:
            # The previous holder may have advanced since any earlier read.
            saved, changes, after = self._open_jobs(topic, JOBS_PER_TURN)
            # A position is a bare slot: it is in the same log as the jobs, also after a restore.
            if not saved:
                # Without a position, a cut of the first jobs would go unnoticed.
                self.append(name, changes[0].slot if changes else after, keep=True, fence=hold)
            for change in changes:
                if change.slot >= end or self.reader.stop():
                    break
                if isinstance(change, Event):
                    hold.check()
                    yield change
                # A child that was forked during the job could set its parent's position back.
                if hold._pid != os.getpid():
                    break
                # Also after a deletion, whose cut would otherwise be a gap.
                self.append(name, change.slot + 1, keep=True, fence=hold)
            return True
        return False

    def _open_jobs(self, topic: str, limit: int) -> tuple[Event | None, list[Any], int]:
        """Returns the saved position of a topic, the first changes after it, and their end."""
        name = self.names[topic]
        while True:
            saved = self.reader.last_events(name)[0].get(name)
            try:
                return saved, *self.reader.page(topic, saved.data if saved else None, limit)
            except Gap as gap:
                # Between the two reads, another worker may have done the jobs that are cut.
                current = self.reader.last_events(name)[0].get(name)
                if saved and current and current.slot == saved.slot:
                    advice = f"{gap.message}: delete the topic {name} to go on with {topic}"
                    raise Gap(gap.code, advice) from None
