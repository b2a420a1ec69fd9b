"""Prints the median seconds from the call of `append` to the start of its job in an idle worker."""

import statistics
import threading
import time
from queue import SimpleQueue

from support import client, new_client, run

TOPICS = ["jobs.0", "jobs.1", "jobs.2"]


def measure() -> None:
    latencies: SimpleQueue[float] = SimpleQueue()
    samples = []
    with new_client() as worker:

        def work() -> None:
            worker.work(TOPICS, lambda job: latencies.put(time.monotonic() - job.data), group="g")

        threading.Thread(target=work, daemon=True).start()
        for topic in TOPICS * 11:
            time.sleep(0.1)
            client.append(topic, time.monotonic())
            samples.append(latencies.get())
    print(statistics.median(samples))


run(measure)
