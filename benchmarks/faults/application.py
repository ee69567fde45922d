"""The Celery application of every trial. Run as a program, it sends the trial's tasks.

Tasks and sender append what they do to the file `ledger`, so that the counts rely on neither broker. They coordinate
with the trial through other files of the working directory.
"""

from __future__ import annotations

import ctypes
import itertools
import json
import math
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

from celery import Celery, signals

SEND_EVERY_SECONDS = 0.5

app = Celery("application", broker=os.environ["FAULTS_BROKER"])
app.conf.broker_transport_options = {"confirm_publish": True}  # Only RabbitMQ has this option.
app.conf.task_acks_late = app.conf.task_reject_on_worker_lost = "FAULTS_ACKS_LATE" in os.environ


def note(event: str, name: str) -> None:
    """Append an entry to the ledger."""
    with Path("ledger").open("a") as file:
        file.write(json.dumps([event, name, time.time(), os.getpid()]) + "\n")


signals.worker_ready.connect(lambda sender, **_: note("ready", sender.hostname.partition("@")[0]), weak=False)
signals.task_failure.connect(lambda task_id, **_: note("failed", task_id), weak=False)


def await_file(name: str) -> float:
    """Wait until the trial has created a file, and return the time at which it did."""
    while not Path(name).exists():
        time.sleep(0.1)
    return Path(name).stat().st_mtime


@app.task(name="work", bind=True)
def work(self: Any, kind: str, seconds: float) -> None:
    """Run for `seconds` if the task is short, and otherwise until that long after the fault has begun."""
    note("began", self.request.id)
    left = seconds if kind == "short" else max(0, await_file("fault") + seconds - time.time())
    if kind == "gil":
        ctypes.PyDLL(None).sleep(math.ceil(left))  # Unlike `CDLL`, this keeps the interpreter's lock.
    else:
        time.sleep(left)
    if kind == "killer":
        time.sleep(1)
        os.killpg(0, signal.SIGKILL)
    note("finished", self.request.id)


def send(name: str, kind: str, seconds: float, countdown: float | None = None) -> None:
    """Send a task, and note whether the broker has accepted it."""
    try:
        work.apply_async((kind, seconds), task_id=name, countdown=countdown)
    except Exception:  # noqa: BLE001  each broker has its own errors
        note("refused", name)
    else:
        note("sent", name)


def main() -> None:
    """Send the long tasks that the arguments describe, and later a stream of short ones."""
    for number, (kind, seconds) in enumerate(json.loads(sys.argv[1])):
        send(f"long-{number}", kind, seconds)
    await_file("stream")
    for number in itertools.count():
        if Path("stop").exists():
            return
        send(f"short-{number}", "short", 0.05, countdown=None if number % 5 else 5)
        time.sleep(SEND_EVERY_SECONDS)


if __name__ == "__main__":
    main()
