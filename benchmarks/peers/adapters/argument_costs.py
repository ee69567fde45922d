"""Print the processor µs to enqueue and run a job with an integer and with an order, in one process on SQLite."""

import json
import tempfile
import time
from typing import Any

from order_model import ORDER, Order

from relet import App

JOBS = 400
REPEATS = 5


def with_integer(order_id: int) -> None:
    """Do nothing."""


def with_order(order: Order) -> None:
    """Do nothing."""


def _job_us(app: App, task: Any, argument: object) -> float:
    began = time.process_time()
    jobs = [task.enqueue(argument) for _ in range(JOBS)]
    with app.worker():
        jobs[-1].result("120s")
    return (time.process_time() - began) / JOBS * 1e6


def main() -> None:
    """Measure both tasks by turns, and print the lowest cost of each as JSON."""
    with tempfile.TemporaryDirectory() as folder, App(f"sqlite:///{folder}/jobs.db") as app:
        integer = app.task(with_integer)
        order = app.task(with_order)
        costs = [{"integer": _job_us(app, integer, 1), "order": _job_us(app, order, ORDER)} for _ in range(REPEATS)]
    print(json.dumps({name: min(cost[name] for cost in costs) for name in costs[0]}))


if __name__ == "__main__":
    main()
