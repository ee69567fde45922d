"""Test routines on real worker processes that are killed."""

import random
import time
from pathlib import Path

import pytest

from relet import App
from tests.support.units import SECOND
from tests.support.waiting import until
from tests.work.worker_pair import Pair

CODE = """
import os
from relet import App
app = App()

@app.routine(every="1s", catchup=100, overlap="queue", jitter=0)
def tick() -> None:
    with open(os.environ["LEDGER"], "a") as ledger:
        ledger.write("ran\\n")
"""
KILLS, RUN_S = 6, 8


def run_with_kills(pair: Pair, store, rng: random.Random) -> None:
    """Kill and replace one of two workers at random intervals, then wait until the routine has fired often enough."""
    with pair:
        until(pair.ledger.exists)
        for _ in range(KILLS):
            time.sleep(rng.uniform(0.5, 2 * RUN_S / KILLS - 0.5))
            pair.kill(rng.randrange(2))
        until(lambda: len(store.insights.firings("tick", None, 500)) >= RUN_S)


def assert_each_due_time_fired_once(store, ledger: Path) -> None:
    """Assert that every due time has exactly one run, or a recorded reason for having none."""
    firings = store.insights.firings("tick", None, 500)
    dues = [firing.due_at for firing in reversed(firings)]
    assert dues == [dues[0] + n * SECOND for n in range(len(dues))]
    jobs = [firing.job_id for firing in firings if firing.job_id is not None]
    assert len(jobs) == len(set(jobs))
    ended = [firing for firing in firings if firing.outcome == "succeeded"]
    assert len(ledger.read_text().splitlines()) >= len(ended) > 0


@pytest.mark.slow
def test_scheduled_task_is_never_skipped_or_triggered_twice_while_workers_are_killed(
    shared_url: str, tmp_path: Path
) -> None:
    pair = Pair(tmp_path, "ticking", CODE, shared_url)
    store = App(shared_url).open_store()
    try:
        run_with_kills(pair, store, random.Random(11))
        assert_each_due_time_fired_once(store, pair.ledger)
    finally:
        store.close()
