"""Relet with a task that calls a slow service once for each job."""

import time

import probe
from everyday_relet import app, install, run

__all__ = ["app", "install", "producer", "run"]


def call_service(texts: list[str]) -> list[int]:
    """Wait 100 ms, and record the end and the start of this call for each text."""
    began = time.monotonic()
    time.sleep(0.1)
    for _ in texts:
        probe.record_run(began)
    return [len(text) for text in texts]


@app.task
def embed(text: str) -> int:
    """Handle one text."""
    return call_service([text])[0]


producer = probe.blocking_producer(lambda _sent: embed.enqueue("one text"))
