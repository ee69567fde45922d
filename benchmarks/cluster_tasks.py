"""The task of the cluster's benchmarks with workers. As a program, this is one of their producers.

`python -m benchmarks.cluster_tasks THREADS PAUSE` prints a line when it is ready. It then reads a number of seconds,
and enqueues for that long, with a pause of that many seconds before each call.
"""

import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from relet import App

LEDGER = "runs"
"""The file that gets a line for each run: the worker's node, the start, and the seconds since the enqueue."""

app = App()


@app.task(name="note")
def note(enqueued_at: float) -> None:
    now = time.monotonic()
    with Path(LEDGER).open("a") as ledger:
        ledger.write(f"{os.environ['RELET_NODE']} {now} {now - enqueued_at}\n")


def produce(until: float, pause: float) -> None:
    while time.monotonic() < until:
        if pause:
            time.sleep(random.uniform(0, 2 * pause))
        note.enqueue(time.monotonic())


def main() -> None:
    threads, pause = int(sys.argv[1]), float(sys.argv[2])
    note.enqueue(time.monotonic()).result("60s")
    print(flush=True)
    until = float(input()) + time.monotonic()
    with ThreadPoolExecutor(threads) as pool:
        for producer in [pool.submit(produce, until, pause) for _ in range(threads)]:
            producer.result()


if __name__ == "__main__":
    main()
