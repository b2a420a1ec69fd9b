"""Checks `work`. Each function's description names the bugs that fail it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from unittest import mock

from indelible import Busy, Client, Error, Unavailable
from support import (
    GATEWAY,
    Proxy,
    client,
    from_manual,
    history,
    http,
    proxied,
    raises,
    run,
    serving,
    until,
)


def drain(topic: str, handler) -> None:
    client.work([topic], handler, group="g", ttl=600, drain=True)


def failed_job_raises_and_is_not_saved() -> None:
    """A failed job that is saved or keeps its topic, or an error that the worker swallows."""
    client.append("failing", 1)
    failure = Busy("busy", "a lock of the handler")
    with ThreadPoolExecutor() as threads:
        future = threads.submit(drain, "failing", mock.Mock(side_effect=failure))
        assert future.exception() is failure
    assert client.holder("g.failing") is None
    with raises(ValueError):
        drain("failing", mock.AsyncMock())
    done = []
    drain("failing", lambda job: done.append(job.data))
    assert done == [1]


def draining() -> None:
    """A daily job that stops after one turn, goes on with later jobs, or outwaits an outage."""
    for number in range(22):
        client.append("daily", number)
    drain("daily", lambda job: client.append("daily", job.data + 22))
    assert history("daily") == list(range(44))
    Proxy.refusal = lambda *_: (503, "")
    with serving(Proxy) as url, raises(Unavailable):
        Client(url, timeout=0.1).work("daily", print, group="g", drain=True)


def bad_jobs() -> None:
    """A recipe that loses a bad job, or stops at it."""
    sent = []
    recipe = {"client": client, "send_mail": sent.append}
    exec(from_manual("def handler"), recipe)  # noqa: S102
    client.append("mail", "nobody")
    client.append("mail", {"to": "ann"})
    drain("mail", recipe["handler"])
    assert (sent, client.last("jobs.failed").data["data"]) == (["ann"], "nobody")


def permissions() -> None:
    """A token in the manual that lacks a permission, or has one that a worker does not need."""
    name, secret, *words = from_manual("locks topic:", "text").split()
    tokens = {f"a-token-without-{word}": [other for other in words if other != word] for word in words}
    tokens |= {"a-token-that-reads": [*words, "read"], "a-token-that-writes": [*words, "write"]}
    lines = [" ".join([name, key, *allowed]) for key, allowed in (tokens | {secret: words}).items()]
    Path("tokens.new").write_text(Path("tokens").read_text() + "\n".join(lines))
    Path("tokens.new").replace("tokens")
    headers = {"Authorization": f"Bearer {secret}"}
    until(lambda: http.get("/v1/locks", headers=headers).is_success)

    client.append("jobs.0", 1)
    done = []

    def work(key: str) -> None:
        worker = Client(GATEWAY, secret=key, timeout=60)
        worker.work("jobs.0", done.append, group="mailers", ttl=600, drain=True)

    for key in tokens:
        with raises(Error) as caught:
            work(key)
        assert caught.error.code == "forbidden", key
    work(secret)
    assert [job.data for job in done] == [1]


def start(worker: Client, topics: list[str]) -> SimpleQueue:
    jobs = SimpleQueue()
    options = {"group": "g", "ttl": 600}
    threading.Thread(
        target=worker.work, args=[topics, jobs.put], kwargs=options, daemon=True
    ).start()
    return jobs


def idle_worker_wakes_for_new_work() -> None:
    """An idle worker that has no stream, or misses a job, a reset position or a free lock."""
    paths = []

    def is_waiting() -> bool:
        # Only the requests for streams have no parameters.
        return bool(paths) and paths[-1].endswith("/events")

    with proxied() as worker, worker:
        Proxy.refusal = lambda _, path: paths.append(path)
        client.append("taken", 1)
        with client.lock("g.taken", ttl=600):
            jobs = start(worker, ["idle", "taken"])
            until(is_waiting)
        assert jobs.get().data == 1
        until(is_waiting)
        client.append("idle", 2)
        assert jobs.get().data == 2
        until(is_waiting)
        client.delete("g.idle")
        assert jobs.get().data == 2


def no_streams() -> None:
    """A worker that gets no jobs while its gateway has no stream left."""
    refused = threading.Event()

    def refuse_streams(_: str, path: str) -> tuple[int, str] | None:
        if "%2C" not in path:
            return None
        refused.set()
        return 429, '{"error": "limit", "message": "too many streams"}'

    with proxied() as worker, worker:
        Proxy.refusal = refuse_streams
        jobs = start(worker, ["polled"])
        refused.wait()
        client.append("polled", 1)
        assert jobs.get().data == 1


run(
    failed_job_raises_and_is_not_saved,
    draining,
    bad_jobs,
    permissions,
    idle_worker_wakes_for_new_work,
    no_streams,
)
