"""Measure the bytes that a job leaves in the store, and the WAL that it writes: `python -m benchmarks.storage`."""

from __future__ import annotations

import argparse
import os
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from typing import NamedTuple

import psycopg

from benchmarks.testbed import Testbed, open_testbed
from tests.support.pages import PRODUCTION, add_tables_flag, between_marks, save_tables

JOBS = 1_000
WARM_UP_JOBS = 100
"""These jobs give each table and index its first pages, which would otherwise count."""
JOB_DAYS = 8
"""How long a job stays with the default `keep_finished`. PostgreSQL may need the eighth day."""
RESULT_DAYS = 1
"""Celery's default `result_expires`."""
_MODULE = "benchmarks.storage_jobs"
_CELERY_WORKER = ("celery", "-A", f"{_MODULE}:celery", "worker", "-c", "1")
_POSTGRES_USAGE = """
    select sum(pg_total_relation_size(relid))::float8, (pg_current_wal_insert_lsn() - '0/0')::float8
    from pg_stat_user_tables where relname not in ('ready', 'running', 'adapter_value')"""
"""The tables `ready` and `running` are left out, because autovacuum frees their rows for the next jobs."""
_SQLITE_USAGE = "select total(pgsize), 0 from dbstat where name not like '%relet_adapter_value%'"


class Kind(NamedTuple):
    """A kind of job, and the Python module and arguments that start its worker."""

    name: str
    label: str
    worker: tuple[str, ...]
    backend: str = ""


KINDS = (
    Kind("native", "Native job", ("relet", "worker", "-A", f"{_MODULE}:app")),
    Kind("celery", "Celery task", _CELERY_WORKER),
    Kind("celery", "Celery task with results and events", (*_CELERY_WORKER, "-E"), "relet"),
)


class Usage(NamedTuple):
    """Bytes in the tables that retention empties, in the table of Celery's results, and in PostgreSQL's WAL."""

    jobs: float
    results: float
    wal: float


def _jobs_and_wal(url: str) -> tuple[float, float]:
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as file:
            return file.execute(_SQLITE_USAGE).fetchone()
    with psycopg.connect(url) as server:
        return server.execute(_POSTGRES_USAGE).fetchall()[0]


def _results(url: str) -> float:
    """Return the bytes of Celery's results. Events share their table, but expire soon, so they are deleted first."""
    expiring = f"expires_at < {int((time.time() + 3600) * 1e6)}"
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as file:
            file.executescript(f"delete from relet_adapter_value where {expiring}; vacuum")
            return file.execute("select total(pgsize) from dbstat where name like '%relet_adapter_value%'").fetchone()[
                0
            ]
    with psycopg.connect(url, autocommit=True) as server:
        server.execute(f"delete from relet.adapter_value where {expiring}")
        server.execute("vacuum full relet.adapter_value")
        return server.execute("select pg_total_relation_size('relet.adapter_value')").fetchall()[0][0]


def measure(testbed: Testbed, kind: Kind, count: int) -> Usage:
    """Return the mean usage of one job that succeeds at its first attempt."""
    url = testbed.new_store()
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("RELET_", "CELERY_"))}
    environment |= {"RELET_URL": url, "RELET_LOCK_DIR": str(testbed.home / "locks"), "BENCH_BACKEND": kind.backend}
    environment["CELERY_LOADER"] = "relet.contrib.celery:Loader"
    with (testbed.home / f"worker{len(testbed.workers)}.log").open("wb") as log:
        worker = subprocess.Popen([sys.executable, "-m", *kind.worker], env=environment, stdout=log, stderr=log)
    testbed.workers.append(worker)
    readings: list[tuple[float, float]] = []
    try:
        for jobs in (WARM_UP_JOBS, count):
            subprocess.run([sys.executable, "-m", _MODULE, kind.name, str(jobs)], env=environment, check=True)
            readings.append(_jobs_and_wal(url))
    finally:
        testbed.stop_process(worker)
    stored, wal = ((after - before) / count for before, after in zip(*readings, strict=True))
    return Usage(stored, _results(url) / (WARM_UP_JOBS + count) if kind.backend else 0, wal)


def table(sqlite: list[Usage], postgres: list[Usage]) -> str:
    """Return the manual's table. A thousand bytes for each of a million jobs are a gigabyte."""
    lines = [
        "| | Stored in SQLite | Stored in PostgreSQL | WAL | Disk at 1 million a day | At 10 million |",
        "|---|---|---|---|---|---|",
    ]
    for kind, file, server in zip(KINDS, sqlite, postgres, strict=True):
        stored = [f"{(usage.jobs + usage.results) / 1000:.1f} kB" for usage in (file, server)]
        gigabytes = (JOB_DAYS * server.jobs + RESULT_DAYS * server.results) / 1000
        cells = [kind.label, *stored, f"{server.wal / 1000:.1f} kB", f"{gigabytes:.0f} GB", f"{10 * gigabytes:.0f} GB"]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def main() -> int:
    """Measure each kind of job on both engines, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.storage", description=__doc__)
    parser.add_argument("--jobs", type=int, default=JOBS, help=f"jobs of each kind (default: {JOBS})")
    parser.add_argument("--write", action="store_true", help="put the table into the production guide")
    add_tables_flag(parser)
    args = parser.parse_args()
    # Exiting through SystemExit also stops the worker and the database server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    usages: list[list[Usage]] = []
    for engine in ("sqlite", "postgres"):
        with open_testbed(engine) as testbed:
            usages.append([measure(testbed, kind, args.jobs) for kind in KINDS])
        print(engine, *usages[-1], sep="\n", file=sys.stderr, flush=True)
    text = table(*usages)
    print(text)
    save_tables(args.tables, {"storage": text})
    if args.write:
        between_marks(PRODUCTION, text, "storage")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
