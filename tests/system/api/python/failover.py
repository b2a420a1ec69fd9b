"""Checks a call's timeout and its route. Each description names the bugs that fail it."""

import os
import socket
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from unittest import mock

import httpx
from indelible import Client, Unavailable
from indelible.gateways import Gateways
from indelible.proxies import proxy_for
from support import GATEWAY, client, history, new_client, raises, run, take


@contextmanager
def hung_gateway() -> Iterator[str]:
    """Yields the URL of a server that accepts connections and never responds."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def recorded_attempts() -> Iterator[mock.Mock]:
    stream = httpx.Client.stream
    with mock.patch.object(httpx.Client, "stream", autospec=True, side_effect=stream) as spy:
        yield spy


def calls_skip_a_hung_gateway() -> None:
    """A first attempt that uses up the whole timeout."""
    with hung_gateway() as hung:
        Client(hung, GATEWAY, secret="secret-0123456789abcdef", timeout=10).append("deploys", 1)
    assert history("deploys") == [1]


def streams_skip_a_hung_gateway() -> None:
    """A stream whose timeout runs before it has noticed the outage, or restarts at each failure."""
    slot = client.append("streamed", 1)
    with hung_gateway() as hung:
        changes = new_client(hung, GATEWAY).follow("streamed", "0", timeout=5)
        assert take(changes, 1)[0].slot == slot
    with hung_gateway() as hung, mock.patch("indelible.gateways.ATTEMPT_TIMEOUT", 0.1):
        changes = new_client(hung, hung).follow("streamed", "0", timeout=0.5)
        with raises(Unavailable):
            next(changes)


def attempt_timeouts() -> None:
    """An attempt that gives up on a slow gateway too early, or outlasts the call or 10 s."""
    cases = [
        # The number of URLs, the timeout of the call, and the timeout of its first attempt.
        (1, 9, 9),
        (1, 60, 10),
        (2, 9, 4.5),
        (3, 9, 4.5),
        (2, 60, 10),
        (2, 1.5, 1),
        (2, 0.5, 0.5),
    ]
    for urls, timeout, expected in cases:
        # With the clock stopped, the time left is exactly the timeout.
        with mock.patch("indelible.gateways.now", return_value=0), recorded_attempts() as spy:
            new_client(*[GATEWAY] * urls).last("a", timeout=timeout)
        assert spy.call_args_list[0].kwargs["timeout"] == expected, (urls, timeout)


def lock_attempts() -> None:
    """Half of the timeout replacing the shorter limit that protects a lease."""
    with recorded_attempts() as spy, new_client(GATEWAY, GATEWAY).lock("leased", ttl=32):
        assert spy.call_args_list[0].kwargs["timeout"] == 32 / 4


@contextmanager
def one_connection(serve: Callable[[socket.socket], None]) -> Iterator[str]:
    """Yields the URL of a server that passes its first connection to `serve`."""

    def accept() -> None:
        with suppress(OSError), listener.accept()[0] as connection:
            serve(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


def slow_response(beginning: bytes, slow_bytes: int) -> Callable[[socket.socket], None]:
    def serve(connection: socket.socket) -> None:
        connection.recv(10_000)
        connection.sendall(beginning)
        for _ in range(slow_bytes):
            time.sleep(0.02)
            connection.sendall(b"x")

    return serve


HEAD = b"HTTP/1.1 200 OK\r\nIndelible-Slot: 1\r\n"


def slow_responses_end_at_the_deadline() -> None:
    """A timeout that restarts at each byte of the headers or the body, which makes `get` hang."""
    for beginning in HEAD + b"Slow: ", HEAD + b"\r\n":
        with one_connection(slow_response(beginning, 50_000)) as url, raises(Unavailable):
            Client(url).get("a", timeout=0.5)


def slow_responses_may_use_the_whole_timeout() -> None:
    """An attempt that is given up although bytes keep coming, so that no attempt ever succeeds."""
    with (
        one_connection(slow_response(HEAD + b"\r\n", 150)) as url,
        mock.patch.dict(Gateways.call.__kwdefaults__, attempt_timeout=2),
    ):
        assert Client(url).get("a", timeout=20) == "x" * 150


def no_socket_operation_outlasts_the_call() -> None:
    """A write or a last read that waits for a whole timeout, or an earlier call's deadline."""
    writer = new_client()
    writer.get("a")
    timeouts: list[float] = []
    settimeout = socket.socket.settimeout

    def record(connection: socket.socket, timeout: float) -> None:
        timeouts.append(timeout)
        settimeout(connection, timeout)

    with mock.patch.object(socket.socket, "settimeout", record):
        writer.put("large", "x" * 100_000, timeout=9)
    # Each operation has less time than the one before it, also within the request's body.
    assert len(timeouts) > 7 and timeouts == sorted(set(timeouts), reverse=True), timeouts
    assert timeouts[0] <= 9


