#!/usr/bin/env python3
"""Does fenced work under a lock, through the HTTP API: fenced.py DATABASE GATEWAY...

The work is to count in an SQLite database. The lock makes workers take turns. It cannot stop a
worker that was paused and has lost the lock meanwhile, so the database keeps the highest fencing
token that it has seen, and refuses writes with a lower one.

If the gateways need a token, put its secret into the variable API_SECRET.
"""

import http.client
import json
import os
import socket
import sqlite3
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid
from typing import Any

TTL_MS = 10_000
# A gateway may hang. Each attempt ends within a third of the time to live, so that another gateway
# can still renew the hold. A wait for the lock must end before the attempt does.
TIMEOUT_MS = 3_000
WAIT_MS = 2_000
STEPS = 3
ATTEMPTS = 8


class Failed(Exception):
    """The work cannot go on."""


def call(gateways: list[str], method: str, path: str) -> tuple[int, Any, float]:
    """Returns the status and the JSON of the answer, and the time at which its request was sent.

    Any gateway serves any call. One that fails goes to the end of the list.
    """
    secret = os.environ.get("API_SECRET")
    headers = {"Authorization": f"Bearer {secret}"} if secret else {}
    cause = ""
    for _ in range(ATTEMPTS * len(gateways)):
        url = gateways[0].rstrip("/") + path
        request = urllib.request.Request(url, None, headers, method=method)
        sent = time.monotonic()
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_MS / 1000) as answer:
                return answer.status, json.loads(answer.read() or "null"), sent
        except urllib.error.HTTPError as error:
            if error.code < 500 and error.code != 429:
                return error.code, json.load(error), sent
            cause = str(error)
        except (OSError, http.client.HTTPException) as error:
            cause = str(error)
        gateways.append(gateways.pop(0))
        time.sleep(0.5)  # The outcome is unknown, but every call for a hold is safe to repeat.
    raise Failed(f"no gateway answers: {cause}")


def confirm(gateways: list[str], method: str, path: str) -> int:
    """Acquires or renews a hold, and returns its fencing token."""
    while True:
        status, answer, sent = call(gateways, method, path)
        if status == 200 and time.monotonic() < sent + answer["ttl_ms"] / 1000:
            return int(answer["token"])
        if status not in (200, 423):  # 423: still in the queue.
            raise Failed(answer["message"])


def count(database: sqlite3.Connection, token: int) -> int:
    """Adds one to the counter, unless a later holder has written. Returns the new value."""
    with database:
        database.execute("CREATE TABLE IF NOT EXISTS counter (id PRIMARY KEY, value, token)")
        database.execute("INSERT OR IGNORE INTO counter VALUES (1, 0, 0)")
        update = "UPDATE counter SET value = value + 1, token = :token WHERE token <= :token"
        if database.execute(update, {"token": token}).rowcount == 0:
            raise Failed(f"the database has seen a higher token than {token}")
        return int(database.execute("SELECT value FROM counter").fetchone()[0])


def work(database: sqlite3.Connection, gateways: list[str]) -> None:
    hold = f"/v1/locks/counter/holds/{uuid.uuid4()}"  # Each hold needs a new id.
    terms = {"ttl_ms": TTL_MS, "wait_ms": WAIT_MS, "label": socket.gethostname()}
    try:
        token = confirm(gateways, "PUT", f"{hold}?{urllib.parse.urlencode(terms)}")
        for _ in range(STEPS):
            print(f"token {token}: the counter is {count(database, token)}", flush=True)
            confirm(gateways, "POST", hold)
    finally:
        call(gateways, "DELETE", hold)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    try:
        work(sqlite3.connect(sys.argv[1]), sys.argv[2:])
    except Failed as failure:
        sys.exit(f"fenced.py: {failure}")
