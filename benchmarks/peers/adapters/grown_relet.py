"""The application of `everyday_relet.py` with `BENCH_NAMES` task names. Its jobs go to `BENCH_QUEUES` queues."""

import os
import random

import probe
from everyday_relet import app, install, job, run

__all__ = ["app", "install", "producer", "run"]


def unused() -> None:
    """Do nothing."""


for n in range(1, int(os.environ["BENCH_NAMES"])):
    app.task(name=f"shop.department_{n % 40}.tasks.do_something_{n}")(unused)

_BY_QUEUE = [job.options(queue=f"queue_{n}") for n in range(int(os.environ["BENCH_QUEUES"]))]
_CHOICES = random.Random(0)

producer = probe.blocking_producer(lambda sent: _CHOICES.choice(_BY_QUEUE).enqueue(sent))
