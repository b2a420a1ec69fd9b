"""Sends requests until a gateway answers or a deadline passes.

Any gateway serves any request. All threads use the same one until it fails, and then the next.
"""

import logging
import os
import random
import re
import ssl
import sys
import time
import urllib.parse
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Generic, TypeVar

import httpx

from .arguments import require
from .connections import Pool
from .errors import Closed, Error, Invalid, Unavailable, from_json

# A gateway answers within 5 s even without a majority, and an idle stream has a comment every 2 s.
# A longer silence means that the gateway hangs.
ATTEMPT_TIMEOUT = 10.0
# Attempts that are shorter than this would often give up on a healthy gateway.
ATTEMPT_TIMEOUT_MIN = 1.0
FIRST_RETRY_DELAY = 0.05
LAST_RETRY_DELAY = 1.0

log = logging.getLogger("indelible")
Result = TypeVar("Result")
#: Tells whether to give up. It is polled, since a signal handler may not take an event's lock.
Stop = Callable[[], bool]
Params = dict[str, str | int]


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    params: Params = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | None = None


@dataclass(frozen=True)
class Reply(Generic[Result]):
    value: Result
    #: The time at which the successful attempt began.
    sent_at: float


@dataclass(frozen=True)
class StreamEvent:
    #: The type of the server-sent event. It is empty for an ordinary event or line.
    name: str
    data: str
    #: The position at which a reader resumes after this event.
    position: str


Stream = Generator[StreamEvent, None, None]


def never() -> bool:
    """The `Stop` of an operation that `close` does not interrupt."""
    return False


