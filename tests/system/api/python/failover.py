"""Checks how a call divides its timeout. Each description names the bugs that fail it."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

import httpx
from indelible import Client, Unavailable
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
        Client(hung, GATEWAY, secret="secret", timeout=10).append("deploys", 1)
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


run(calls_skip_a_hung_gateway, streams_skip_a_hung_gateway, attempt_timeouts, lock_attempts)
