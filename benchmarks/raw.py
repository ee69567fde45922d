"""The "raw engine" baseline: the stores' own SQL statements, run on plain rows without building Relet's objects."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from itertools import repeat
from operator import itemgetter
from typing import NamedTuple

import msgspec

from benchmarks.tasks import noop
from relet.clock import Ids
from relet.job.job import Claim, NewJob, Options
from relet.job.outcome import Ended
from relet.job.settlement import Settle
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, Lane, SessionInfo
from relet.store.postgres import enqueue as pg
from relet.store.postgres.arrays import ids as joined_ids
from relet.store.postgres.arrays import integers, once_or_each
from relet.store.postgres.store import PostgresStore
from relet.store.postgres.turn import compose_turn
from relet.store.sqlite import enqueue as lite
from relet.store.sqlite.store import SqliteStore
from relet.store.sqlite.turn import claim_filters, claim_from_lane, move_to_succeeded
from relet.work.executors.event_loop import new_loop

IDS = Ids()
LANES = (Lane("default", -1),)
TASK = "benchmarks.tasks.noop"


def jobs_in_separate_queues(count: int) -> list[NewJob]:
    """Build `count` jobs, each in its own queue."""
    return [NewJob(job_id, TASK, f"q{n}", args='{"n":1}') for n, job_id in enumerate(IDS.jobs(count))]


def jobs(count: int, task: str = TASK, needs: tuple[str, ...] = ()) -> list[NewJob]:
    """Build `count` jobs like the ones that a producer enqueues."""
    return [NewJob(job_id, task, args='{"n":1}', needs=needs) for job_id in IDS.jobs(count)]


def jobs_with_unique_keys(count: int) -> list[NewJob]:
    """Build `count` jobs, each with its own unique key."""
    return [NewJob(job_id, TASK, args='{"n":1}', options=Options(unique=job_id.hex())) for job_id in IDS.jobs(count)]


def open_session(store: Store) -> bytes:
    """Open a worker session whose lease outlasts a measurement, and return its id."""
    session_id = IDS.session()
    store.open_session(SessionInfo(session_id, "raw", "bench", 1, ("default",), (TASK,)), 600_000_000)
    return session_id


class RawDrainResult(NamedTuple):
    """The result of claiming and settling a backlog with the raw SQL statements."""

    rate: float
    """The number of jobs per second."""
    cpu_us: float
    """The CPU time of this process per job, in microseconds."""


ClaimedJobs = list[tuple[bytes, int, str]]
"""The job id, claim number and encoded arguments of each claimed job."""


def drain(
    store: Store, size: int, max_seconds: float, run: Callable[[ClaimedJobs], None] | None = None
) -> RawDrainResult:
    """Claim and settle jobs as fast as the database allows, until none are left or `max_seconds` have passed.

    `run` is called with the claimed jobs between two transactions.
    """
    session_id = open_session(store)
    request = ClaimRequest(size, LANES, (TASK,))
    turn = _turn_function(store, session_id, request)
    held: ClaimedJobs = []
    done = 0
    used = time.process_time()
    began = time.perf_counter()
    while True:
        done += len(held)
        held = turn(held)
        if run is not None:
            run(held)
        took = time.perf_counter() - began
        if not held or took > max_seconds:
            return RawDrainResult(done / took, (time.process_time() - used) / done * 1e6)


def bare_loop(store: Store, size: int, max_seconds: float) -> RawDrainResult:
    """Run a backlog with the minimum that any worker must do.

    That is the raw statements, plus decoding the arguments and creating an asyncio task for each job.
    """
    loop = new_loop()
    decode = msgspec.json.decode

    def run(held: ClaimedJobs) -> None:
        for _, _, args in held:
            loop.create_task(noop.fn(**decode(args)))
        loop.call_soon(loop.stop)
        loop.run_forever()

    with closing(loop):
        return drain(store, size, max_seconds, run)


def _turn_function(store: Store, session_id: bytes, request: ClaimRequest) -> Callable[[ClaimedJobs], ClaimedJobs]:
    """Return a function that settles the given jobs and claims the next batch in one transaction."""
    if isinstance(store, PostgresStore):
        return partial(_turn_postgres, store, session_id, request)
    assert isinstance(store, SqliteStore)
    return partial(_turn_sqlite, store, session_id, request)


def _turn_postgres(store: PostgresStore, session_id: bytes, request: ClaimRequest, held: ClaimedJobs) -> ClaimedJobs:
    statement, params = compose_turn(
        "relet", session_id, [Settle(session_id, 1, Ended.SUCCESS, State.SUCCEEDED, result="null")], request
    )
    held.sort()
    params["settle_ids"] = joined_ids([job_id for job_id, _, _ in held])
    params["epoch"], params["epoch_integers"] = once_or_each([epoch for _, epoch, _ in held], integers)
    with store.db.single_write() as tx:
        kinds = [row[8:] for row in tx.execute(statement, statement.values(params)).rows if row[8] is not None]
    return [claim for kind in kinds for claim in zip(kind[-4] or kind[10], repeat(kind[0]), kind[13] or kind[-3])]


def _turn_sqlite(store: SqliteStore, session_id: bytes, request: ClaimRequest, held: ClaimedJobs) -> ClaimedJobs:
    with store.db.write() as tx:
        now = tx.clocks["now_us"]
        tx.all("session_lock_shared", session_id=session_id)
        if held:
            move_to_succeeded(tx, session_id, [(job_id, epoch, "null") for job_id, epoch, _ in held])
        rows = claim_from_lane(tx, session_id, request.lanes[0], request.limit, claim_filters(request, now), now)
        if rows:
            tx.all("control_any")
        return list(map(itemgetter(0, 1, 9), rows))


def successes(claims: Sequence[Claim]) -> list[Settle]:
    """Build a successful settle for each claim."""
    return [Settle(c.job_id, c.epoch, Ended.SUCCESS, State.SUCCEEDED, result="null") for c in claims]


def bulk_insert_rate(store: Store, new_jobs: list[NewJob]) -> float:
    """Return how many ready jobs per second the raw insert statements write, using precomputed values."""
    if isinstance(store, PostgresStore):
        statement, values = pg.compose_insert("relet", new_jobs, repeatable=False)
        chunks = list(values)
        began = time.perf_counter()
        with store.db.write() as tx:
            pg.run_insert(tx, statement, iter(chunks), len(new_jobs))
        return len(new_jobs) / (time.perf_counter() - began)
    assert isinstance(store, SqliteStore)
    rows, ready = lite.build_rows(new_jobs, 1, store.now())
    began = time.perf_counter()
    with store.db.write() as tx:
        lite.reserve_positions(tx, len(new_jobs))
        lite.write_rows(tx, rows, ready)
    return len(new_jobs) / (time.perf_counter() - began)


def start_latencies(producer_store: Store, worker_store: Store, count: int) -> list[float]:
    """Return the sorted seconds from the start of an enqueue until another connection has claimed the job.

    This is the lower bound of the start latency: two commits, with no notification delay between them.
    """
    session_id = open_session(worker_store)
    took = list[float]()
    turn = _turn_function(worker_store, session_id, ClaimRequest(1, LANES, (TASK,)))
    held: ClaimedJobs = []
    for _ in range(count):
        turn(held)
        (job,) = jobs(1)
        began = time.perf_counter()
        producer_store.enqueue([job])
        held = turn([])
        took.append(time.perf_counter() - began)
    return sorted(took)


def enqueue_rate(store: Store, batches: Sequence[list[NewJob]]) -> float:
    """Return how many prebuilt jobs per second the store's `enqueue_rate` method writes."""
    began = time.perf_counter()
    for batch in batches:
        store.enqueue(batch)
    return sum(map(len, batches)) / (time.perf_counter() - began)
