"""Kill the supervisor repeatedly at random moments. `make soak ARGS="--kills 200"` is the long version."""

from __future__ import annotations

import time
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from relet import App
from relet.supervise.strays import MARK
from tests.crash.harness import RawDatabase
from tests.soak.workers import running
from tests.support.up import Up
from tests.support.waiting import until

TASKS = """\
import time
from relet import App, Context
app = App("sqlite:///jobs.db")

@app.task
def pay(ctx: Context, number: int) -> None:
    time.sleep(0.2)
    with ctx.transaction() as conn:
        conn.execute(f"insert into paid (number) values ({number})")
"""
PROGRAMS = {"mail": {"slots": 2}}


@pytest.mark.slow
def test_killing_the_supervisor_causes_no_lost_jobs_duplicate_writes_or_leftover_processes(tmp_path: Path) -> None:
    rng, killed = Random(7), list[int]()
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        jobs = [app.enqueue_by_name("tasks.pay", {"number": number}) for number in range(40)]
        database = RawDatabase(app.settings.url)
        database.rows("create table paid (number integer)")
        for _ in range(4):
            with Up(tmp_path, PROGRAMS, tasks=TASKS) as up:
                if rng.random() < 0.5:
                    up.until("mail", "online")
                time.sleep(rng.uniform(0, 1))
                up.popen.kill()
                killed.append(up.popen.pid)
        with Up(tmp_path, PROGRAMS, tasks=TASKS) as successor:
            until(lambda: all(job.state in ("succeeded", "dead") for job in jobs), 60, 0.2)
            assert successor.end() == 0
    assert Counter(number for (number,) in database.rows("select number from paid")) == Counter(range(40))
    until(lambda: not running(MARK, *(f"{pid}-" for pid in killed)))
