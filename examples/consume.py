#!/usr/bin/env python3
"""Follows topics, and resumes where it stopped: consume.py TOPICS POSITION_FILE GATEWAY...

The program prints each event, and then saves the position after it. A crash between the two steps
repeats that one event. To handle each event exactly once, save the position in the transaction
that stores its result.

If the gateways need a token, put its secret into the variable API_SECRET.
"""

import http.client
import itertools
import json
import os
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

# An idle stream has a comment every 2 s, so a longer silence means that the gateway hangs.
TIMEOUT_S = 10


def follow(url: str, position: str) -> Iterator[tuple[str, str]]:
    """Yields the id and the JSON of each event after a position, until the gateway fails."""
    headers = {"Accept": "text/event-stream", "Last-Event-ID": position}
    if secret := os.environ.get("API_SECRET"):
        headers["Authorization"] = f"Bearer {secret}"
    request = urllib.request.Request(url, headers=headers)
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as stream:
        fields: dict[str, str] = {}
        for line in stream:
            if line != b"\n":
                name, _, value = line.decode(errors="replace").rstrip("\n").partition(": ")
                fields[name] = value
                continue
            if fields.get("event") in ("unavailable", "error"):
                return
            if "event" not in fields and "data" in fields:
                yield fields["id"], fields["data"]
            fields = {}


def consume(topics: str, file: Path, gateways: list[str]) -> None:
    position = file.read_text().strip() if file.exists() else "0"
    path = f"/v1/topics/{urllib.parse.quote(topics, safe='')}/events"
    for gateway in itertools.cycle(gateways):
        events = follow(gateway.rstrip("/") + path, position)
        while True:
            try:
                position, event = next(events)
            except urllib.error.HTTPError as error:
                if error.code == 410 and not file.exists():
                    position = str(json.load(error)["first"])  # Begin with the kept history.
                # The position is of another log, its events are gone, or the token lacks a right.
                elif error.code < 500 and error.code != 429:
                    sys.exit(f"consume.py: {error.read().decode()}")
                break
            except StopIteration:
                break
            except (OSError, http.client.HTTPException) as error:
                print(f"consume.py: {gateway}: {error}", file=sys.stderr)
                break
            print(event, flush=True)
            new = file.with_name(file.name + ".new")
            new.write_text(position)
            new.replace(file)
        time.sleep(0.5)


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    try:
        consume(sys.argv[1], Path(sys.argv[2]), sys.argv[3:])
    except KeyboardInterrupt:
        sys.exit(130)
