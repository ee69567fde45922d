"""The phases of one soak run: run producers and workers under faults, let all jobs finish, and check the history."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast
from uuid import UUID

from relet.store.schema import bring_up_to_date
from tests.crash.harness import RawDatabase
from tests.soak import ledger
from tests.soak.checker import Ack, End, History, Run, Verdict, check_history
from tests.soak.faults import Faults
from tests.soak.supervised import SupervisedPool, SupervisorFaults
from tests.soak.workers import ROOT, WorkerPool, environment, running
from tests.store.invariants import check_invariants
from tests.support import warm
from tests.support.postgres import PostgresServer

STALL_TIMEOUT_S = 90.0
"""After the faults stop, the longest time that may pass without any job finishing."""


@dataclass(frozen=True)
class Soak:
    """The parameters of a soak run."""

    engine: str
    seconds: float
    workers: int
    seed: int
    place: Path
    rate: float = 25.0
    """Calls per second of each of the two producers."""
    kills: int = 0
    """If set, run the workers under `relet up` until it has been killed this many times. `seconds` is then ignored."""
    outage_grace: str = "0"


Log = Callable[[str], None]


def perform(soak: Soak, log: Log) -> Verdict:
    """Run the soak test and check its history. All started processes have exited when this returns."""
    with ExitStack() as stack:
        soak.place.mkdir(parents=True, exist_ok=True)
        server = stack.enter_context(PostgresServer.launch()) if soak.engine == "postgres" else None
        url = server.url(server.create_database()) if server else f"sqlite:///{soak.place}/soak.db"
        bring_up_to_date(url)
        database = RawDatabase(url)
        database.rows("create table soak_effect (job text, epoch integer)")
        crew, faults = _pool_and_faults(soak, url, server)
        complaints: list[str] = []
        try:
            with _producers(soak, url, complaints):
                _inject_faults(soak, crew, faults, log)
            _wait_for_jobs(database, crew, complaints, log)
        finally:
            faults.finish()
            crew.shut_down()
        complaints += crew.errors + _leftovers(database, soak.place)
        return check_history(_history(soak, database, crew, faults, complaints))


def _pool_and_faults(soak: Soak, url: str, server: PostgresServer | None) -> tuple[WorkerPool, Faults]:
    rng = random.Random(soak.seed)
    if soak.kills:
        reign = SupervisedPool(url, soak.place, soak.workers)
        return reign, SupervisorFaults(reign, rng)
    crew = WorkerPool(url, soak.place, soak.workers, soak.outage_grace)
    return crew, Faults(crew, rng, server)


@contextmanager
def _producers(soak: Soak, url: str, complaints: list[str]) -> Generator[None]:
    """Run two producer processes during the block, then wait for them to complete their pending actions."""
    processes = [
        warm.Popen(
            [sys.executable, "-m", "tests.soak.produce", f"producer-{n}", str(soak.seed + n), str(soak.rate)],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            env=environment(url, soak.place),
        )
        for n in range(2)
    ]
    try:
        yield
    finally:
        for process in processes:
            assert process.stdin is not None
            process.stdin.close()
        for process in processes:
            try:
                if process.wait(90) != 0:
                    complaints.append(f"a producer ended with status {process.returncode}")
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
                complaints.append("a producer did not end")


def _inject_faults(soak: Soak, crew: WorkerPool, faults: Faults, log: Log) -> None:
    began, logged_at, rng = time.monotonic(), 0.0, random.Random(soak.seed)
    next_fault = began + 2.0
    while (faults.counts["kills"] < soak.kills) if soak.kills else (time.monotonic() - began < soak.seconds):
        now = time.monotonic()
        crew.fill()
        if now >= next_fault:
            faults.step()
            next_fault = time.monotonic() + rng.uniform(0.3, 4.0 if soak.kills else 2.0)
        if now - logged_at > 5:
            logged_at = now
            counts = ", ".join(f"{count} {word}" for word, count in sorted(faults.counts.items())) or "no faults yet"
            log(f"{now - began:6.1f}s  {counts}; {crew.started} workers started")
        time.sleep(0.05)
    faults.finish()


def _wait_for_jobs(database: RawDatabase, crew: WorkerPool, complaints: list[str], log: Log) -> None:
    least, limit = _alive(database), time.monotonic() + STALL_TIMEOUT_S
    while (left := _alive(database)) and time.monotonic() < limit:
        if left < least:
            least, limit = left, time.monotonic() + STALL_TIMEOUT_S
        crew.fill()
        time.sleep(0.2)
    if left:
        complaints.append(f"{left} jobs have not ended, and none did for {STALL_TIMEOUT_S:.0f} s (I1)")
    log("all jobs have ended" if not left else f"{left} jobs have not ended")


def _alive(database: RawDatabase) -> int:
    counts = (f"(select count(*) from relet.{place})" for place in ("scheduled", "ready", "running"))
    return int(database.rows(f"select {' + '.join(counts)}")[0][0])  # one query, because jobs move between the tables


def _leftovers(database: RawDatabase, place: Path) -> list[str]:
    """Report broken invariants, open sessions and leftover processes after all workers have exited."""
    found: list[str] = []
    try:
        check_invariants(database)  # type: ignore[arg-type]  the check only reads rows
    except AssertionError as error:
        found.append(str(error))
    live = database.rows("select worker from relet.session where ended_at is null")
    found += [f"worker {name} has a session, and is gone" for (name,) in live]
    return found + [f"left behind is {process}" for process in running(ledger.DIRECTORY_VARIABLE, str(place))]


def _history(soak: Soak, database: RawDatabase, crew: WorkerPool, faults: Faults, complaints: list[str]) -> History:
    place = soak.place
    producer_log = list(ledger.read(place, "producers"))
    events = crew.events()
    complaints += [f"{events['worker.defect']} defects were reported by workers"] * bool(events["worker.defect"])
    return History(
        acks=[Ack(*ack) for line in producer_log if line["word"] == "acknowledged" for ack in line["jobs"]],
        asked=sum(line["count"] for line in producer_log if line["word"] == "asks"),
        runs=[
            Run(line["word"], line["job"], line["epoch"], line["at"], line["pid"], line["key"])
            for line in ledger.read(place, "runs")
        ],
        ends=_ends(database),
        attempts=_attempts(database),
        effects=[(str(job), int(epoch)) for job, epoch in database.rows("select job, epoch from soak_effect")],
        cured=frozenset(line["job"] for line in producer_log if line["word"] == "cured"),
        cancelled=frozenset(line["job"] for line in producer_log if line["word"] == "cancelled"),
        faults=faults.done,
        counts={
            **{word: faults.counts[word] for word in ("kills", "stops", "terms", "store_restarts", "store_holds")},
            **({word: faults.counts[word] for word in ("worker_kills", "orphaned_processes")} if soak.kills else {}),
            **{f"workers_{how}": count for how, count in sorted(crew.deaths.items())},
            "workers_started": crew.started,
            "calls_refused": sum(line["word"] == "refused" for line in producer_log),
            "late_writes_refused": events["job.fenced"],
            "sessions_lost": events["session.lost"],
            "dead_cured": sum(line["word"] == "cured" for line in producer_log),
        },
        complaints=complaints,
    )


_ENDS = """
select j.id, j.task, 'succeeded', f.epoch, f.attempt, 0, j.created_at, f.finished_at, j.options, '' from relet.job j
    join relet.finished f on f.job_id = j.id where f.outcome = 'succeeded'
