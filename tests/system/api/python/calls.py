"""Checks the calls of the Python client: calls.py GATEWAY PROGRAM CLUSTER_FLAG

Each function's description names the bugs that fail it.
"""

import faulthandler
import itertools
import math
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from typing import Any

import httpx
from indelible import (
    END,
    OLDEST,
    Busy,
    Client,
    Conflict,
    Deletion,
    Error,
    Gap,
    LockLost,
    Unavailable,
)

GATEWAY, PROGRAM, CLUSTER_FLAG = f"http://{sys.argv[1]}", sys.argv[2], sys.argv[3]
http = httpx.Client(base_url=GATEWAY, headers={"Authorization": "Bearer secret"}, timeout=60)
client = Client(GATEWAY, secret="secret\n", timeout=60)


class Proxy(BaseHTTPRequestHandler):
    """Forwards requests to the gateway. The hooks refuse, change a path, or drop an answer."""

    refusal: Callable[[str, str], tuple[int, str] | None]
    rewrite: Callable[[str], str]
    answers: Callable[[str], bool]

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {name: value for name, value in self.headers.items() if name != "Host"}
        if refusal := Proxy.refusal(self.command, self.path):
            self.send_response_only(refusal[0])
            self.end_headers()
            self.wfile.write(refusal[1].encode())
            return
        path = Proxy.rewrite(self.path)
        with http.stream(self.command, path, headers=headers, content=body) as answer:
            if not Proxy.answers(path):
                return
            with suppress(OSError):
                self.send_response_only(answer.status_code)
                for name, value in answer.headers.items():
                    if name != "transfer-encoding":
                        self.send_header(name, value)
                self.end_headers()
                for chunk in answer.iter_raw():
                    self.wfile.write(chunk)

    do_GET = do_POST = do_PUT = do_DELETE = forward


@contextmanager
def proxied(answers: Callable[[str], bool] = lambda _: True) -> Iterator[Client]:
    Proxy.rewrite, Proxy.answers = str, answers
    Proxy.refusal = lambda *_: None
    server = ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    yield Client(f"http://127.0.0.1:{server.server_port}", secret="secret", timeout=60)
    server.shutdown()


@contextmanager
def raises(kind: type[Exception]) -> Iterator[Any]:
    caught = SimpleNamespace()
    try:
        yield caught
    except kind as error:
        caught.error = error
    else:
        raise AssertionError(f"expected {kind.__name__}")


def admin(*words: str) -> None:
    subprocess.run([PROGRAM, *words, CLUSTER_FLAG], check=True, stdin=subprocess.DEVNULL)


def cut_all() -> None:
    admin("retention", f"--before={client.append('other', 0) + 1}")


def take(changes: Any, count: int) -> list[Any]:
    with closing(changes):
        return list(itertools.islice(changes, count))


def history(topic: str) -> list[Any]:
    """Returns the data of all events, without those of later writes."""
    end = client.append(topic, "end")
    with closing(client.follow(topic)) as changes:
        before_end = itertools.takewhile(lambda change: change.slot < end, changes)
        return [getattr(change, "data", "deleted") for change in before_end]


def lost_answers() -> None:
    """A write without its number or key, or a retry with a new one."""
    is_answered = itertools.cycle([False, True])
    with proxied(lambda _: next(is_answered)) as lossy:
        first = lossy.append("once", 1, if_last="none")
        second = lossy.append("once", None, if_last=first)
        with raises(Conflict) as caught:
            lossy.append("once", 3, if_last=first)
        assert (caught.error.last_slot, caught.error.may_have_applied) == (second, False)
        lossy.append("once", 4)
        lossy.delete("deleted", if_last=client.append("deleted", 1))
        slots = [lossy.append_line("one"), lossy.append_line("two")]
    assert history("once") == [1, None, 4]
    assert [line.slot for line in take(client.follow_lines(), 2)] == slots


