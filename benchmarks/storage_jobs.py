"""The tasks of `benchmarks.storage`, and their producer: `python -m benchmarks.storage_jobs KIND COUNT`."""

from __future__ import annotations

import os
import secrets
import sys
import time
from typing import Any

from celery import Celery

from relet import App
from relet.store.port.rows import JobFilter

ARGUMENT_BYTES = 500

app = App()
celery: Any = Celery("storage", broker="memory://", backend=os.environ.get("BENCH_BACKEND") or None)


@app.task(name="shop.send")
def send(text: str) -> None:
    """Do nothing."""


@celery.task(name="shop.sync")
def sync(text: str) -> None:
    """Do nothing."""


def produce(kind: str, count: int) -> None:
    """Enqueue each job after the previous one has ended, so that no commit is shared, however busy the machine is."""
    enqueue: Any = send.enqueue if kind == "native" else sync.delay
    store = app.open_store()
    for _ in range(count):
        enqueue(secrets.token_urlsafe(ARGUMENT_BYTES)[:ARGUMENT_BYTES])
        deadline = time.monotonic() + 60
        while not store.insights.jobs(JobFilter(limit=1))[0].state.ended:
            if time.monotonic() > deadline:
                sys.exit("The worker did not run a job within a minute.")
            time.sleep(0.005)
    store.close()


if __name__ == "__main__":
    produce(sys.argv[1], int(sys.argv[2]))