def now() -> float:
    """Returns monotonic seconds. Leases and keys also expire while this machine is suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


def segment(name: str) -> str:
    """Escapes a name for a path. httpx would resolve the names `.` and `..`."""
    return urllib.parse.quote(name, safe="").replace(".", "%2E")


class Retries:
    """The deadline of one call, and the exponential backoff between its attempts."""

    def __init__(self, timeout: float) -> None:
        self._deadline = now() + timeout
        self._delay = FIRST_RETRY_DELAY
        self.foreign_answers = 0

    def time_left(self) -> float:
        return max(0.0, self._deadline - now())

    def wait_or_raise(self, error: Error) -> None:
        # The jitter keeps the clients of a failed gateway from returning all at once.
        time.sleep(min(self._delay * random.uniform(0.5, 1), self.time_left()))
        self._delay = min(2 * self._delay, LAST_RETRY_DELAY)
        if self.time_left() == 0:
            raise error


class Gateways:
    def __init__(self, urls: Sequence[str], secret: str | None, tls: ssl.SSLContext | None) -> None:
        require(urls, "the URL of at least one gateway")
        # A secret that was read from a file often ends with a newline.
        require(
            not secret or re.fullmatch("[!-~]+", secret.strip()),
            "`secret` to be printable ASCII without spaces",
        )
        headers = {"Authorization": f"Bearer {secret.strip()}"} if secret else {}
        self.pools = [Pool(url, tls, headers) for url in urls]
        self._current = 0

    def call(
        self,
        request: Request,
        parse: Callable[[httpx.Response], Result],
        timeout: float,
        *,
        stop: Stop = never,
        attempt_timeout: float = ATTEMPT_TIMEOUT,
        is_write: bool = False,
    ) -> Reply[Result]:
        """Repeats a request until `parse` accepts a response, or `timeout` has passed."""
        if len(self.pools) > 1:
            # A gateway that hangs must leave time for the next one.
            attempt_timeout = min(attempt_timeout, max(timeout / 2, ATTEMPT_TIMEOUT_MIN))
        retries = Retries(timeout)
        may_have_applied = False
        while not stop():
            index = self._current
            sent_at = now()
            limit = min(attempt_timeout, retries.time_left())
            try:
                with _attempt(self.pools[index], request, limit) as answer:
                    answer.read()
                    return Reply(parse(answer), sent_at)
            except Error as error:
                # A refusal says nothing about an earlier attempt, whose answer was lost.
                may_have_applied |= is_write and error.may_have_applied
                error.may_have_applied = may_have_applied
                if not stop():
                    self._fail_over(index, error, retries)
                # The writer can try another table than the full one.
                if is_write and error.code == "limit" and not may_have_applied:
                    raise
        raise Closed("closed", "the client is closed")

    def stream(self, path: str, position: str, timeout: float, stop: Stop) -> Stream:
        """Yields each event after a position, once and in order.

        `timeout` limits each outage, from the moment at which it is noticed.
        """
        retries: Retries | None = None
        while not stop():
            index = self._current
            pid = os.getpid()
            headers = {"Accept": "text/event-stream", "Last-Event-ID": position}
            request = Request("GET", path, headers=headers)
            has_worked = False
            try:
                with _attempt(self.pools[index], request, ATTEMPT_TIMEOUT) as answer:
                    if not answer.headers["content-type"].startswith("text/event-stream"):
                        raise ValueError("the response is not an event stream")
                    # A gateway without a majority also answers 200, but cannot name the log.
                    has_worked = "indelible-log" in answer.headers
                    for event in _parse_events(answer.iter_lines(), stop):
                        has_worked = True
                        position = event.position
                        yield event
                        # A forked child goes on with a connection of its own.
                        if stop() or pid != os.getpid():
                            break
                    raise Unavailable("unavailable", "the event stream was closed")
            except Error as error:
                error.may_have_applied = False
                if has_worked or retries is None:
                    retries = Retries(timeout)
                if not stop() and pid == os.getpid():
                    self._fail_over(index, error, retries)

    def _fail_over(self, index: int, error: Error, retries: Retries) -> None:
        """Prepares the next attempt, or raises the error."""
        if proxy := self.pools[index].proxy:
            error.message += f" (through the proxy {proxy})"
        # Once no URL has led to a gateway, waiting will not help.
        retries.foreign_answers = retries.foreign_answers + 1 if error.code == "no_gateway" else 0
        is_transient = isinstance(error, Unavailable) or error.code in ("limit", "no_gateway")
        if not is_transient or retries.foreign_answers == len(self.pools):
            raise error
        log.warning("%s: %s", httpx.URL(self.pools[index].url).netloc.decode(), error.message)
        # Another thread may have moved on already, to a gateway that works.
        if self._current == index:
            self._current = (index + 1) % len(self.pools)
        retries.wait_or_raise(error)


@contextmanager
def _attempt(pool: Pool, request: Request, timeout: float) -> Iterator[httpx.Response]:
    """Sends a request once. Each failure becomes an `Error`, also one to parse the answer."""
    try:
        with (
            pool.borrow() as http,
            http.stream(
                request.method,
                pool.url + request.path,
                params=request.params,
                headers=request.headers,
                content=request.body,
                timeout=timeout,
            ) as answer,
        ):
            try:
                if answer.is_success:
                    yield answer
                    return
                error = from_json(answer.read().decode())
            except Error:
                raise
            except (ValueError, LookupError, TypeError):
                error = Error(
                    "no_gateway",
                    f"the response (status {answer.status_code}) is not from an Indelible gateway",
                )
                if answer.is_server_error or answer.status_code in (408, 429):
                    error = Unavailable("unavailable", error.message)
            # A proxy may have forwarded the request before it gave its own answer.
            error.may_have_applied = error.code == "unavailable" or answer.is_success
    except (httpx.InvalidURL, httpx.LocalProtocolError):
        error = Invalid("bad_request", "cannot build a valid HTTP request from these arguments")
    except httpx.RequestError as cause:
        error = Unavailable("unavailable", repr(cause))
        error.may_have_applied = not isinstance(cause, (httpx.ConnectError, httpx.ConnectTimeout))
    raise error


def _parse_events(lines: Iterable[str], stop: Stop) -> Iterator[StreamEvent]:
    """Yields each complete server-sent event with an id. Raises the failures."""
    fields: dict[str, str] = {}
    for line in lines:
        if stop():
            return
        if line:
            name, _, value = line.partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        if fields.get("event") == "error":
            raise from_json(fields["data"])
        if fields.get("event") == "unavailable":
            raise Unavailable("unavailable", "the gateway cannot reach a majority of the nodes")
        if "id" in fields:
            yield StreamEvent(fields.get("event", ""), fields["data"], fields["id"])
        fields = {}
