"""Workers take turns at topics under locks, and wait on a stream while there is nothing to do."""

import math
import os
import random
import time
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass

from .errors import Busy, Closed, Error, Gap, LockLost, Unavailable
from .gateways import log, now
from .locks import Hold
from .pages import slot_of
from .reads import Deletion, Event, Reader, topic_path

# A worker releases a topic after this many jobs, so that its other topics do not starve.
JOBS_PER_TURN = 20
POLL_INTERVAL = 1.0
STREAM_TOPICS_MAX = 64


@dataclass(frozen=True)
class Backlog:
    """The first changes of a topic that its workers have not handled yet."""

    #: Whether the group has saved a position for the topic.
    has_position: bool
    changes: list[Event | Deletion]
    next_slot: int


@dataclass
class Worker:
    #: The name of each topic's lock and position.
    names: dict[str, str]
    reader: Reader
    #: Holds the lock of this name, or raises `Busy`.
    lock: Callable[[str], AbstractContextManager[Hold]]
    #: Saves a slot as the position of this name, fenced by the hold.
    save_position: Callable[[str, int, Hold], None]

    def jobs(self, drain: bool) -> Generator[Event, None, None]:
        # With `drain`, jobs from this slot on were appended after the call.
        end = math.inf
        while True:
            try:
                # A stream from here has each job that the scan misses.
                position = self.reader.end(topic_path(min(self.names.values())))
                if drain:
                    end = min(end, slot_of(position))

                idle = []
                has_worked = False
                # Workers that used the same order would compete for the same topic.
                for topic in random.sample(list(self.names), len(self.names)):
                    if self._is_idle(topic, end):
                        idle.append(topic)
                    else:
                        has_worked |= yield from self._take_turn(topic, end)
                if drain and len(idle) == len(self.names):
                    return

                if not has_worked:
                    changed = self._wait(idle, position)
                    if changed in self.names:
                        yield from self._take_turn(changed, end)
            except Closed:
                return
            except (LockLost, Unavailable) as error:
                if drain and isinstance(error, Unavailable):
                    raise
                log.warning("job processing was interrupted, retrying: %s", error)

    def _is_idle(self, topic: str, end: float) -> bool:
        # Idle workers only read, and so do not fill the log with locks.
        backlog = self._backlog(topic, 1)
        return backlog.has_position and all(change.slot >= end for change in backlog.changes)

    def _wait(self, idle: list[str], position: str) -> str | None:
        """Waits for a change of these topics or their positions, and returns its topic, if any."""
        positions = [self.names[topic] for topic in idle]
        followed = (idle + positions)[:STREAM_TOPICS_MAX]
        # No stream tells that the holder of a topic has died, so the other topics are polled.
        follows_all = set(self.names) <= set(followed)
        deadline = math.inf if follows_all else now() + POLL_INTERVAL

        def stop() -> bool:
            return self.reader.stop() or now() > deadline

        if followed:
            reader = Reader(self.reader.gateways, timeout=0, stop=stop)
            with suppress(Error):
                change = next(reader.follow_topics(",".join(followed), position), None)
                return change.topic if change else None
        # Without a stream, as at a gateway that has none left, all topics are polled.
        time.sleep(POLL_INTERVAL)
        return None

    def _take_turn(self, topic: str, end: float) -> Generator[Event, None, bool]:
        """Yields some jobs from before the slot `end`. Returns false if the topic is busy."""
        name = self.names[topic]
        pid = os.getpid()
        with suppress(Busy), self.lock(name) as hold:
            # The previous holder may have advanced since any earlier read.
            backlog = self._backlog(topic, JOBS_PER_TURN)
            # A position is a bare slot: it is in the same log as the jobs, also after a restore.
            if not backlog.has_position:
                # Without a position, a cut of the first jobs would go unnoticed.
                first_slot = backlog.changes[0].slot if backlog.changes else backlog.next_slot
                self.save_position(name, first_slot, hold)
            for change in backlog.changes:
                if change.slot >= end or self.reader.stop():
                    break
                if isinstance(change, Event):
                    hold.check()
                    yield change
                # A child that was forked during the job could set its parent's position back.
                if os.getpid() != pid:
                    break
                # Also after a deletion, whose cut would otherwise be a gap.
                self.save_position(name, change.slot + 1, hold)
            return True
        return False

    def _backlog(self, topic: str, limit: int) -> Backlog:
        name = self.names[topic]
        while True:
            saved = self.reader.last(name)
            try:
                batch = self.reader.batch(topic, saved.data if saved else None, limit)
                return Backlog(saved is not None, batch.changes, batch.next_slot)
            except Gap as gap:
                # Between the two reads, another worker may have done the jobs that are cut.
                current = self.reader.last(name)
                if saved and current and current.slot == saved.slot:
                    advice = (
                        f"{gap.message}; to resume processing {topic!r}, "
                        f"delete the topic {name!r}, which stores its saved position"
                    )
                    raise Gap(gap.code, advice) from None