def unknown_outcomes() -> None:
    """A wrong `may_have_applied`, or the reuse of a number whose write is in doubt."""
    with proxied(lambda _: False) as lossy:
        is_in_doubt = False
        while client.last("doubt") is None:
            with raises(Unavailable) as caught:
                lossy.append("doubt", 1, timeout=0.3)
            is_in_doubt |= caught.error.may_have_applied
        assert is_in_doubt
        Proxy.answers = lambda _: True
        lossy.append("doubt", 2)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        dead = Client(f"http://127.0.0.1:{closed.getsockname()[1]}", timeout=0.1)
        with raises(Unavailable) as caught:
            dead.append("doubt", 3)
        assert not caught.error.may_have_applied
        with raises(Unavailable):
            next(dead.follow("doubt", "0", timeout=0.1))


def producers() -> None:
    """An error after the cluster has forgotten a producer, or one number in two processes."""
    with proxied() as writer:
        writer.append("numbered", 1)
        Proxy.rewrite = lambda path: path.replace("producer=", "producer=forgotten")
        writer.append("numbered", 2)
        if (child := os.fork()) == 0:
            try:
                writer.append("numbered", 3)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        writer.append("numbered", 3)
    assert history("numbered") == [1, 2, 3, 3]


def refusals() -> None:
    """A worker or a reader that takes a refusal for an outage, or for a busy topic."""
    stranger = Client(GATEWAY, secret="wrong")
    for changes in stranger.jobs("a", group="g"), stranger.follow("a", "0"), stranger.watch("a"):
        with raises(Error) as caught:
            next(changes)
        assert caught.error.code == "unauthorized"


def limits() -> None:
    """A 429 that ends a call early or casts doubt on a write, or a refused hold's id in reuse."""
    full = 429, '{"error": "limit", "message": "the table is full"}'
    over = 410, '{"error": "hold_over", "message": "the hold was refused"}'
    with proxied() as limited:
        replies = itertools.cycle([full, (429, "a proxy's page"), None])
        Proxy.refusal = lambda *_: next(replies)
        limited.append("limited", 1)
        assert take(limited.follow("limited", "0"), 1)[0].data == 1

        Proxy.refusal = lambda *_: full
        # An attempt that the deadline cuts short leaves doubt, so one clean refusal is enough.
        while True:
            with raises(Error) as caught:
                limited.append("limited", 2, timeout=0.5)
            if not caught.error.may_have_applied:
                break
        assert caught.error.code == "limit"

        # A gateway ends a hold that a full table has refused.
        holds: list[str] = []

        def refuse_first_hold(method: str, path: str) -> tuple[int, str] | None:
            holds.append(path.partition("?")[0])
            if method != "PUT" or holds[-1] != holds[0]:
                return None
            return full if len(holds) == 1 else over

        Proxy.refusal = refuse_first_hold
        with limited.lock("limited", ttl=600) as hold:
            client.append("limited", 3, fence=hold)
    assert history("limited") == [1, 3]


def following() -> None:
    """A deletion that is not told, a rounded number, or a name that is not escaped."""
    client.append("f/a", 1)
    client.delete("f/a")
    headers = {"Content-Type": "application/json", "Idempotency-Key": "numbers"}
    number = "0.10000000000000000001"
    body = f'[{number},\n{"9" * 5000}, "\u2028"]'
    while http.post("/v1/topics/f%2Fa/events", content=body, headers=headers).status_code != 200:
        pass
    last = client.last("f/a")
    assert number in last.json and "\n" not in last.json
    assert last.data == [0.1, Decimal("9" * 5000), "\u2028"]
    newer = client.follow("f/*,..", END)
    slots = [client.append("..", 1), client.delete("f/a"), client.append("f/a", 2)]
    changes = take(newer, 3)
    assert [change.slot for change in changes] == slots and isinstance(changes[1], Deletion)
    assert take(client.follow("f/*,..", changes[0].position), 2) == changes[1:]

    with closing(client.follow_lines(END)) as lines:
        slot = client.append_line("regretted")
        assert next(lines).text == "regretted"
        while http.delete(f"/v1/lines/{slot}").status_code != 204:
            pass
        assert next(lines).slots == range(slot, slot + 1)


