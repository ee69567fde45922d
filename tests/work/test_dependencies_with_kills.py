"""Test job dependencies and a batch on real worker processes that are killed.

Each job must have its effect exactly once, and no job may be left waiting.
"""

import random
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import psycopg
import pytest

from relet import App
from tests.crash.harness import RawDatabase
from tests.store.invariants import check_invariants
from tests.support.waiting import until
from tests.work.worker_pair import Pair

CODE = """
import os, time
from pathlib import Path
from relet import App, Context
app = App()

@app.task(executor="thread")
def step(ctx: Context, name: str) -> str:
    if name == "part 10" and not Path("held").exists():
        Path("held").write_text(str(os.getpid()))
        time.sleep(600)
    time.sleep(0.1)
    with ctx.transaction() as connection:
        connection.execute(f"insert into ledger values ('{name}')")
    return name
"""
ENQUEUE = """
from bonds import app, step
first = step.call("first")
parts = [step.call(f"part {n}").after(first) for n in range(50)]
total = step.call("total").after(*parts)
batch = app.batch("all", on_complete=step.call("complete"), on_success=step.call("success"), on_failure=step.call("failure"))
batch.add_many([first, *parts, total])
batch.enqueue()
"""
NAMES = ["first", *(f"part {n}" for n in range(50)), "total", "complete", "success"]
KILLS = 6


def work(pair: Pair, rng: random.Random, db: RawDatabase) -> None:
    """Run two workers until the last job has finished, killing and replacing one of them several times.

    The first kill hits a job that waits for it. The others come at random intervals.
    """
    held = pair.ledger.with_name("held")
    with pair:
        pair.kill(pair.index_of(int(until(lambda: held.exists() and held.read_text()))))
        for _ in range(KILLS - 1):
            time.sleep(rng.uniform(0.05, 0.5))
            pair.kill(rng.randrange(2))
        until(lambda: len(rows(db, "ledger")) >= len(NAMES) and not rows(db, "relet.running"))


def rows(db: RawDatabase, table: str) -> list[tuple[Any, ...]]:
    return db.rows(f"select * from {table}")


def ledger(url: str, sql: str) -> None:
    if url.startswith("sqlite"):
        with closing(apsw.Connection(url.removeprefix("sqlite:///"))) as connection:
            connection.execute(sql)
    else:
        with psycopg.connect(url) as connection:
            connection.execute(sql.encode())


def counted(names: Sequence[tuple[str]]) -> list[str]:
    return sorted(name for (name,) in names)


@pytest.mark.slow
def test_dependent_jobs_and_batch_jobs_take_effect_exactly_once_while_workers_are_killed(
    shared_url: str, tmp_path: Path
) -> None:
    store = App(shared_url).open_store()
    try:
        ledger(shared_url, "create table ledger (name text)")
        pair, db = Pair(tmp_path, "bonds", CODE, shared_url, "--slots", "4"), RawDatabase(shared_url)
        (tmp_path / "produce.py").write_text(ENQUEUE)
        assert pair.run("produce.py").wait(20) == 0
        work(pair, random.Random(7), db)

        assert counted(rows(db, "ledger")) == sorted(NAMES)
        (batch,) = store.insights.batches()
        assert (batch.total, batch.open, batch.succeeded) == (52, 0, 52)
        assert rows(db, "relet.waiting") == rows(db, "relet.ready") == []
        with App(shared_url) as app:
            assert app.dead.list() == []
        assert db.rows("select 1 from relet.attempt where outcome = 'lost'"), "no worker was killed during a job"
        assert db.rows("select count(*) from relet.finished where outcome = 'cancelled'") == [(1,)], "on_failure"
        check_invariants(db)  # type: ignore[arg-type]  it asks for rows only
    finally:
        store.close()
