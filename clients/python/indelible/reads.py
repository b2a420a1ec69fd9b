"""The changes that readers get, and the positions between them.

A position is `SLOT-LOG`, so that a gateway can refuse one of another log. Each change carries the
position at which a reader resumes after it.
"""

import base64
import json
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import takewhile
from typing import Any

import httpx

from .arguments import matching
from .errors import Closed, Gap
from .gateways import Gateways, Stop, Stream, segment

#: The position of a new reader, before all that the cluster still has. It is never in a gap.
OLDEST = "oldest"
#: The position after all that was written before the call.
END = "end"

# Python refuses to parse a longer integer, so one such event would stop all readers.
_DECODER = json.JSONDecoder(parse_int=lambda text: int(text) if len(text) < 4300 else Decimal(text))


@dataclass(frozen=True)
class Event:
    slot: int
    topic: str
    sender: str
    time_ms: int
    data: Any
    position: str
    #: The whole event as the gateway sent it. In `data`, fractions are rounded to floats.
    json: str = field(repr=False)


@dataclass(frozen=True)
class Deletion:
    """All earlier events of the topic are gone."""

    slot: int
    topic: str
    time_ms: int
    position: str


@dataclass(frozen=True)
class Line:
    slot: int
    sender: str
    time_ms: int | None
    #: None if the line is hidden. Bytes that are not UTF-8 are replaced.
    text: str | None
    position: str


@dataclass(frozen=True)
class Hiding:
    """The lines in these slots are now hidden; with a `sender`, only those of that sender."""

    slots: range
    sender: str | None
    position: str


Changes = Generator[Any, None, None]
OnProgress = Callable[[str], object] | None


@dataclass
class Reader:
    gateways: Gateways
    timeout: float
    stop: Stop = lambda: False

    def page(self, topic: str, first: int | None, limit: int) -> tuple[list[Event | Deletion], int]:
        """Returns the first changes from a slot on, and the slot after them."""
        while True:
            params = {"limit": limit} | ({} if first is None else {"from": first})
            text, page, _ = self._get(topic_path(topic), params)
            changes = [
                _topic_change(name, data, f"{slot + 1}-{page['log']}")
                for slot, name, data in _entries(text, page)
            ]
            if changes or not page["more"]:
                return [change for change in changes if change], page["next"]
            first = page["next"]

    def last_events(self, topics: str) -> tuple[dict[str, Event], str]:
        """Returns the last event of each topic, and a position from before all later changes."""
        events: dict[str, Event] = {}
        position = ""
        params: dict[str, Any] = {}
        while True:
            text, page, after = self._get(f"/v1/topics/{segment(topics)}/last", params)
            # The position of a later page would skip changes to the topics of the first.
            position = position or after
            for data in _event_texts(text, page):
                event = _event(data, position)
                events[event.topic] = event
            if page["after"] is None:
                return events, position
            params = {"after": page["after"]}

    def end(self, path: str) -> str:
        return self._get(path, {"last": 1})[2]

    def follow(self, path: str, position: str, on_progress: OnProgress = None) -> Changes:
        def changes() -> Changes:
            convert = _line_change if path == "/v1/lines" else _topic_change
            with suppress(Closed), closing(self._entries_after(path, position)) as entries:
                for name, data, after in takewhile(lambda _: not self.stop(), entries):
                    if change := convert(name, data, after):
                        yield change
                    elif on_progress:
                        on_progress(after)

        # An empty position, as from a truncated file, would skip all events in silence.
        position = matching(position, f"{OLDEST}|{END}|[0-9][-0-9a-fA-F]*")
        if position == END:
            with suppress(Closed):
                position = self.end(path)
        return changes()

    def watch(self, topics: str) -> Generator[dict[str, Any], None, None]:
        while not self.stop():
            # After a gap or a restore, only the current values tell what has changed.
            with suppress(Gap, Closed):
                events, position = self.last_events(topics)
                yield {topic: event.data for topic, event in events.items()}
                for change in self.follow(topic_path(topics), position):
                    # The values may come from several pages, of which the later ones are newer.
                    if change.topic in events and change.slot <= events[change.topic].slot:
                        continue
                    if isinstance(change, Event):
                        events[change.topic] = change
                    else:
                        events.pop(change.topic, None)
                    yield {topic: event.data for topic, event in events.items()}

    def _entries_after(self, path: str, position: str) -> Stream:
        if position == OLDEST:
            # Only a page can begin with the kept events from before the last cut. Their slots
            # would be refused as positions, so a reader that stops among them begins again.
            text, page, position = self._get(path, {"limit": 1})
            entries = _entries(text, page)
            for number, (_, name, data) in enumerate(entries, 1):
                yield name, data, position if number == len(entries) else OLDEST
            if not entries:
                yield "position", "", position
        yield from self.gateways.stream(path, position, self.timeout, self.stop)

    def _get(self, path: str, params: dict[str, Any]) -> tuple[str, Any, str]:
        return self.gateways.call("GET", path, self.timeout, _page, self.stop, params=params)[0]


def topic_path(topics: str) -> str:
    return f"/v1/topics/{segment(topics)}/events"


def _topic_change(name: str, data: str, position: str) -> Event | Deletion | None:
    """Converts an event of a stream of topics. Later gateways may send names that are new."""
    if name == "deleted":
        fields = json.loads(data)
        return Deletion(fields["slot"], fields["topic"], fields["time_ms"], position)
    return _event(data, position) if name == "" else None


def _line_change(name: str, data: str, position: str) -> Line | Hiding | None:
    """Converts an event of a stream of lines."""
    if name not in ("", "hidden", "hidden_lines"):
        return None
    fields = json.loads(data)
    if name == "hidden":
        return Hiding(range(fields["slot"], fields["slot"] + 1), None, position)
    if name == "hidden_lines":
        return Hiding(range(fields["from"], fields["before"]), fields["sender"], position)
    text = fields.get("text")
    if "text_base64" in fields:
        text = base64.b64decode(fields["text_base64"]).decode(errors="replace")
    return Line(fields["slot"], fields["sender"], fields["time_ms"], text, position)


def _event(text: str, position: str) -> Event:
    it = _DECODER.decode(text)
    return Event(it["slot"], it["topic"], it["sender"], it["time_ms"], it["data"], position, text)


def _page(answer: httpx.Response) -> tuple[str, Any, str]:
    """Returns the text of a page, its fields, and the position after it."""
    page = _DECODER.decode(answer.text)
    return answer.text, page, f"{page['next']}-{page['log']}"


def _entries(text: str, page: Any) -> list[tuple[int, str, str]]:
    """Returns slot, name and data of a page's changes, as a stream would send them."""
    if "lines" in page:
        return [(line["slot"], "", json.dumps(line)) for line in page["lines"]]
    events = zip(page["events"], _event_texts(text, page), strict=True)
    entries = [(event["slot"], "", data) for event, data in events]
    # A page lists deletions apart, but a topic may have begun again after one.
    entries += [(it["slot"], "deleted", json.dumps(it)) for it in page["deleted"]]
    return sorted(entries)


def _event_texts(text: str, page: Any) -> Iterator[str]:
    """Cuts the events out of the text of a page, so that their numbers keep all digits."""
    end = text.index("[", text.index('"events"'))
    for _ in page["events"]:
        start = text.index("{", end)
        end = _DECODER.raw_decode(text, start)[1]
        yield text[start:end].replace("\r", " ").replace("\n", " ")
