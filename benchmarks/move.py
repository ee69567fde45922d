"""Measure the pause, the duration and the peak memory of `relet move`, from SQLite to PostgreSQL and back.

python -m benchmarks.move postgresql://localhost/empty_database --jobs 2000000 --unfinished 20000
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import apsw

from relet.store.open import open_store

_FILL = """
with recursive numbers(n) as (select 1 union all select n + 1 from numbers where n < :jobs),
    times as (select n, (unixepoch() - 432000) * 1000 + n * 432000000 / :jobs as ms from numbers)
insert into relet_job (id, task, queue, priority, args, created_at)
select unhex(format('%012x70008%015x', ms, n)), 'mail', 'default', 0, json_object('text', format('%090d', n)), ms * 1000
from times;

insert into relet_ready (queue, rank, seq, job_id, task, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
select queue, 0, row_number() over (order by id), id, task, 0, 0, 0, 0, 0, 0, created_at
from (select * from relet_job order by id desc limit :unfinished);

insert into relet_finished (job_id, outcome, epoch, attempt, started_at, finished_at, result)
select id, 'succeeded', 1, 0, created_at, created_at + 1000, '"sent"' from relet_job order by id limit :jobs - :unfinished;
"""
"""Fills a store with jobs of the last five days, whose arguments have about 100 bytes."""


def measure(label: str, source: str, target: str) -> None:
    command = [sys.executable, "-m", "relet", "move", source, target, "--yes"]
    began = opened = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        for line in process.stderr or ():
            sys.stderr.write(line)
            if "the new store is open" in line:
                opened = time.monotonic()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit("The move failed.")
    print(
        f"{label}: open after {opened - began:.0f} s, finished after {time.monotonic() - began:.0f} s, "
        f"{usage.ru_utime + usage.ru_stime:.0f} s of processor time, peak memory {usage.ru_maxrss / 1024:.0f} MiB, "
        f"load {os.getloadavg()[0]:.0f}",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("postgres_url")
    parser.add_argument("--jobs", type=int, default=2_000_000)
    parser.add_argument("--unfinished", type=int, default=20_000)
    args = parser.parse_args()
    with TemporaryDirectory() as folder:
        file = Path(folder, "first.db")
        open_store(f"sqlite:///{file}").close()
        with closing(apsw.Connection(str(file))) as db:
            db.execute(_FILL, vars(args))
        measure("SQLite to PostgreSQL", f"sqlite:///{file}", args.postgres_url)
        measure("PostgreSQL to SQLite", args.postgres_url, f"sqlite:///{folder}/second.db")


if __name__ == "__main__":
    main()
