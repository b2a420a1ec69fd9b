"""Checks the calls of the Python client: calls.py GATEWAY PROGRAM CLUSTER_FLAG

Each function's description names the bugs that fail it.
"""

import io
import itertools
import logging
import math
import os
import socket
from contextlib import closing, suppress
from decimal import Decimal
from http.server import BaseHTTPRequestHandler
from unittest import mock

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
from indelible.arguments import seconds
from indelible.writes import KEYED_WRITES
from support import (
    GATEWAY,
    Proxy,
    admin,
    client,
    cut_all,
    from_manual,
    history,
    http,
    new_client,
    proxied,
    raises,
    run,
    serving,
    take,
)


def use_up_keys(writer: Client) -> None:
    for _ in range(KEYED_WRITES):
        writer.append("other", 0)


def retries_after_lost_responses_apply_once() -> None:
    """A write without its number or key, or a retry with a new one."""
    is_answered = itertools.cycle([False, True])
    with proxied(lambda _: next(is_answered)) as lossy:
        first = lossy.append("once", 1, if_last="none")
        use_up_keys(lossy)
        second = lossy.append("once", None, if_last=first)
        with raises(Conflict) as caught:
            lossy.append("once", 3, if_last=first)
        assert (caught.error.last_slot, caught.error.may_have_applied) == (second, False)
        lossy.append("once", 4)
        lossy.delete_topic("deleted", if_last=client.append("deleted", 1))
        slots = [lossy.append_line("one"), lossy.append_line("two")]
    assert history("once") == [1, None, 4]
    assert [line.slot for line in take(client.follow_lines(), 2)] == slots


def unknown_outcomes() -> None:
    """A wrong `may_have_applied`, or the reuse of a number whose write is in doubt."""
    with proxied() as lossy:
        use_up_keys(lossy)
        Proxy.answers = lambda _: False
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
        use_up_keys(writer)
        writer.append("numbered", 1)
        Proxy.rewrite = lambda path: path.replace("producer=", "producer=forgotten")
        writer.append("numbered", 2)
        use_up_keys(writer)
        if (child := os.fork()) == 0:
            try:
                writer.append("numbered", 3)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        writer.append("numbered", 3)
    assert history("numbered") == [1, 2, 3, 3]


def rejections_are_not_treated_as_outages() -> None:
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


def follow_reports_events_and_deletions() -> None:
    """A deletion that is not told, a rounded number, or a name that is not escaped."""
    client.append("f/a", 1)
    client.delete_topic("f/a")
    headers = {"Content-Type": "application/json", "Idempotency-Key": "numbers"}
    number = "0.10000000000000000001"
    body = f'[{number},\n{"9" * 5000}, "\u2028"]'
    while http.post("/v1/topics/f%2Fa/events", content=body, headers=headers).status_code != 200:
        pass
    last = client.last("f/a")
    assert number in last.json and "\n" not in last.json
    assert last.data == [0.1, Decimal("9" * 5000), "\u2028"]
    newer = client.follow("f/*,..", END)
    slots = [client.append("..", 1), client.delete_topic("f/a"), client.append("f/a", 2)]
    changes = take(newer, 3)
    assert [change.slot for change in changes] == slots and isinstance(changes[1], Deletion)
    assert take(client.follow(["f/*", ".."], changes[0].position + "\r\n"), 2) == changes[1:]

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


def locking() -> None:
    """A lease that is not renewed, a lock that is not released, or a loss that is not told."""
    # A busy machine can delay a renewal, so one hold that outlasts its lease is enough.
    while True:
        with suppress(LockLost), client.lock("renewed", ttl=1) as hold:
            hold.sleep(1.5)
            break
    with client.lock("l/a,l/b", ttl=600, label="ann") as hold:
        holder = client.holder("l/b")
        assert (holder.label, holder.token) == ("ann", hold.token)
        client.append("fenced", 1, fence=hold)
        for wait in 0, 0.1:
            with raises(Busy), client.lock("l/b", ttl=600, wait=wait):
                pass
    with raises(LockLost) as caught:
        client.append("fenced", 2, fence=hold)
    assert not hold.is_held and not caught.error.may_have_applied
    with raises(Error) as caught:
        seconds(0, "ttl", 0.2)
    assert caught.error.message == "`ttl` must be at least 0.2 seconds, got 0"
    assert client.holder("l/b") is None
    with client.lock(["l/a", "l/b"], wait=0, ttl=600) as later:
        assert client.holder("l/b").token == later.token > hold.token
    with proxied() as lossy, raises(LockLost), lossy.lock("cut off", ttl=1) as hold:
        Proxy.answers = lambda _: False
        with raises(LockLost):
            hold.sleep(math.inf)


def worker_saves_its_position_after_each_job() -> None:
    """A position that is saved without its fence or before the job, or a gap in silence."""
    for number in 1, 2, 3:
        client.append("todo", number)
    deposed = client.jobs("todo", group="g", ttl=600)
    assert next(deposed).data == 1
    admin("lock", "break", "g.todo", "--reason=test", f"--token={client.holder('g.todo').token}")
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
    client.delete_topic("todo")
    client.append("todo", 6)
    with closing(client.jobs("todo", group="new", ttl=600)) as jobs:
        assert next(jobs).data == 6
        client.append("todo", 7)
        assert next(jobs).data == 7


