"""The everyday benchmark's table of real work: pydantic arguments, child processes of a large application, and chunks."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import chain

import psutil

from benchmarks.peers.deployment import BenchmarkFailed, Deployment, kill
from benchmarks.peers.environment import ADAPTERS
from benchmarks.peers.everyday_rig import RATE, TIMEOUT_SECONDS, Rig, await_runs, log
from benchmarks.peers.systems import System
from tests.support.postgres import PostgresServer

IDLE_SECONDS = 120
CHILDREN = 8

RELET, CELERY, DRAMATIQ = SIDES = ("Relet, PostgreSQL", "Celery, Redis", "Dramatiq, Redis")
MEASURED, BASELINE = "measured", "baseline"

ORDER_CPU = f"processor µs a job with an order of 20 lines, at {RATE} jobs/s"
IDLE_START = "start of a process task after two idle minutes, ms"
POOL_MEMORY = "proportional memory of eight children and the process that forks them, MB"
WORKER_MEMORY = "proportional memory of that whole worker, MB"
FROZEN_MEMORY = "the whole worker again, if Celery's application calls `gc.freeze()`, MB"
ORDER_TO_INTEGER = "processor µs a job with the order, against one with an integer (SQLite)"
CHUNKS_TO_SINGLE = "jobs/s in chunks of 100, against single jobs, if a call waits 100 ms (PostgreSQL)"

Reading = tuple[str, str, float]
"""A row, a column and one measured value."""
Figures = dict[str, dict[str, list[float]]]
"""All measured values, by row and column."""


def _system(title: str, adapter: str, options: str = "") -> System:
    command = {RELET: "relet worker -A {}", CELERY: "celery -A {} worker", DRAMATIQ: "dramatiq {}"}[title]
    consumer = (*command.format(adapter).split(), *options.split())
    if title == RELET:
        return System("relet-postgresql", title, "relet", "postgresql", adapter, "", "", consumer=consumer)
    return System(adapter, title, "python", "redis", adapter, "", "", consumer=consumer)


WITH_ORDERS = (_system(RELET, "order_relet"), _system(CELERY, "order_celery"))
WITH_PROCESSES = (
    _system(RELET, "process_relet", "--queues default"),
    _system(CELERY, "process_celery"),
    _system(DRAMATIQ, "process_dramatiq", "--queues default"),
)
WITH_EIGHT_CHILDREN = (
    _system(RELET, "process_relet", f"--queues default --slots {CHILDREN} --fork-children"),
    _system(CELERY, "process_celery", f"--concurrency {CHILDREN}"),
    _system(DRAMATIQ, "process_dramatiq", f"--queues default --processes {CHILDREN} --threads 1"),
)
FROZEN_CELERY = _system(CELERY, "process_celery_frozen", f"--concurrency {CHILDREN}")


def measure(rig: Rig) -> Figures:
    """Measure all rows. The others are measured while the workers of the idle row wait."""
    figures: Figures = defaultdict(lambda: defaultdict(list))
    with _idle_workers(rig) as idle:
        starts = _starts_after_idle(idle, time.monotonic() + IDLE_SECONDS)
        for row, column, value in chain(
            _argument_costs(rig), _order_costs(rig), _memory(rig), _chunk_rates(rig), starts
        ):
            figures[row][column].append(value)
    return figures


@contextmanager
def _running(deployment: Deployment) -> Iterator[psutil.Process]:
    worker = deployment.worker()
    try:
        yield psutil.Process(worker.pid)
    finally:
        kill(worker)


@contextmanager
def _idle_workers(rig: Rig) -> Iterator[list[Deployment]]:
    """Provide a worker of each system for each round, which has run one process task."""
    log("starting the workers that will be idle")
    with ExitStack() as stack:
        # They get a server of their own, because other rows count the server's processor time.
        rig = replace(rig, server=stack.enter_context(PostgresServer.launch()))
        deployments = [stack.enter_context(rig.deploy(system))[0] for system in WITH_PROCESSES * rig.rounds]
        for deployment in deployments:
            stack.enter_context(_running(deployment))
            deployment.client("bulk", "1")
        for deployment in deployments:
            await_runs(deployment, 1)
        yield deployments


def _starts_after_idle(deployments: list[Deployment], idle_until: float) -> Iterator[Reading]:
    log(IDLE_START)
    time.sleep(max(0, idle_until - time.monotonic()))
    for deployment in deployments:
        deployment.client("stamps", "1", "0")
        start, sent = await_runs(deployment, 2)[-1]
        yield IDLE_START, deployment.system.title, (start - sent) * 1000


def _argument_costs(rig: Rig) -> Iterator[Reading]:
    log(ORDER_TO_INTEGER)
    for _ in range(rig.rounds):
        costs = _measure_argument_costs()
        yield ORDER_TO_INTEGER, MEASURED, costs["order"]
        yield ORDER_TO_INTEGER, BASELINE, costs["integer"]


def _measure_argument_costs() -> dict[str, float]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RELET_", "PYTHON"))}
    command = [sys.executable, str(ADAPTERS / "argument_costs.py")]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchmarkFailed(f"argument_costs.py failed: {done.stderr[-300:]}")
    return json.loads(done.stdout)


def _order_costs(rig: Rig) -> Iterator[Reading]:
    log(ORDER_CPU)
    for system in WITH_ORDERS * rig.rounds:
        yield ORDER_CPU, system.title, rig.sample(system).cpu_us


def _memory(rig: Rig) -> Iterator[Reading]:
    """Measure each worker once, because its memory hardly varies."""
    if sys.platform != "linux":
        log("the rows for memory are left out, because only Linux reports proportional memory")
        return
    log(POOL_MEMORY)
    for system in WITH_EIGHT_CHILDREN:
        main, others = _megabytes(rig, system)
        # Relet's children come from a fork server, which is among the others. The peers fork their main process.
        yield POOL_MEMORY, system.title, others if system.title == RELET else main + others
        yield WORKER_MEMORY, system.title, main + others
        if system.title == CELERY:
            main, others = _megabytes(rig, FROZEN_CELERY)
        yield FROZEN_MEMORY, system.title, main + others


def _megabytes(rig: Rig, system: System) -> tuple[float, float]:
    """Return the proportional memory of a worker's main process, and that of all its other processes."""
    with rig.deploy(system) as (deployment, _), _running(deployment) as worker:
        _use_all_children(deployment)
        main, *others = (process.memory_full_info().pss / 1e6 for process in (worker, *worker.children(recursive=True)))
    return main, sum(others)


