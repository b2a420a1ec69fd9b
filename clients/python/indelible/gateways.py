"""Sends requests until a gateway answers or a deadline passes.

Any gateway serves any request. All threads use the same one until it fails, and then the next.
"""

import logging
import random
import ssl
import sys
import time
import urllib.parse
from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import Any

import httpx

from . import errors
from .errors import Error, Unavailable

# A gateway answers within 5 s even without a majority, and an idle stream has a comment every 2 s.
# A longer silence means that the gateway hangs.
ATTEMPT_TIMEOUT = 10.0
FIRST_RETRY_DELAY = 0.05
LAST_RETRY_DELAY = 1.0

log = logging.getLogger("indelible")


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

    def time_left(self) -> float:
        return max(0.0, self._deadline - now())

    def wait_or_raise(self, error: Error) -> None:
        if not errors.is_transient(error):
            raise error
        # The jitter keeps the clients of a failed gateway from returning all at once.
        time.sleep(min(self._delay * random.uniform(0.5, 1), self.time_left()))
        self._delay = min(2 * self._delay, LAST_RETRY_DELAY)
        if self.time_left() == 0:
            raise error


class Gateways:
    def __init__(self, urls: Sequence[str], secret: str | None, tls: ssl.SSLContext | None) -> None:
        if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
            raise ValueError("expected the URLs of gateways, such as http://127.0.0.1:7081")
        self._urls = [url.rstrip("/") for url in urls]
        self._current = 0
        self._http = httpx.Client(
            # A secret that was read from a file often ends with a newline.
            headers={"Authorization": f"Bearer {secret.strip()}"} if secret else {},
            verify=tls or True,
            # The renewal of a lease must not queue behind streams.
            limits=httpx.Limits(max_connections=None),
        )

    def close(self) -> None:
        self._http.close()

    def call(
        self,
        method: str,
        path: str,
        timeout: float,
        *,
        attempt_timeout: float = ATTEMPT_TIMEOUT,
        is_write: bool = False,
        **request: Any,
    ) -> tuple[httpx.Response, float]:
        """Returns the answer, and the time at which its attempt began.

        The request must be safe to repeat.
        """
        retries = Retries(timeout)
        # A gateway that hangs must leave time for another.
        attempt_timeout = min(attempt_timeout, timeout / min(len(self._urls), 3))
        may_have_applied = False
        while True:
            index, sent = self._current, now()
            limit = min(attempt_timeout, retries.time_left())
            try:
                answer = self._http.request(
                    method, self._urls[index] + path, timeout=limit, **request
                )
            except httpx.TransportError as cause:
                error: Error = Unavailable("unavailable", repr(cause))
                is_in_doubt = not isinstance(cause, (httpx.ConnectError, httpx.ConnectTimeout))
            else:
                if answer.is_success:
                    return answer, sent
                error = _refusal(answer)
                is_in_doubt = error.code == "unavailable"
            # A refusal says nothing about an earlier attempt, whose answer was lost.
            may_have_applied |= is_write and is_in_doubt
            error.may_have_applied = may_have_applied
            self._fail_over(index, error)
            retries.wait_or_raise(error)

    def stream(
        self, path: str, position: str, timeout: float
    ) -> Generator[tuple[str, str, str], None, None]:
        """Yields name, data and id of each event after a position, once and in order.

        `timeout` limits each outage, from the moment at which it is noticed.
        """
        retries = Retries(timeout)
        while True:
            index = self._current
            headers = {"Accept": "text/event-stream", "Last-Event-ID": position}
            has_worked = False
            error: Error = Unavailable("unavailable", "the stream has ended")
            try:
                with self._http.stream(
                    "GET", self._urls[index] + path, headers=headers, timeout=ATTEMPT_TIMEOUT
                ) as answer:
                    if not answer.is_success:
                        answer.read()
                        raise _refusal(answer)
                    # A gateway without a majority also answers 200, but cannot name the log.
                    has_worked = "indelible-log" in answer.headers
                    for event in _parse_events(answer.iter_lines()):
                        if "id" in event:
                            has_worked = True
                            position = event["id"]
                            yield event.get("event", ""), event["data"], position
            except httpx.TransportError as cause:
                error = Unavailable("unavailable", repr(cause))
            except Error as refusal:
                error = refusal
            if has_worked:
                retries = Retries(timeout)
            self._fail_over(index, error)
            retries.wait_or_raise(error)

    def _fail_over(self, index: int, error: Error) -> None:
        if not errors.is_transient(error):
            return
        log.warning("%s: %s", httpx.URL(self._urls[index]).netloc.decode(), error.message)
        # Another thread may have moved on already, to a gateway that works.
        if self._current == index:
            self._current = (index + 1) % len(self._urls)


def _refusal(answer: httpx.Response) -> Error:
    try:
        return errors.from_json(answer.text)
    except (ValueError, KeyError, TypeError):
        # The answer is a proxy's, which may have forwarded the request before it gave up.
        message = f"status {answer.status_code} from a server that is no gateway"
        if answer.is_server_error or answer.status_code in (408, 429):
            return Unavailable("unavailable", message)
        return Error("no_gateway", message)


def _parse_events(lines: Iterable[str]) -> Iterator[dict[str, str]]:
    """Yields the fields of each complete server-sent event. Raises the failures among them."""
    fields: dict[str, str] = {}
    for line in lines:
        if line:
            name, _, value = line.partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        if fields.get("event") == "error":
            raise errors.from_json(fields["data"])
        if fields.get("event") == "unavailable":
            raise Unavailable("unavailable", "no majority answers this gateway")
        yield fields
        fields = {}
