"""Ends a request at the deadline of its call.

The timeouts of httpx apply to each socket operation, so a slow link could prolong a request without
limit. This transport shortens each of those timeouts to the time that the call has left.
"""

import math
import ssl
import time
from typing import Any

import httpx

#: The request extension that holds the seconds until the deadline.
TIME_LEFT = "indelible.time_left"

# One write can wait many times for a slow link, so the deadline is checked between small parts.
WRITE_BYTES_MAX = 16 * 1024


class DeadlineTransport(httpx.HTTPTransport):
    """A transport for one request at a time."""

    _deadline = math.inf

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        self._deadline = time.monotonic() + request.extensions[TIME_LEFT]
        # Tracing is the only public way to reach a connection before it is used.
        request.extensions["trace"] = self._on_trace
        return super().handle_request(request)

    def _on_trace(self, event: str, details: dict[str, Any]) -> None:
        if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
            self._limit_operations(details["return_value"])

    def _limit_operations(self, stream: Any) -> None:
        """Wraps the blocking methods of a new `httpcore.NetworkStream`.

        The wrappers keep the signatures, because httpcore passes arguments by name and by position.
        """
        read, write, start_tls = stream.read, stream.write, stream.start_tls

        def limited_read(max_bytes: int, timeout: float | None = None) -> Any:
            return read(max_bytes, self._shortened(timeout))

        def limited_write(buffer: bytes, timeout: float | None = None) -> None:
            for start in range(0, len(buffer), WRITE_BYTES_MAX):
                write(buffer[start : start + WRITE_BYTES_MAX], self._shortened(timeout))

        def limited_start_tls(
            ssl_context: ssl.SSLContext,
            server_hostname: str | None = None,
            timeout: float | None = None,
        ) -> Any:
            return start_tls(ssl_context, server_hostname, self._shortened(timeout))

        stream.read = limited_read
        stream.write = limited_write
        stream.start_tls = limited_start_tls

    def _shortened(self, timeout: float | None) -> float | None:
        if self._deadline == math.inf:
            return timeout
        time_left = self._deadline - time.monotonic()
        if time_left <= 0:
            raise httpx.TimeoutException("timed out")
        return time_left if timeout is None else min(timeout, time_left)