def _use_all_children(deployment: Deployment) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    enqueued = 0
    while len(deployment.active_worker_pids()) < CHILDREN:
        if time.monotonic() > deadline:
            raise BenchmarkFailed(f"{deployment.system.title} did not use {CHILDREN} child processes")
        enqueued += int(deployment.client("bulk", str(25 * CHILDREN))["count"])
        await_runs(deployment, enqueued)


def _chunk_rates(rig: Rig) -> Iterator[Reading]:
    log(CHUNKS_TO_SINGLE)
    for column, adapter, count in ((MEASURED, "chunk_relet", 15_000), (BASELINE, "unchunked_relet", 150)) * rig.rounds:
        with rig.deploy(_system(RELET, adapter)) as (deployment, _):
            deployment.client("bulk", str(count))
            with _running(deployment):
                ends, starts = zip(*await_runs(deployment, count), strict=True)
        yield CHUNKS_TO_SINGLE, column, count / (max(ends) - min(starts))


def tables(figures: Figures) -> str:
    """Format the medians as two Markdown tables: Relet beside its peers, and Relet beside itself."""
    peers = _table(figures, (ORDER_CPU, IDLE_START, POOL_MEMORY, WORKER_MEMORY, FROZEN_MEMORY), SIDES, "Relet / Celery")
    itself = _table(figures, (ORDER_TO_INTEGER, CHUNKS_TO_SINGLE), (MEASURED, BASELINE), "ratio")
    return f"{peers}\n\n{itself}"


def _table(figures: Figures, rows: tuple[str, ...], columns: tuple[str, ...], ratio_title: str) -> str:
    """Format the rows that were measured, each with the ratio of its first two columns."""
    lines = [f"| | {' | '.join(columns)} | {ratio_title} |", "|---" * (len(columns) + 2) + "|"]
    for row in filter(figures.get, rows):
        medians = {column: statistics.median(values) for column, values in figures[row].items()}
        cells = [_number(medians[column]) if column in medians else "no such feature" for column in columns]
        lines.append(f"| {row} | {' | '.join(cells)} | {medians[columns[0]] / medians[columns[1]]:.2f} |")
    return "\n".join(lines)


def _number(value: float) -> str:
    return f"{value:.1f}" if value < 100 else f"{value:,.0f}"
