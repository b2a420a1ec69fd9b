"""Prints the median seconds from the call of `append` to the start of its job in an idle worker."""

import statistics
import threading
import time
from queue import SimpleQueue

from support import client, new_client

TOPICS = ["jobs.0", "jobs.1", "jobs.2"]
latencies: SimpleQueue[float] = SimpleQueue()


def work() -> None:
    worker.work(TOPICS, lambda job: latencies.put(time.monotonic() - job.data), group="g")


def measure(topic: str) -> float:
    time.sleep(0.15)
    client.append(topic, time.monotonic())
    return latencies.get(timeout=60)


with new_client() as worker:
    threading.Thread(target=work, daemon=True).start()
    print(statistics.median(map(measure, TOPICS * 7)))
