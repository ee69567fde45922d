"""Benchmarks of durable flows: the cost of a step, the effect of many sleeping flows on plain jobs, and
crash recovery.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

from msgspec import json

from benchmarks import raw
from benchmarks.core import DrainResult, Measurement, drain_jobs, time_recovery
from benchmarks.peers.adapters.probe import STEPS
from benchmarks.tasks import hold_in_flow, sleeper, step, steps
from benchmarks.testbed import Testbed
from relet import App
from relet.app.tasks.task import AnyTask
from relet.job.job import Claim
from relet.job.state import State
from relet.job.steps import StepKind, StepRow, StepState
from relet.store.port.flows import StepRecord
from relet.store.port.values import ClaimRequest, JobUpdates
from relet.work.executors.event_loop import new_loop

KILLS = 3
ROUNDS = 15
"""The maximum number of rounds that compare plain jobs with and without sleeping flows.

Many are needed, because two runs can differ by 10% or more.
"""
SLEEPING_FLOW_TABLES = ("job", "scheduled", "flow", "step", "attempt")
"""The tables in which a sleeping flow has a row."""


def measure_flows(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Run all flow benchmarks.

    Plain jobs run alternately in a store with sleeping flows and in one without. Each store goes first in every other
    round.
    """
    sleepers = 10_000 * scale**2
    empty = testbed.new_store()
    crowded = _store_with_sleeping_flows(testbed, sleepers)
    orders = [(crowded, empty)[:: (-1) ** number] for number in range(min(ROUNDS, 2 * scale))]
    rounds = [{url: drain_jobs(testbed, url, raw.jobs(5_000 * scale)) for url in order} for order in orders]
    plain = DrainResult(*map(statistics.median, zip(*(results[empty] for results in rounds), strict=True)))
    ratios = sorted(results[crowded].rate / results[empty].rate for results in rounds)
    flows = _run_flows(testbed, testbed.new_store(), steps, 600 * scale, State.SUCCEEDED)
    rate = flows.rate * STEPS
    cpu_us = flows.worker_us / STEPS
    engine = testbed.engine
    server = f"server {flows.server_us / STEPS:.1f} µs, for a plain job {plain.server_us:.1f}" if testbed.server else ""
    yield Measurement(engine, "steps, one worker process", rate, "steps/s", rate / plain.rate, "plain jobs")
    yield Measurement(engine, "worker CPU time per step", cpu_us, "µs", cpu_us / plain.worker_us, "a plain job", server)
    bare_us = _baseline_step_us(testbed, 10 + 3 * scale)
    yield Measurement(
        engine, "CPU time per step in a bare loop", bare_us, "µs", bare_us / plain.worker_us, "a plain job"
    )
    ratio = statistics.median(ratios)
    note = f"{len(ratios)} rounds, from {ratios[0]:.2f} to {ratios[-1]:.2f}"
    yield Measurement(
        engine, f"drain beside {sleepers:,} sleeping flows", ratio * plain.rate, "jobs/s", ratio, "none", note
    )
    recovery_times = [time_recovery(testbed, f"flow{number}", hold_in_flow) for number in range(min(scale, KILLS))]
    yield Measurement(
        engine, "step of a killed process runs again", max(recovery_times), "s", note=f"worst of {len(recovery_times)}"
    )


def _baseline_step_us(testbed: Testbed, count: int) -> float:
    """Return the minimum CPU time of a step in microseconds, as a baseline.

    A plain coroutine calls the function and waits until the store has written its result.
    """
    waiting: list[tuple[StepRecord, asyncio.Future[None]]] = []

    async def flow(claim: Claim) -> None:
        for n in range(count):
            value = json.encode(await step.fn(n)).decode()
            row = StepRow(claim.job_id, 1, "step", str(n), n, StepKind.STEP, StepState.DONE, value=value)
            waiting.append((StepRecord(claim.epoch, row), written := loop.create_future()))
            await written
            json.decode(value)

    with testbed.open_store(testbed.new_store()) as store, closing(new_loop()) as loop:
        store.enqueue(raw.jobs(500))
        claims = store.turn(
            session_id := raw.open_session(store), (), JobUpdates(), ClaimRequest(500, raw.LANES, (raw.TASK,))
        ).claims
        began = time.process_time()
        flows = [loop.create_task(flow(claim)) for claim in claims]
        while not flows[-1].done():
            loop.run_until_complete(asyncio.sleep(0))
            store.turn(session_id, (), JobUpdates(records=[record for record, _ in waiting]), None)
            for _, written in waiting:
                written.set_result(None)
            waiting.clear()
        return (time.process_time() - began) / (len(claims) * count) * 1e6


def _run_flows(testbed: Testbed, url: str, task: AnyTask, count: int, state: State) -> DrainResult:
    """Run `count` flows until they reach the given state, and return the rate and the CPU cost."""
    jobs = [task._new_job(job_id, (STEPS,), {}) for job_id in raw.IDS.jobs(count)]
    result = drain_jobs(testbed, url, jobs)
    with testbed.open_store(url) as store:
        last = store.insights.job(jobs[-1].id)
    if last is None or last.state is not state or last.attempt:
        raise RuntimeError(f"the measured flows did not become {state}: {last}")
    return result


def _store_with_sleeping_flows(testbed: Testbed, count: int) -> str:
    """Return the URL of a store with `count` sleeping flows.

    Only one flow really runs until it sleeps. The others are copies of its rows with new ids.
    """
    url = testbed.new_store()
    _run_flows(testbed, url, sleeper, 1, State.SCHEDULED)
    if testbed.server is None:
        with App(url) as app, app.transaction() as db:
            _copy_flow_rows(db, "relet_", "cast(substr({}, 1, 10) || printf('%06x', n.n) as blob)", count)
    else:
        import psycopg

        with psycopg.connect(url, autocommit=True) as db:
            _copy_flow_rows(db, "relet.", "(left({}::text, 19) || lpad(to_hex(n.n), 16, '0'))::uuid", count)
            # Otherwise the server would vacuum and checkpoint while the plain jobs are measured.
            db.execute("vacuum analyze")
            db.execute("checkpoint")
    return url


def _copy_flow_rows(db: Any, prefix: str, new_id: str, count: int) -> None:
    """Copy the rows of the only flow in the store until there are `count` flows.

    `new_id` is an SQL template that derives the id of copy number `n.n` from the original id column.
    """
    numbers = f"with recursive n(n) as (select 1 union all select n + 1 from n where n < {count - 1})"
    for table in (prefix + name for name in SLEEPING_FLOW_TABLES):
        cursor = db.execute(f"select * from {table}")
        names = [column[0] for column in cursor.description]
        if len(cursor.fetchall()) != 1:
            raise RuntimeError(f"expected the sleeping flow to have exactly one row in {table}")
        values = [new_id.format(f"t.{name}") if name in ("id", "job_id") else f"t.{name}" for name in names]
        original = f"(select * from {table} limit 1)"
        db.execute(
            f"{numbers} insert into {table} ({', '.join(names)}) select {', '.join(values)} from {original} t cross join n"
        )
