"""Checks how clients and programs end. Each function's description names the bugs that fail it."""

import asyncio
import math
import os
import runpy
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from indelible import END, Closed
from support import (
    GATEWAY,
    Proxy,
    client,
    from_manual,
    http,
    new_client,
    proxied,
    raises,
    run,
    take,
    until,
)


def close_lets_the_current_job_finish() -> None:
    """A job that cannot finish after `close` or is not saved, or a further job that begins."""
    slots = [client.append("current", number) for number in range(3)]
    worker = new_client()

    def handler(_: object) -> None:
        worker.close()
        with worker.lock("inner", ttl=600) as hold:
            worker.append("result", next(worker.watch("current")), fence=hold)

    worker.work("current", handler, group="g", ttl=600)
    assert client.last("g.current").data == slots[0] + 1
    worker = new_client()
    for _ in worker.jobs("current", group="g", ttl=600):
        worker.close()
    assert client.last("g.current").data == slots[1] + 1
    assert client.holder("g.current") is None


def calls_after_close() -> None:
    """An iterator or a worker that returns at once on a closed client, so that a loop spins."""
    closed = new_client()
    closed.close()
    for call in [
        lambda: closed.work("late", print, group="g"),
        lambda: closed.work("late", print, group="g", drain=True),
        lambda: closed.jobs("late", group="g"),
        lambda: closed.watch("late"),
        lambda: closed.follow("late"),
        lambda: closed.follow("late", END),
        lambda: closed.follow_lines(),
        lambda: closed.lock("late").__enter__(),
    ]:
        with raises(Closed):
            call()


def calls_that_outlast_close() -> None:
    """`Closed` from a write, from `last` or `holder`, or from an iterator that already exists."""
    closed = new_client()
    iterators = [closed.follow("late"), closed.watch("late"), closed.jobs("late", group="g")]
    closed.close()
    slot = closed.append("late", 1)
    assert closed.last("late").slot == slot
    assert [list(iterator) for iterator in iterators] == [[], [], []]
    assert closed.append_line("late") < closed.delete_topic("late")
    assert closed.holder("late") is None


def iterators_in_handlers() -> None:
    """`Closed` inside a running handler, or an exemption that outlasts the handler."""
    client.append("outer", 1)
    client.append("inner", 2)
    worker = new_client()
    seen = []

    def handler(_: object) -> None:
        worker.close()
        seen.extend(take(worker.follow("inner"), 1))
        seen.extend(take(worker.jobs("inner", group="g", ttl=600), 1))
        worker.work("inner", seen.append, group="g", ttl=600, drain=True)

    worker.work("outer", handler, group="g", ttl=600)
    assert [event.data for event in seen] == [2, 2, 2]
    with raises(Closed):
        worker.follow("inner")


def close_waits_for_holds_of_other_threads() -> None:
    """A `with` that ends before the holds of other threads, or a release under a running block."""
    has_lock = threading.Event()

    def lead() -> None:
        with leader.lock("led", ttl=600) as hold:
            has_lock.set()
            with raises(Closed):
                hold.sleep(math.inf)
            leader.append("last-words", 1, fence=hold)

    with ThreadPoolExecutor() as threads:
        with new_client() as leader:
            future = threads.submit(lead)
            has_lock.wait()
        assert client.holder("led") is None
        future.result()


def renewals_continue_while_a_lock_block_runs() -> None:
    """Renewals that end before the block does, or a `with` that waits for that block forever."""
    ttl = 8
    has_lock = threading.Event()
    may_exit = threading.Event()

    def migrate() -> None:
        with migrator.lock("migration", ttl=ttl):
            has_lock.set()
            may_exit.wait()

    with mock.patch("indelible.shutdown.GRACE_PERIOD", 0), ThreadPoolExecutor() as threads:
        with new_client() as migrator:
            future = threads.submit(migrate)
            has_lock.wait()
        # Without renewals, the lease would expire during this sleep.
        time.sleep(ttl + 1)
        holder = client.holder("migration")
        may_exit.set()
        future.result()
    assert holder is not None
    assert client.holder("migration") is None


def slow_handlers() -> None:
    """A `with` that stops waiting for a handler of `work` after the grace period."""
    slot = client.append("slow", 1)
    has_job = threading.Event()

    def handler(_: object) -> None:
        has_job.set()
        time.sleep(1)

    with mock.patch("indelible.shutdown.GRACE_PERIOD", 0), ThreadPoolExecutor() as threads:
        with new_client() as worker:
            threads.submit(worker.work, "slow", handler, group="g", ttl=600)
            has_job.wait()
        assert client.last("g.slow").data == slot + 1


