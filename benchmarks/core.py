"""The core benchmarks: enqueue and drain rates, CPU cost, start latency, large backlogs and crash recovery.

To "drain" is to run a backlog of no-op jobs until the queue is empty.
"""

from __future__ import annotations

import random
import signal
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from subprocess import Popen
from typing import NamedTuple

import psutil

from benchmarks import raw
from benchmarks.tasks import hold, noop, stamp
from benchmarks.testbed import Testbed, producer_app, wait_for
from relet.app.tasks.task import AnyTask
from relet.job.job import NewJob
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates


@dataclass(frozen=True)
class Measurement:
    """One benchmark result. `ratio` compares it with the baseline that `against` names, measured in the same run."""

    engine: str
    name: str
    value: float
    unit: str
    ratio: float | None = None
    against: str = "the raw engine"
    note: str = ""
    worker_us: float | None = None
    """The workers' CPU time per job, in microseconds."""
    server_us: float | None = None
    """The database server's CPU time per job, in microseconds."""


Benchmark = Callable[[Testbed, int], Iterator[Measurement]]


def measure_enqueue(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure enqueue rates: one job per call, in bulk through the store, and in bulk through `enqueue_many`.

    The `enqueue_many` rate includes encoding and type checks.
    """
    url = testbed.new_store()
    app = producer_app(url)
    for number in range(50):
        noop.enqueue(number)
    count = 0
    began = time.perf_counter()
    while time.perf_counter() - began < 2:
        noop.enqueue(count)
        count += 1
    single_rate = count / (time.perf_counter() - began)
    with testbed.open_store(url) as store:
        raw_single_rate = raw.enqueue_rate(store, [raw.jobs(1) for _ in range(max(200, count // 2))])
    yield Measurement(
        testbed.engine,
        "enqueue, one by one",
        single_rate,
        "jobs/s",
        single_rate / raw_single_rate,
        "the store's enqueue method alone",
    )
    threaded_rate = threaded_enqueue_rate(64, 20 * scale)
    yield Measurement(
        testbed.engine, "enqueue, 64 threads", threaded_rate, "jobs/s", threaded_rate / single_rate, "one thread"
    )
    total = 10_000 * scale
    with testbed.open_store(testbed.new_store()) as store:
        raw_rate = raw.bulk_insert_rate(store, raw.jobs(total))
    with testbed.open_store(testbed.new_store()) as store:
        bulk = raw.enqueue_rate(store, [raw.jobs(total)])
        unique = raw.enqueue_rate(store, [raw.jobs_with_unique_keys(total // 2)])
    yield Measurement(testbed.engine, "enqueue in bulk, ready rows", bulk, "jobs/s", bulk / raw_rate)
    yield Measurement(
        testbed.engine, "enqueue in bulk, unique keys", unique, "jobs/s", unique / bulk, "rows without a key"
    )
    app = producer_app(testbed.new_store())
    calls = [noop.call(number) for number in range(total)]
    app.open()
    began = time.perf_counter()
    app.enqueue_many(calls)
    many_rate = total / (time.perf_counter() - began)
    app.close()
    yield Measurement(
        testbed.engine, "enqueue_many, with encoding", many_rate, "jobs/s", many_rate / bulk, "prebuilt rows"
    )


def threaded_enqueue_rate(threads: int, jobs_per_thread: int) -> float:
    """Return the jobs enqueued per second when every thread enqueues one job at a time."""
    began = time.perf_counter()
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(lambda _: [noop.enqueue(number) for number in range(jobs_per_thread)], range(threads)))
    return threads * jobs_per_thread / (time.perf_counter() - began)


def measure_drain(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure how fast one and two worker processes run a backlog, compared with the raw SQL at the same batch size.

    For one worker, the round with the median ratio of five rounds is reported.
    """
    total = 20_000 * scale
    rounds = [(drain(testbed, total, 1), raw_drain(testbed, total, 500, 30)) for _ in range(5)]
    result, baseline = sorted(rounds, key=lambda both: both[0].rate / both[1].rate)[2]
    yield drain_measurement(testbed, "drain, one worker process", result, baseline)
    yield drain_measurement(testbed, "drain, two worker processes", drain(testbed, total, 2), baseline)
    for size, count in ((10, total // 4), (1, total // 20)):
        baseline = raw_drain(testbed, count, size, 10)
        result = drain(testbed, count, 1, slots=2 * size if size > 1 else 1, turn_size=size)
        yield drain_measurement(testbed, f"drain, {size} at a time", result, baseline)


def measure_cpu_cost(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure CPU time per job, for the worker and for the database server.

    The baseline is a minimal loop that executes the same statements. The server is also measured with eight workers.
    Results are medians of three alternating rounds.
    """
    total = 10_000 * scale
    engine = testbed.engine
    rounds = [(bare_drain(testbed, total), drain(testbed, total, 1)) for _ in range(3)]
    for field_index, name in enumerate(("worker", "server")[: 1 + bool(testbed.server)], 1):
        used = statistics.median(ours[field_index] for _, ours in rounds)
        ratio = statistics.median(ours[field_index] / bare[field_index] for bare, ours in rounds)
        yield Measurement(engine, f"{name} CPU time per job", used, "µs", ratio, "a bare loop")
    if testbed.server:
        pairs = [[drain(testbed, 4 * total, workers).server_us for workers in (1, 8)] for _ in range(3)]
        one, eight = sorted(pairs, key=lambda both: both[1] / both[0])[1]
        yield Measurement(engine, "server CPU time per job, eight workers", eight, "µs", eight / one, "one worker")
    plain, spread = (
        drain_jobs(testbed, testbed.new_store(), jobs(3000), slots=100)
        for jobs in (raw.jobs, raw.jobs_in_separate_queues)
    )
    used = spread.worker_us + spread.server_us
    yield Measurement(
        engine, "CPU time per job, 3,000 queues", used, "µs", used / (plain.worker_us + plain.server_us), "one queue"
    )


def bare_drain(testbed: Testbed, total: int) -> DrainResult:
    """Run a backlog with a minimal loop in this process, as the baseline for a worker's CPU cost."""
    with testbed.open_store(testbed.new_store()) as store:
        store.enqueue(raw.jobs(total))
        server = testbed.server_cpu()
        result = raw.bare_loop(store, 500, 60)
        return DrainResult(result.rate, result.cpu_us, (testbed.server_cpu() - server) / total * 1e6)


def raw_drain(testbed: Testbed, total: int, size: int, max_seconds: float) -> raw.RawDrainResult:
    """Claim and settle a backlog with the raw SQL statements alone, as the baseline for a worker's throughput."""
    with testbed.open_store(testbed.new_store()) as store:
        store.enqueue(raw.jobs(total))
        return raw.drain(store, size, max_seconds)


class DrainResult(NamedTuple):
    """The result of running a backlog: jobs per second from the first run to the last settle, and CPU time per job."""

    rate: float
    worker_us: float
    server_us: float


def drain_measurement(testbed: Testbed, name: str, result: DrainResult, baseline: raw.RawDrainResult) -> Measurement:
    """Build the measurement for a drained backlog.

    Python's share is the total CPU time minus the database's. The latter is the server's CPU time, or for SQLite that
    of the raw statements.
    """
    total_us = result.worker_us + result.server_us
    share = 1 - (result.server_us or baseline.cpu_us) / total_us
    note = f"worker {result.worker_us:.1f} µs a job"
    note += f", server {result.server_us:.1f} µs" if result.server_us else f", the raw engine {baseline.cpu_us:.1f} µs"
    note += f"; Python's share {share:.0%}"
    ratio = result.rate / baseline.rate
    server_us = result.server_us or None
    return Measurement(
        testbed.engine, name, result.rate, "jobs/s", ratio, note=note, worker_us=result.worker_us, server_us=server_us
    )


def drain(testbed: Testbed, total: int, workers: int, slots: int = 1000, turn_size: int = 500) -> DrainResult:
    """Run a backlog of `total` no-op jobs with worker processes, on a new store."""
    return drain_jobs(testbed, testbed.new_store(), raw.jobs(total), workers, slots, turn_size)


def drain_jobs(
    testbed: Testbed, url: str, jobs: Sequence[NewJob], workers: int = 1, slots: int = 1000, turn_size: int = 500
) -> DrainResult:
    """Enqueue the given jobs in the store at `url`, and measure how fast worker processes run them."""
    total = len(jobs)
    testbed.reset_run_counters()
    with testbed.open_store(url) as store:
        processes = [testbed.worker(url, slots=slots, turn_size=turn_size) for _ in range(workers)]
        wait_for(lambda: len(store.insights.sessions()) >= workers, 60, 0.05)
        time.sleep(1)  # Let the workers finish starting, so that their startup is not measured.
        store.enqueue(jobs)
        used = sum(map(testbed.cpu, processes))
        server = testbed.server_cpu()
        wait_for(lambda: testbed.runs()[0] >= total, 120)
        ended = wait_until_settled(store)
        _, first, _ = testbed.runs()
        used = sum(map(testbed.cpu, processes)) - used
        server_cpu_used = testbed.server_cpu() - server
        for process in processes:
            testbed.stop_process(process)
    return DrainResult(total / (ended - first), used / total * 1e6, server_cpu_used / total * 1e6)


def wait_until_settled(store: Store) -> float:
    """Wait until the store has no ready or running jobs, and return the monotonic time."""
    wait_for(lambda: not any(store.insights.counts(cap=1).get(s) for s in (State.READY, State.RUNNING)), 60)
    return time.monotonic()


def measure_latency(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure the CPU and memory use of an idle worker, and the latency from an enqueue call to the task's
    first line.
    """
    url = testbed.new_store()
    producer_app(url).open()
    process = testbed.worker(url)
    time.sleep(3)
    used = testbed.cpu(process)
    began = time.monotonic()
    time.sleep(5)
    idle = (testbed.cpu(process) - used) / (time.monotonic() - began)
    yield Measurement(testbed.engine, "idle worker", idle * 100, "% CPU")
    yield Measurement(
        testbed.engine, "idle worker's memory", psutil.Process(process.pid).memory_info().rss / 2**20, "MB RSS"
    )
    waits = start_latencies(testbed, process, 50 * scale)
    url = testbed.new_store()
    with testbed.open_store(url) as producer_store, testbed.open_store(url) as worker_store:
        raw_waits = [seconds * 1000 for seconds in raw.start_latencies(producer_store, worker_store, len(waits))]
    for name, quantile in (("p50", 0.5), ("p99", 0.99)):
        latency, raw_latency = (values[int(len(values) * quantile) - 1] for values in (waits, raw_waits))
        yield Measurement(testbed.engine, f"start on an idle system, {name}", latency, "ms", latency / raw_latency)


def measure_idle_statements(testbed: Testbed, _scale: int) -> Iterator[Measurement]:
    """Count the statements that an idle worker sends to PostgreSQL in one minute, including `begin` and `commit`.

    Counting starts after the worker has been idle for 35 seconds.
    """
    if testbed.server is None:
        return
    process = testbed.worker(f"{testbed.new_store()}?options=-c%20log_statement%3Dall")
    time.sleep(35)
    before = testbed.server.log.stat().st_size
    time.sleep(60)
    logged = testbed.server.log.read_bytes()[before:]
    testbed.stop_process(process)
    count = logged.count(b"LOG:  statement: ") + logged.count(b"LOG:  execute ")
    yield Measurement(testbed.engine, "idle worker's statements", count, "a minute")


def start_latencies(testbed: Testbed, worker: Popen[bytes], count: int) -> list[float]:
    """Return the sorted start latencies of `count` jobs in milliseconds, and stop the worker."""
    latency_file = testbed.home / "latencies"
    stamp.enqueue(0.0)
    wait_for(lambda: latency_file.exists() and latency_file.read_text(), 60)
    latency_file.unlink()
    for _ in range(count):
        time.sleep(0.02)
        stamp.enqueue(time.monotonic())
    time.sleep(0.5)
    testbed.stop_process(worker)
    waits = sorted(float(line) * 1000 for line in latency_file.read_text().split())
    latency_file.unlink()
    return waits


def measure_backlog(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure whether a large backlog slows down a claim."""
    backlog_size = 100_000 * scale
    with testbed.open_store(testbed.new_store()) as small_store, testbed.open_store(testbed.new_store()) as large_store:
        small_store.enqueue(raw.jobs(5_000))
        for _ in range(scale):
            large_store.enqueue(raw.jobs(100_000))
        small, full = time_claims_of_100(small_store, large_store)
    name = f"claim of 100, {backlog_size:,} waiting"
    yield Measurement(testbed.engine, name, full * 1000, "ms", full / small, "5,000 waiting")


def time_claims_of_100(*stores: Store) -> list[float]:
    """Return the median seconds to claim 100 jobs from each store, alternating between the stores.

    Settles are not timed.
    """
    sessions = [raw.open_session(store) for store in stores]
    took: list[list[float]] = [[] for _ in stores]
    for _ in range(40):
        for store, session_id, durations in zip(stores, sessions, took, strict=True):
            began = time.perf_counter()
            claims = store.turn(session_id, (), JobUpdates(), ClaimRequest(100, raw.LANES, (raw.TASK,))).claims
            durations.append(time.perf_counter() - began)
            store.turn(session_id, raw.successes(claims), JobUpdates(), None)
    return [statistics.median(durations[5:]) for durations in took]


UNCLAIMABLE_JOBS: dict[str, Callable[[int], list[NewJob]]] = {
    "of an unknown task": partial(raw.jobs, task="nobody.knows"),
    "that need what it lacks": partial(raw.jobs, needs=("gpu=yes",)),
}
"""Factories for jobs that the benchmark's worker cannot claim, by the label used in the results."""


def measure_unclaimable_backlog(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Compare a worker's throughput with and without a large backlog of jobs that it cannot claim.

    Results are medians of three alternating rounds.
    """
    total = 5_000 * scale
    rounds = range(3)
    alone: list[float] = []
    rates: dict[str, list[float]] = {label: [] for label in UNCLAIMABLE_JOBS}
    for _ in rounds:
        alone.append(drain(testbed, total, 1).rate)
        for label, make in UNCLAIMABLE_JOBS.items():
            rates[label].append(drain_rate_behind(testbed, total, [make(100_000) for _ in range(scale)]))
    for label, samples in rates.items():
        name = f"drain behind {100_000 * scale:,} jobs {label}"
        rate = statistics.median(samples)
        yield Measurement(testbed.engine, name, rate, "jobs/s", rate / statistics.median(alone), "no such jobs")


def drain_rate_behind(testbed: Testbed, total: int, unclaimable: Sequence[list[NewJob]]) -> float:
    """Return a worker's jobs per second when its jobs are queued behind jobs that it cannot claim."""
    url = testbed.new_store()
    with testbed.open_store(url) as store:
        for jobs in unclaimable:
            store.enqueue(jobs)
        store.enqueue(raw.jobs(total))
        process = testbed.worker(url, slots=1000)
        wait_for(lambda: testbed.runs()[0] >= total, 120)
        _, first, last = testbed.runs()
        testbed.stop_process(process)
    return total / (last - first)


def measure_recovery(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure the time from `kill -9` of a worker until another worker starts its job.

    On the same host, the death is detected directly. As for a worker on another host, the second case waits for the
    lease to expire.
    """
    same = [time_recovery(testbed, f"same{number}") for number in range(scale)]
    name = "job of a killed process runs again, same host"
    yield Measurement(testbed.engine, name, max(same), "s", note=f"worst of {len(same)}")
    lease = 90 if testbed.long else 6
    far = time_recovery(testbed, "far", lease=f"{lease}s", lock_dir=testbed.home / "elsewhere")
    name = f"job of a killed process runs again, by its lease alone ({lease} s)"
    yield Measurement(testbed.engine, name, far, "s", far / lease, "the lease", note="as from another host")


def time_recovery(testbed: Testbed, name: str, task: AnyTask = hold, **victim_settings: object) -> float:
    """Kill a worker while it runs a job, and return the seconds until another worker runs that job again."""
    url = testbed.new_store()
    starts_file = Path(testbed.home / name)
    producer_app(url).open()
    lease = {"lease": victim_settings["lease"]} if "lease" in victim_settings else {}
    victim = testbed.worker(url, **victim_settings)
    task.enqueue(str(starts_file))
    wait_for(starts_file.exists, 30)
    other = testbed.worker(url, **lease)
    # The random delay puts the kill at any point between two of the other worker's checks for dead workers.
    time.sleep(1.5 + random.random())
    began = time.monotonic()
    testbed.stop_process(victim, signal.SIGKILL)
    wait_for(lambda: len(starts_file.read_text().split()) > 1, 150)
    testbed.stop_process(other)
    return float(starts_file.read_text().split()[1]) - began


def measure_open_snapshot(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure how throughput degrades while another program holds a PostgreSQL transaction open.

    The last fifth of the jobs is compared with the first fifth.
    """
    if testbed.server is None:
        return
    import psycopg

    url = testbed.new_store()
    part = 40_000 * scale if testbed.long else 20_000 * scale
    rates: list[float] = []
    with psycopg.connect(url) as pinned, testbed.open_store(url) as store:
        pinned.execute("set transaction isolation level repeatable read")
        pinned.execute("select count(*) from relet.job")
        process = testbed.worker(url, slots=1000)
        for _ in range(5):
            before = testbed.runs()[0]
            began = time.perf_counter()
            store.enqueue(raw.jobs(part))
            wait_for(lambda before=before: testbed.runs()[0] >= before + part, 300)
            rates.append(part / (time.perf_counter() - began))
        testbed.stop_process(process)
    name = f"enqueue and drain under a held snapshot, {5 * part:,} jobs"
    yield Measurement(testbed.engine, name, rates[-1], "jobs/s", rates[-1] / rates[0], "its first fifth")


CORE_BENCHMARKS: dict[str, Benchmark] = {
    "enqueue": measure_enqueue,
    "drain": measure_drain,
    "cost": measure_cpu_cost,
    "latency": measure_latency,
    "idle": measure_idle_statements,
    "backlog": measure_backlog,
    "unclaimable": measure_unclaimable_backlog,
    "recovery": measure_recovery,
    "snapshot": measure_open_snapshot,
}
