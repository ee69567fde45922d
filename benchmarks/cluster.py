"""Benchmark a three-node cluster on this machine: `python -m benchmarks.cluster [JOBS]`. Requires etcd."""

import argparse
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from select import select
from statistics import median
from tempfile import TemporaryDirectory

import psutil

from benchmarks.cluster_workers import LOADS, run_round
from relet.clock import HOUR
from relet.job.outcome import Ended
from relet.store.cluster.config import NODES
from relet.store.cluster.local import LocalCluster
from relet.store.open import open_store
from tests.store.helpers import Worker, decide, news, put_new
from tests.support.pages import add_tables_flag, save_tables

JOBS_PER_ROUND = 20_000


def wait_for_replicas(nodes: LocalCluster) -> None:
    """Wait until all three replicas have applied the same log entries."""
    while len(statuses := nodes.statuses()) < len(NODES) or len({status.applied for status in statuses.values()}) > 1:
        time.sleep(0.05)


def drain_rate(nodes: LocalCluster, url: str) -> float:
    """Return how many jobs per second are claimed and settled in transactions of 500.

    Timing starts only after every node has caught up with earlier writes.
    """
    with closing(open_store(url)) as store:
        store.enqueue(news(JOBS_PER_ROUND))
        wait_for_replicas(nodes)
        worker = Worker(store, lease_us=HOUR)
        began = time.monotonic()
        claims = worker.claim(500)
        while claims:
            claims = worker.turn([decide(claim, Ended.SUCCESS) for claim in claims], request=worker.want(500)).claims
        return JOBS_PER_ROUND / (time.monotonic() - began)


def cross_node_latency_ms(nodes: LocalCluster) -> float:
    """Return the median milliseconds from an enqueue on one node until an idle worker on another node
    claims the job.
    """
    with closing(open_store(nodes.url(2))) as producer_store, closing(open_store(nodes.url(3))) as worker_store:
        worker = Worker(worker_store)
        notifier = worker_store.notifier()
        times = []
        for _ in range(50):
            time.sleep(0.05)
            notifier.take()
            began = time.monotonic()
            put_new(producer_store)
            select([notifier], [], [], 5)
            worker.take()
            times.append(time.monotonic() - began)
        return median(times) * 1000


def failover_seconds(nodes: LocalCluster, fault: Callable[[int], None]) -> float:
    """Return the seconds from a failure of the leader until another node accepts a job."""
    leader = nodes.leader()
    with closing(open_store(nodes.url(leader % 3 + 1))) as store:
        began = time.monotonic()
        fault(leader)
        put_new(store, queue="idle")
        took = time.monotonic() - began
    nodes.start(leader)
    nodes.thaw(leader)
    time.sleep(2)
    nodes.wait()
    return took


def measure_with_workers() -> Iterator[tuple[str, str]]:
    """Yield the label and the value of each load with real producers and workers."""
    rounds = [list(run_round(LOADS)) for _ in range(3)]
    for load, *results in zip(LOADS, *rounds, strict=True):
        if load.pause:
            yield f"{load.label}: from the enqueue to the start", f"{median(one.wait_ms for one in results):.0f} ms"
        else:
            yield f"{load.label}: jobs finished", f"{median(one.jobs_a_second for one in results):.0f} jobs/s"


def measure(nodes: LocalCluster, jobs: int) -> Iterator[tuple[str, str]]:
    """Yield the label and the value of each measurement."""
    yield "from an enqueue on one node to the claim on another, median", f"{cross_node_latency_ms(nodes):.0f} ms"
    faults = {"etcd is killed": nodes.kill_etcd, "whole node is killed": nodes.kill, "node freezes": nodes.freeze}
    for name, fault in faults.items():
        longest = max(failover_seconds(nodes, fault) for _ in range(3))
        yield f"pause of an enqueue when the leader's {name}, longest of 3", f"{longest:.1f} s"
    with TemporaryDirectory() as folder:
        file_url = f"sqlite:///{folder}/plain.db"
        pairs = [(drain_rate(nodes, nodes.url(1)), drain_rate(nodes, file_url)) for _ in range(3)]
    yield "jobs claimed and finished, 500 in each transaction", f"{median(ours for ours, _ in pairs):,.0f} jobs/s"
    yield "that rate, relative to one SQLite file", f"{median(ours / plain for ours, plain in pairs):.2f}"
    for _ in range(3, jobs // JOBS_PER_ROUND):
        drain_rate(nodes, nodes.url(1))
    memory = psutil.Process(int(nodes.folder(1).etcd_pid.read_text())).memory_info().rss
    disk = sum(file.stat().st_size for file in nodes.folder(1).etcd.rglob("*"))
    yield f"one node's etcd after {jobs:,} jobs", f"{memory / 1e6:.0f} MB of memory, {disk / 1e6:.0f} MB of disk"
    began = time.monotonic()
    if len(set(nodes.compare().values())) != 1:
        raise RuntimeError("the three copies differ")
    size = nodes.folder(1).replica.stat().st_size
    yield f"comparing the three copies of {size / 1e6:.0f} MB", f"{time.monotonic() - began:.1f} s"


def main() -> None:
    """Start three nodes, and print each measurement as a row of a table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster", description=__doc__)
    parser.add_argument("jobs", type=int, nargs="?", default=1_000_000, help="number of jobs (default: a million)")
    add_tables_flag(parser)
    args = parser.parse_args()
    lines = ["| | measured |", "|---|---|"]

    def add_rows(rows: Iterator[tuple[str, str]]) -> None:
        for label, value in rows:
            lines.append(f"| {label} | {value} |")
            print(lines[-1], flush=True)

    add_rows(measure_with_workers())
    with TemporaryDirectory() as folder, LocalCluster(Path(folder)) as nodes:
        add_rows(measure(nodes, args.jobs))
    save_tables(args.tables, {"cluster": "\n".join(lines)})


if __name__ == "__main__":
    main()
