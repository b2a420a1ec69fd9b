"""What the scripts of checks share. Their arguments are GATEWAY PROGRAM CLUSTER_FLAG."""

import faulthandler
import itertools
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
from indelible import (
    Client,
)

GATEWAY, PROGRAM, CLUSTER_FLAG = f"http://{sys.argv[1]}", sys.argv[2], sys.argv[3]
http = httpx.Client(base_url=GATEWAY, headers={"Authorization": "Bearer secret-0123456789abcdef"}, timeout=60)
client = Client(GATEWAY, secret="secret-0123456789abcdef\n", timeout=60)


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
            if refusal[0] == 429:
                self.send_header("Retry-After", "1")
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
def serving(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def new_client(*urls: str) -> Client:
    return Client(*urls or [GATEWAY], secret="secret-0123456789abcdef", timeout=60)


@contextmanager
def proxied(answers: Callable[[str], bool] = lambda _: True) -> Iterator[Client]:
    Proxy.rewrite, Proxy.answers = str, answers
    Proxy.refusal = lambda *_: None
    with serving(Proxy) as url:
        yield new_client(url)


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
    admin("retention", "--yes", f"--before={client.append('other', 0) + 1}")


def take(changes: Any, count: int) -> list[Any]:
    with closing(changes):
        return list(itertools.islice(changes, count))


def history(topic: str) -> list[Any]:
    """Returns the data of all events, without those of later writes."""
    end = client.append(topic, "end")
    with closing(client.follow(topic)) as changes:
        before_end = itertools.takewhile(lambda change: change.slot < end, changes)
        return [getattr(change, "data", "deleted") for change in before_end]


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.02)


def from_manual(text: str, language: str = "python") -> str:
    """Returns the first block of this language in the manual that has this text."""
    manual = (Path(__file__).parents[4] / "docs/python.md").read_text()
    blocks = (rest.partition("```")[0] for rest in manual.split(f"```{language}\n")[1:])
    return next(block for block in blocks if text in block)


def run(*checks: Callable[[], None]) -> None:
    for check in checks:
        # Most bugs make a check wait for ever. This ends it, and shows where.
        faulthandler.dump_traceback_later(60, exit=True)
        check()
