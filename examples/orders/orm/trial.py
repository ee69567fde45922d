"""Kill workers of the shop in `tasks.py`, and count its rows. The environment names the databases."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from sqlalchemy import select, text

from examples.orders.demo import TIMEOUT_S, Demo, Workers, all_jobs_finished
from examples.orders.orm import tasks
from examples.retry import is_met
from relet import Job


def main(rounds: int, folder: Path) -> None:
    """Print the numbers of kills, freezes, orders, extra rows and missing rows."""
    tasks.Base.metadata.create_all(tasks.engine)
    with tasks.app, Workers(folder / "workers.log", "examples.orders.orm.tasks") as workers:
        demo = Demo(workers, tasks.app, _place_and_await_relay)
        for number in range(1, rounds + 1):
            demo.run_round(number)
            # A running job may still write to the outbox, and a relay may still write to the store.
            _wait_until(lambda: _is_outbox_empty() and all_jobs_finished(tasks.app) and _is_outbox_empty())
    with tasks.sessions() as session:
        rows = Counter((entry.number, entry.kind) for entry in session.scalars(select(tasks.Entry)))
    counts = [rows[number, kind] for number in demo.placed for kind in ("recorded", "sent")]
    print(demo.kills, demo.freezes, len(demo.placed), sum(max(0, count - 1) for count in counts), counts.count(0))


def _place_and_await_relay(count: int, seconds: float) -> dict[str, Job[None]]:
    """Place orders, and wait until they have reached the store, so that the kill finds running jobs."""
    jobs = tasks.place_orders(count, seconds)
    _wait_until(lambda: not all_jobs_finished(tasks.app) or _is_outbox_empty())
    return jobs


def _is_outbox_empty() -> bool:
    with tasks.sessions() as session:
        return not session.scalar(text("select count(*) from jobs_outbox"))


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_met(condition):
        if time.monotonic() > deadline:
            raise TimeoutError(f"The orders did not move within {TIMEOUT_S:g} s. To see why, read workers.log.")
        time.sleep(0.01)


if __name__ == "__main__":
    main(int(sys.argv[1]), Path(sys.argv[2]))
