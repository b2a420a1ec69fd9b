"""The connections to one gateway.

Invariant: each `httpx.Client` serves one request at a time, in the process that made it. So no
process reads another's answer, and no finalizer or signal handler waits for the lock of a pool.
"""

import ipaddress
import os
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import httpx

from .arguments import require


class Pool:
    def __init__(self, text: str, tls: ssl.SSLContext | None, **options: Any) -> None:
        url = httpx.URL()
        # A URL may have a password, which neither an error nor the log of httpx may show.
        with suppress(httpx.InvalidURL):
            url = httpx.URL(str(text).strip())
        has_address = url.host and "%20" not in url.host and 0 < (url.port or 80) < 65536
        require(url.scheme in ("http", "https") and has_address, "a URL such as http://host:7081")
        self.url = str(url.copy_with(username="", password="")).rstrip("/")
        options["auth"] = (url.username, url.password) if url.userinfo else None
        # Loading the root certificates takes longer than a call.
        verify = tls or (httpx.create_ssl_context() if url.scheme == "https" else False)
        is_remote = not _is_loopback(url.host)
        self._connect = partial(httpx.Client, verify=verify, trust_env=is_remote, **options)
        self.proxy = _proxy_address(url) if is_remote else ""
        self._idle_by_pid: dict[int, list[httpx.Client]] = {}
        self._is_closed = False

    @contextmanager
    def borrow(self) -> Iterator[httpx.Client]:
        idle = self._idle_by_pid.setdefault(os.getpid(), [])
        try:
            http = idle.pop()
        except IndexError:
            http = self._connect()
        try:
            yield http
        except BaseException:
            http.close()
            raise
        idle.append(http)
        if self._is_closed:
            self.close()

    def close(self) -> None:
        self._is_closed = True
        with suppress(LookupError):
            while True:
                self._idle_by_pid[os.getpid()].pop().close()


def _is_loopback(host: str) -> bool:
    with suppress(ValueError):
        address = ipaddress.ip_address(host.removeprefix("::ffff:"))
        return address.is_loopback or address.is_unspecified
    return f".{host}".rstrip(".").endswith(".localhost")


def _proxy_address(url: httpx.URL) -> str:
    proxies = urllib.request.getproxies()
    proxy = proxies.get(url.scheme) or proxies.get("all", "")
    return "" if urllib.request.proxy_bypass(url.netloc.decode()) else proxy.rpartition("@")[2]