def short_lived_clients_need_no_producer() -> None:
    """A producer for a few writes, keys for ever, or a full table that stops a writer."""
    full = 429, '{"error": "limit", "message": "the table is full"}'
    paths: list[str] = []
    with proxied() as writer:
        Proxy.refusal = lambda _, path: paths.append(path)
        use_up_keys(writer)
        assert not any("producer=" in path for path in paths)
        writer.append("short", 1)
        assert "producer=" in paths[-1]
        Proxy.refusal = lambda _, path: full if "producer=" in path else None
        writer.append("short", 2)
        Proxy.refusal = lambda _, path: None if "producer=" in path else full
        writer.append("short", 3)
    assert history("short") == [1, 2, 3]


def page(status: int, body: str, seen: list[str]) -> type[BaseHTTPRequestHandler]:
    class Page(BaseHTTPRequestHandler):
        def answer(self) -> None:
            seen.append(self.path)
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response_only(status)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(body.encode())

        do_GET = do_POST = do_PUT = do_DELETE = answer

    return Page


def foreign_answers() -> None:
    """Another server's answer that counts as a gateway's, or ends a call before the next URL."""

    def lock(it: Client) -> None:
        with it.lock("foreign", ttl=600):
            pass

    calls = [
        lambda it: it.append("foreign", 1),
        lambda it: it.last("foreign"),
        lambda it: next(it.follow("foreign", "0")),
        lambda it: it.delete("missing"),
        lambda it: it.holder("foreign"),
        lock,
    ]
    refusal = '{"error": "Forbidden", "message": "log in"}'
    for status, body in (200, "<html>"), (200, "{}"), (200, "[]"), (302, ""), (403, refusal):
        with serving(page(status, body, [])) as url:
            for call in calls:
                call(new_client(url, GATEWAY))
                with raises(Error) as caught:
                    call(new_client(url))
                assert caught.error.code == "no_gateway"


def proxy_variables() -> None:
    """A proxy for a local gateway or none for a remote one, or a secret in an error or a log."""
    seen: list[str] = []
    logging.basicConfig(stream=(logged := io.StringIO()), level=logging.DEBUG)
    with serving(page(403, "denied", seen)) as url:
        variables = {"http_proxy": url.replace("//", "//ann:secret@")}
        with mock.patch.dict(os.environ, variables, clear=True):
            for host in "127.0.0.1", "localhost":
                with serving(page(404, "", [])) as local, raises(Error) as caught:
                    new_client(local.replace("127.0.0.1", host)).last("a")
                assert not seen and "proxy" not in str(caught.error)
            with raises(Error) as caught:
                new_client("http://gateway.invalid").last("a")
    assert seen and url.removeprefix("http://") in str(caught.error)
    Client(GATEWAY.replace("//", "//app:secret-0123456789abcdef@")).last("a")
    assert "secret" not in logged.getvalue() + str(caught.error)
    logging.basicConfig(level=logging.WARNING, force=True)


def usage_errors_are_not_retried() -> None:
    """A mistake that is retried as an outage, or whose error shows a secret."""
    with serving(page(503, "", [])) as url:
        down = new_client(url)
        for mistake in [
            lambda: Client(),
            lambda: Client([url]),
            lambda: Client("http://"),
            lambda: Client("http://app:hunter2@127.0.0.1:99999"),
            lambda: Client(url, secret="hunter2\nhunter2"),
            lambda: Client(url, timeout=math.nan),
            lambda: down.append("", 1),
            lambda: down.append("a", {1}),
            lambda: down.append("a", 1, fence=7),
            lambda: down.last("a", timeout=0),
            lambda: down.follow([]),
            lambda: down.follow("a", "1\n2"),
            lambda: down.follow("a", None),
            lambda: down.holder("a" * 70_000),
            lambda: down.lock(["a,b"]).__enter__(),
            lambda: down.lock("a", ttl=math.inf).__enter__(),
            lambda: down.work("a.*", print, group="g"),
            lambda: down.work("a", None, group="g"),
            lambda: client.append("a", 1, if_last="latest"),
        ]:
            with raises(ValueError) as caught:
                mistake()
            assert isinstance(caught.error, Error) and "hunter2" not in str(caught.error)


def compare_and_set() -> None:
    """A recipe that overwrites a register which another writer has just created."""
    exec(from_manual("def increment"), recipe := {})  # noqa: S102
    recipe["increment"](client, "register")
    with mock.patch.object(client, "last", side_effect=[None, client.last("register")]):
        recipe["increment"](client, "register")
    assert history("register") == [1, 2]


# The first check forks, so no other may have left threads before it.
run(
    producers,
    retries_after_lost_responses_apply_once,
    unknown_outcomes,
    rejections_are_not_treated_as_outages,
    follow_reports_events_and_deletions,
    gaps,
)
run(
    limits,
    locking,
    worker_saves_its_position_after_each_job,
    short_lived_clients_need_no_producer,
    foreign_answers,
    proxy_variables,
    usage_errors_are_not_retried,
)
run(compare_and_set)
