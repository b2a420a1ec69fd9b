"""Checks the client under forks and finalizers. Each description names the bugs that fail it."""

import gc
import multiprocessing
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import httpcore
import httpx
from indelible import Busy, LockLost
from support import GATEWAY, client, history, raises, run

FORK = multiprocessing.get_context("fork")
APPLICATION = f"""
from indelible import Client

client = Client("{GATEWAY}", secret="secret-0123456789abcdef", timeout=60)
client.append("preloaded", 0)

def application(request, respond):
    topic = "web" + request["PATH_INFO"]
    slot = client.append(topic, topic)
    last = client.last(topic)
    respond("200 OK" if last.slot == slot else "500 Another Slot", [])
    return [last.data.encode()]
"""


def use_client(number: int) -> int:
    with raises(Busy), client.lock("held", wait=0, ttl=600):
        pass
    with client.lock(f"free-{number}", wait=0, ttl=600) as hold:
        client.append(f"pool.{number}", number, fence=hold)
    return client.last(f"pool.{number}").data


def forked_processes_share_no_connection() -> None:
    """A connection that several processes use."""
    with client.lock("held", ttl=600), FORK.Pool(4) as pool:
        results = pool.map_async(use_client, range(12), 1)
        assert use_client(12) == 12
        assert results.get() == list(range(12))


def inherited_holds() -> None:
    """A child that counts on its parent's hold, or releases it at the end of the block."""
    block = client.lock("inherited", ttl=600)

    def leave() -> None:
        assert not hold.is_held
        with raises(LockLost):
            block.__exit__(None, None, None)
        client.close()

    with block as hold:
        in_child(leave)
        assert client.holder("inherited").token == hold.token


def inherited_iterators() -> None:
    """A child that reads its parent's stream, or saves its parent's job."""
    first = client.append("shared", 1)
    changes = client.follow("shared", "0")
    jobs = client.jobs("shared", group="g", ttl=600)
    assert next(changes).data == next(jobs).data == 1

    def go_on() -> None:
        client.append("shared", 2)
        assert next(changes).data == 2
        client.close()
        assert list(jobs) == []

    in_child(go_on)
    assert next(changes).data == 2
    assert history("g.shared") == [first]


def in_child(check) -> None:
    child = FORK.Process(target=check)
    child.start()
    child.join()
    assert child.exitcode == 0


def gunicorn() -> None:
    """An answer that goes to another worker of a server that used its client before the fork."""
    Path("preloaded.py").write_text(APPLICATION)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        flags = f"--preload --workers=3 --no-control-socket --bind=fd://{listener.fileno()}"
        words = [sys.executable, "-m", "gunicorn", *flags.split(), "preloaded"]
        server = subprocess.Popen(words, pass_fds=[listener.fileno()])
    try:
        with httpx.Client(base_url=url, timeout=60) as http, ThreadPoolExecutor(6) as threads:
            for number, answer in enumerate(threads.map(http.get, map(str, range(30)))):
                assert (answer.status_code, answer.text) == (200, f"web/{number}")
    finally:
        server.terminate()
        server.wait()


def finalizers() -> None:
    """A dropped iterator whose finalizer needs a lock that the interrupted call holds."""
    client.append("dropped", 1)
    gc.disable()
    cycle = [client.follow("dropped", "0"), client.watch("dropped")]
    cycle.append(client.jobs("dropped", group="g", ttl=600))
    assert all(map(next, cycle))
    client.append("dropped", 2)
    assert next(cycle[1]) == {"dropped": 2}
    cycle.append(cycle)
    del cycle
    # httpcore calls this method under the lock of its pool.
    assign = httpcore.ConnectionPool._assign_requests_to_connections

    def collect(pool):
        gc.collect()
        return assign(pool)

    with mock.patch.object(httpcore.ConnectionPool, assign.__name__, collect):
        assert client.last("dropped").data == 2
    assert client.holder("g.dropped") is None


run(
    forked_processes_share_no_connection,
    inherited_holds,
    inherited_iterators,
    gunicorn,
    finalizers,
)