union all
select j.id, j.task, f.outcome, f.epoch, f.attempt, 0, j.created_at, f.finished_at, j.options, '' from relet.job j
    join relet.finished f on f.job_id = j.id where f.outcome <> 'succeeded'
union all
select j.id, j.task, 'dead', d.epoch, d.attempt, d.crashes, j.created_at, d.failed_at, j.options, d.reason from relet.job j
    join relet.dead d on d.job_id = j.id
"""


def _ends(database: RawDatabase) -> dict[str, End]:
    ends: dict[str, End] = {}
    for job_id, task, state, epoch, attempt, crashes, created, ended, options, reason in database.rows(_ENDS):
        job, given = str(UUID(bytes=job_id)), cast("dict[str, str]", json.loads(options or "{}"))
        name = task.rpartition(".")[2]
        key, is_rerun = given.get("unique", ""), "rerun" in given
        ends[job] = End(job, name, state, epoch, attempt, crashes, created, ended, key, reason, is_rerun)
    for place in ("scheduled", "ready", "running"):
        columns = "j.id, j.task, p.epoch, p.attempt, p.crashes, j.created_at"
        sql = f"select {columns} from relet.job j join relet.{place} p on p.job_id = j.id"
        for job_id, task, epoch, attempt, crashes, created in database.rows(sql):
            job = str(UUID(bytes=job_id))
            ends[job] = End(job, task.rpartition(".")[2], place, epoch, attempt, crashes, created, None)
    return ends


def _attempts(database: RawDatabase) -> dict[str, list[tuple[int, str]]]:
    found: dict[str, list[tuple[int, Any]]] = {}
    for job_id, epoch, outcome in database.rows(
        "select job_id, epoch, outcome from relet.attempt order by job_id, epoch"
    ):
        found.setdefault(str(UUID(bytes=job_id)), []).append((epoch, outcome))
    return found
