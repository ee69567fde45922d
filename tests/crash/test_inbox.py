"""Real workers turn each committed row of the inbox into one job, while they are killed."""

import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from relet import App
from tests.support import warm
from tests.support.waiting import until

ROWS = 4000
WORKER = """
import os, signal, sys
from dataclasses import dataclass
from pathlib import Path
from relet import App

app = App(sys.argv[1])

@dataclass
class Order:
    n: int

    def __post_init__(self):
        # Kill the worker once at each of three rows, inside the transaction that processes the inbox.
        if self.n % 1200 == 0 and not Path(f"killed-{self.n}").exists():
            Path(f"killed-{self.n}").touch()
            os.kill(os.getpid(), signal.SIGKILL)

@app.task(name="ship", queue="unserved")
def ship(order: Order) -> None: ...

app.worker(queues=["default"]).run()
"""


@pytest.mark.slow
def test_jobs_inserted_by_sql_are_enqueued_exactly_once_despite_worker_crashes(shared_url: str, tmp_path: Path):
    with App(shared_url) as app:
        app.open_store().close()
    is_sqlite = shared_url.startswith("sqlite")
    prefix = "relet_" if is_sqlite else "relet."
    db: Any = (
        sqlite3.connect(shared_url.removeprefix("sqlite:///"), timeout=30) if is_sqlite else psycopg.connect(shared_url)
    )
    insert = f"""with recursive k(n) as (select 1 union all select n + 1 from k where n < {ROWS})
                 insert into {prefix}inbox (task, args) select 'ship', '{{"order": {{"n": ' || n || '}}}}' from k"""
    (tmp_path / "worker.py").write_text(WORKER)
    workers = [warm.Popen([sys.executable, "worker.py", shared_url], cwd=tmp_path) for _ in range(5)]
    with closing(db):
        try:
            for end in (db.rollback, db.commit):
                db.execute("begin" if is_sqlite else "select 1")
                db.execute(insert)
                end()
            until(lambda: not db.execute(f"select count(*) from {prefix}inbox").fetchall()[0][0])
            # A dying process releases its locks before its exit can be seen.
            until(lambda: sum(worker.poll() is not None for worker in workers) >= 3)
            assert sum(worker.poll() is not None for worker in workers) == 3
        finally:
            for worker in workers:
                worker.kill()
                worker.wait()
        jobs = db.execute(
            f"select j.args from {prefix}job j left join {prefix}ready r on r.job_id = j.id order by r.seq"
        )
        assert [args for (args,) in jobs] == [f'{{"order":{{"n":{n}}}}}' for n in range(1, ROWS + 1)]
