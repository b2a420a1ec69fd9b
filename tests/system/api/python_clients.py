"""Uses the HTTP API at the given URL with `requests` and `httpx`, as their manuals suggest."""

import json
import sys
import threading
import urllib.parse
from collections.abc import Iterable

import httpx
import httpx_sse
import requests

URL, AUTH = sys.argv[1], ("app", "secret-0123456789abcdef")
STREAM = {"Accept": "text/event-stream"}
TEXT = "done \u2705 in K\u00f6ln\u2028next\u2029last"


def append(text: str) -> None:
    requests.post(f"{URL}/v1/lines", json={"text": text}, auth=AUTH, timeout=60).raise_for_status()


def first_text(rows: Iterable[str]) -> str:
    events = (json.loads(row[5:]) for row in rows if row.startswith("data:"))
    return str(next(event["text"] for event in events if "text" in event))


# Both libraries split lines at U+2028, and `requests` reads Latin-1 unless a charset is declared.
append(TEXT)
lines = f"{URL}/v1/lines?from=0"
with requests.get(lines, headers=STREAM, auth=AUTH, stream=True, timeout=60) as answer:
    answer.raise_for_status()
    assert first_text(map(str, answer.iter_lines(decode_unicode=True))) == TEXT
with httpx.stream("GET", lines, headers=STREAM, auth=AUTH, timeout=60) as response:
    assert first_text(response.iter_lines()) == TEXT

# `httpx_sse` takes each empty line for an event, also one after a heartbeat.
client = httpx.Client(auth=AUTH, timeout=60)
with httpx_sse.connect_sse(client, "GET", lines) as source:
    threading.Timer(3, append, ["after a heartbeat"]).start()
    texts = (event.json()["text"] for event in source.iter_sse() if event.event == "message")
    assert [next(texts), next(texts)] == [TEXT, "after a heartbeat"]

# The proxy must keep `%2F` and the query, and pass a long list of names.
names = ",".join(["jobs%2Fa%20b", *(f"{number:01024}" for number in range(50))])
hold = f"{URL}/v1/locks/{names}/holds/1?ttl_ms=600000"
# nginx does not pass a `PUT` on from the gateway that is down to the other one.
grant = next(it for it in map(client.put, [hold] * 10) if it.status_code != 502)
assert grant.json()["ttl_ms"] == 600_000
assert client.get(f"{URL}/v1/locks?prefix=jobs").json()["locks"][0]["name"] == "jobs/a b"

# A generated client resolves the address of the server against that of the document.
document = f"{URL}/v1/openapi.json"
assert urllib.parse.urljoin(document, client.get(document).json()["servers"][0]["url"]) == URL + "/"