def gaps() -> None:
    """A gap in silence, a skipped kept event, or a position among kept events that is refused."""
    client.append("g.once", 1, keep=True)
    position = client.last("g.once").position
    client.append("g.twice", 2, keep=True)
    client.append("g.twice", 3, keep=True)
    client.append("g.cut", 4)
    cut_all()
    with raises(Gap):
        next(client.follow("g.*", position))
    with raises(ValueError):
        next(client.follow("g.*", ""))
    once, twice = take(client.follow("g.*"), 2)
    assert (once.data, once.position, twice.data) == (1, OLDEST, 3)
    client.append("g.cut", 5)
    assert take(client.follow("g.*", twice.position), 1)[0].data == 5


def watching_pages() -> None:
    """A stream from the position of the last page, or a value that goes back to an older one."""
    for number in range(6):
        client.append(f"w.{number}", "x" * 150_000)
    changes = [("w.0", 1), ("w.5", 1), ("w.5", 2), ("w.0", 2)]
    changing = threading.Lock()

    def change_after_first_page(_: str) -> bool:
        with changing:
            while changes:
                client.append(*changes.pop(0))
        return True

    with proxied(change_after_first_page) as watcher, closing(watcher.watch("w.*")) as watched:
        for values in watched:
            assert values["w.5"] == 2
            if values["w.0"] == 2:
                break


def locking() -> None:
    """A lease that is not renewed, a lock that is not released, or a loss that is not told."""
    # A busy machine can delay a renewal, so one hold that outlasts its lease is enough.
    while True:
        with suppress(LockLost), client.lock("renewed", ttl=1) as hold:
            hold.sleep(1.5)
            break
    with client.lock("l/a,l/b", ttl=600) as hold:
        client.append("fenced", 1, fence=hold)
        for wait in 0, 0.1:
            with raises(Busy), client.lock("l/b", ttl=600, wait=wait):
                pass
    with raises(LockLost) as caught:
        client.append("fenced", 2, fence=hold)
    assert not hold.is_held and not caught.error.may_have_applied
    with client.lock("l/b", wait=0, ttl=600) as later:
        assert later.token > hold.token
    with proxied() as lossy, raises(LockLost), lossy.lock("cut off", ttl=1) as hold:
        Proxy.answers = lambda _: False
        with raises(LockLost):
            hold.sleep(math.inf)


def working() -> None:
    """A position that is saved without its fence or before the job, or a gap in silence."""
    for number in 1, 2, 3:
        client.append("todo", number)
    deposed = client.jobs("todo", group="g", ttl=600)
    assert next(deposed).data == 1
    admin("lock", "break", "g.todo", "--reason=test", f"--token={token_of('g.todo')}")
    assert [job.data for job in take(client.jobs("todo", group="g", ttl=600), 3)] == [1, 2, 3]
    assert take(deposed, 1)[0].data == 3

    # This group has finished no job, and must still learn that it has missed some.
    take(client.jobs("todo", group="new"), 1)
    client.append("todo", 4)
    cut_all()
    client.append("todo", 5)
    with raises(Gap):
        next(client.jobs("todo", group="new"))
    client.delete("new.todo")
    assert take(client.jobs("todo", group="new"), 1)[0].data == 5

    # A deletion that came after the next job would set the position back.
    client.delete("todo")
    client.append("todo", 6)
    with closing(client.jobs("todo", group="new", ttl=600)) as jobs:
        assert next(jobs).data == 6
        client.append("todo", 7)
        assert next(jobs).data == 7


def token_of(lock: str) -> int:
    while (answer := http.get(f"/v1/locks/{lock}")).status_code != 200:
        pass
    return int(answer.json()["holder"]["token"])


# The first check forks, so no other may have left threads before it.
CHECKS = [producers, lost_answers, unknown_outcomes, refusals, following, gaps, watching_pages]
for check in [*CHECKS, limits, locking, working]:
    # Most bugs make a check wait for ever. This ends it, and shows where.
    faulthandler.dump_traceback_later(60, exit=True)
    check()