def abandoned_holds() -> None:
    """A closed client that waits for a forgotten iterator, or renews its lock, forever."""
    client.append("forgotten", 1)
    with mock.patch("indelible.shutdown.GRACE_PERIOD", 0), ThreadPoolExecutor() as threads:
        with new_client() as worker:
            jobs = worker.jobs("forgotten", group="g", ttl=2)
            threads.submit(next, jobs).result()
        until(lambda: client.holder("g.forgotten") is None)


def outages() -> None:
    """An iterator that goes on retrying after `close`, and so keeps asyncio from ending."""
    paths = set()

    async def main() -> None:
        with proxied() as reader, reader:
            Proxy.refusal = lambda _, path: paths.add(path) or (503, "")
            iterators = [reader.follow("a", "0"), reader.follow_lines(), reader.watch("a")]
            iterators.append(reader.jobs("a", group="g"))
            results = asyncio.gather(*(asyncio.to_thread(list, it) for it in iterators))
            await asyncio.to_thread(until, lambda: len(paths) == 4)
        assert await results == [[]] * 4

    asyncio.run(main())


def start(*words: str) -> subprocess.Popen:
    return subprocess.Popen(
        [sys.executable, "-u", "-Wdefault", *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=os.environ | {"API_SECRET": "secret-0123456789abcdef"},
    )


def start_block(text: str) -> subprocess.Popen:
    url = GATEWAY.replace("//", "//app:secret-0123456789abcdef@")
    source = from_manual(text).replace("http://127.0.0.1:7081", url)
    return start("-c", source.replace("http://127.0.0.1:7082", url))


def waiters(lock: str) -> int | None:
    return http.get(f"/v1/locks/{lock}").json().get("waiting")


def stop_programs(number: int) -> None:
    """A program of the manual that exits with the wrong status, with a lock, or not at all."""
    job = client.append("jobs.0", 1)
    report = client.append("reports", 1)
    # Without a handler, Ctrl-C raises an exception, after which Python terminates itself.
    is_ctrl_c = number == signal.SIGINT
    interrupted = -signal.SIGINT if is_ctrl_c else 143
    with client.lock("counter", ttl=600):
        printing = {
            start_block("client.watch("): interrupted,
            start_block("client.work("): 0,
            start_block("asyncio.run("): -signal.SIGINT if is_ctrl_c else 0,
            start("examples/consume.py", "jobs.0", "position", GATEWAY): 0,
        }
        statuses = printing | {
            start_block("client.lock("): interrupted,
            start_block("client.lock("): interrupted,
            start("examples/fenced.py", "counter.db", GATEWAY): 128 + number,
        }
        assert all(program.stdout.readline() for program in printing)
        until(lambda: waiters("leader") == waiters("counter") == 1)
        until(lambda: client.last("mailers.jobs.0").data == job + 1)
        until(lambda: client.last("printers.reports").data == report + 1)
        for program in statuses:
            program.send_signal(number)
        for program, status in statuses.items():
            errors = program.communicate()[1]
            assert program.returncode == status, (program.args, program.returncode, errors)
            if status != -signal.SIGINT:
                assert not unexpected_lines(errors), errors
    assert not any(map(client.holder, ["leader", "counter", "mailers.jobs.0", "printers.reports"]))


def unexpected_lines(errors: str) -> list[str]:
    # On a busy machine, an attempt may time out, and a lease may expire.
    causes = "Timeout", "hold_over", "not_held", "majority"
    return [line for line in errors.splitlines() if not any(cause in line for cause in causes)]


def fenced_database() -> None:
    """An example that leaves its database open."""
    database = sqlite3.connect("closed.db")
    with (
        mock.patch("sqlite3.connect", return_value=database),
        mock.patch("signal.signal"),
        mock.patch("sys.argv", ["fenced.py", "closed.db", GATEWAY]),
        mock.patch.dict(os.environ, API_SECRET="secret-0123456789abcdef"),
    ):
        runpy.run_path("examples/fenced.py", run_name="__main__")
    with raises(sqlite3.ProgrammingError):
        database.execute("SELECT 1")


# A shell starts background jobs with SIGINT ignored, which the programs would inherit.
signal.signal(signal.SIGINT, signal.default_int_handler)
run(
    close_lets_the_current_job_finish,
    calls_after_close,
    calls_that_outlast_close,
    iterators_in_handlers,
)
run(
    close_waits_for_holds_of_other_threads,
    renewals_continue_while_a_lock_block_runs,
    slow_handlers,
    abandoned_holds,
    outages,
    fenced_database,
)
run(lambda: stop_programs(signal.SIGTERM), lambda: stop_programs(signal.SIGINT))