@contextmanager
def environment(**variables: str) -> Iterator[None]:
    with mock.patch.dict(os.environ, variables, clear=True):
        yield


def proxy_choice() -> None:
    """A proxy for an exempt gateway, none for another one, or a proxy without its credentials."""
    proxy = "http://proxy.invalid:3128"
    for gateway, variables, expected in [
        ("http://a.invalid", {"http_proxy": proxy, "all_proxy": "socks://b"}, proxy),
        ("http://a.invalid", {"HTTP_PROXY": "proxy.invalid:3128"}, proxy),
        ("http://a.invalid", {"https_proxy": proxy}, None),
        ("https://a.invalid", {"all_proxy": proxy, "no_proxy": "fd00::/8"}, proxy),
        ("http://a.b.invalid", {"all_proxy": proxy, "no_proxy": "c, .b.invalid"}, None),
        ("http://192.0.2.1", {"all_proxy": proxy, "no_proxy": "fd00::/8, 192.0.2.0/24"}, None),
        ("http://192.0.2.1", {"all_proxy": proxy, "no_proxy": "192.0.2.8/29"}, proxy),
        ("http://[fd00::1]:7081", {"all_proxy": proxy, "no_proxy": "fd00::1"}, None),
    ]:
        with environment(**variables):
            chosen = proxy_for(httpx.URL(gateway))
        assert (chosen and str(chosen.url)) == expected, (gateway, variables)
    with environment(http_proxy="http://ann:a%2Fb@proxy.invalid"):
        assert proxy_for(httpx.URL("http://a.invalid")).auth == ("ann", "a/b")


def irrelevant_proxy_variables() -> None:
    """A call that fails because httpx cannot use a variable that does not apply to the gateway."""
    client.put("direct", "1")
    for variables in [
        {"all_proxy": "socks5://127.0.0.1:1", "no_proxy": "127.0.0.1"},
        {"all_proxy": "socks://127.0.0.1:1/", "no_proxy": "127.0.0.1"},
        {"no_proxy": "localhost,fd00::/8"},
    ]:
        # The test's gateway stands in for a remote one.
        as_remote = mock.patch("indelible.proxies._is_loopback", return_value=False)
        with environment(**variables), as_remote:
            assert new_client().get("direct") == "1"


def invalid_proxies() -> None:
    """An unusable proxy that is skipped, or an error that shows a part of its password."""
    for proxy in "socks://ann:hunter2@b", "http://ann:hunter2/x@b", "http://ann:2/hunter2@b":
        with environment(all_proxy=proxy), raises(ValueError) as caught:
            Client("http://a.invalid")
        report = "".join(traceback.format_exception(caught.error))
        assert "all_proxy is not a valid" in report and "hunter2" not in report, report


run(calls_skip_a_hung_gateway, streams_skip_a_hung_gateway, attempt_timeouts, lock_attempts)
run(
    slow_responses_end_at_the_deadline,
    slow_responses_may_use_the_whole_timeout,
    no_socket_operation_outlasts_the_call,
)
run(proxy_choice, irrelevant_proxy_variables, invalid_proxies)
