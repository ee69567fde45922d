"""Measure a local cluster with real producers and workers: `python -m benchmarks.cluster_workers`. Requires etcd.

This compares today's code with the last release, in alternating rounds. `benchmarks.cluster` runs the same loads for
the manual.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.cluster_tasks import LEDGER
from relet.operations.cluster import health_at
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.config import NODES
from relet.store.cluster.etcd import Etcd
from relet.store.cluster.local import LocalCluster
from relet.store.cluster.node.monitor import COMPARE_US
from tests.support.pages import ROOT
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, extract

SECONDS = 8


class Load(NamedTuple):
    """The processes on each node that takes part."""

    label: str
    nodes: int = 3
    threads: int = 1
    workers: int = 1
    pause: float = 0
    """The mean seconds between two enqueues of a producer, or 0 to enqueue as fast as possible."""


LOADS = (
    Load("one producer and one worker, on a node that does not lead", nodes=1),
    Load("a producer and a worker on each node"),
    Load("twelve workers, and producers of six jobs a second", workers=4, pause=0.5),
    Load("eight producing threads and a worker on each node", threads=8),
)
"""The heaviest load comes last, because the cluster trims its log and counts its jobs for some time afterwards."""


class Result(NamedTuple):
    """What the workers did while the producers ran."""

    jobs_a_second: float
    wait_ms: float
    """The median time from the call of `enqueue` until the start."""
    writes_a_job: float
    """All writes to etcd, including those of leases and statistics."""
    smallest_share: float
    """The share of the jobs that ran on the least busy of the nodes."""


def run_load(nodes: LocalCluster, load: Load, sources: Path = ROOT / "src") -> Result:
    """Start the workers and producers with the Relet in `sources`, and measure them."""
    folder = nodes.cluster.file.parent
    leader = nodes.leader()
    chosen = sorted(NODES, key=lambda node: node == leader)[: load.nodes]
    with ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("wb"))

        def start(node: int, *words: object, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
            env = os.environ | {"RELET_NODE": str(node), "PYTHONPATH": f"{sources}{os.pathsep}{ROOT}"}
            command = [sys.executable, "-m", *map(str, words)]
            process = subprocess.Popen(command, cwd=folder, env=env, stdin=subprocess.PIPE, stdout=stdout, stderr=log)
            stack.enter_context(process)
            stack.callback(process.terminate)
            return process

        for node in chosen * load.workers:
            start(node, "relet", "worker", "-A", "benchmarks.cluster_tasks:app")
        until(lambda: _count_workers(nodes) == len(chosen) * load.workers, 120, 0.5)
        words = ("benchmarks.cluster_tasks", load.threads, load.pause)
        producers = [start(node, *words, stdout=subprocess.PIPE) for node in chosen]
        for producer in producers:
            producer.stdout.readline()
        began, revision = time.monotonic(), _revision(nodes)
        for producer in producers:
            producer.stdin.write(b"%d\n" % SECONDS)
            producer.stdin.flush()
        time.sleep(SECONDS)
        ended, writes = time.monotonic(), _revision(nodes) - revision
        if any(producer.wait() for producer in producers):
            raise RuntimeError(f"A producer has failed:\n{(folder / 'log').read_text()[-3000:]}")
    lines = [line.split() for line in (folder / LEDGER).read_text().splitlines()]
    runs = [(int(node), float(wait)) for node, at, wait in lines if began <= float(at) < ended]
    return Result(
        len(runs) / (ended - began),
        median(wait for _, wait in runs) * 1000,
        writes / len(runs),
        min(sum(ran_on == node for ran_on, _ in runs) for node in chosen) / len(runs),
    )


def _count_workers(nodes: LocalCluster) -> int:
    return sum(node.workers for node in health_at(nodes.url(1)).nodes)


def _revision(nodes: LocalCluster) -> int:
    with closing(Etcd(nodes.cluster.addresses[1], client_tls_context(nodes.cluster))) as etcd:
        return etcd.call("kv/range", {"key": b"nothing"}).header.revision


def run_round(loads: Sequence[Load], sources: Path = ROOT / "src") -> Iterator[Result]:
    """Run the loads one after the other on a new cluster."""
    with TemporaryDirectory() as folder, closing(LocalCluster(Path(folder))) as nodes:
        for node in NODES:
            nodes.start(node, ["env", f"PYTHONPATH={sources}"])
        nodes.wait()
        time.sleep(COMPARE_US / 1e6)  # The nodes learn which of them has a relay when they compare their clocks.
        for load in loads:
            yield run_load(nodes, load, sources)


def _summary(results: Sequence[Result]) -> str:
    rate, wait_ms, writes, share = map(median, zip(*results, strict=True))
    return f"{rate:.0f} jobs/s, {wait_ms:.0f} ms to a start, {writes:.1f} writes a job, smallest share {share:.0%}"


def main() -> None:
    """Print each measurement, and then the medians and their ratios."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cluster_workers", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="each takes about three minutes (default: 5)")
    parser.add_argument("--against", default=LAST_RELEASE, help="a commit (default: the last release)")
    args = parser.parse_args()
    with TemporaryDirectory() as place:
        earlier = extract(args.against, Path(place)) or parser.error(f"this clone lacks the commit {args.against}")
        sides = {args.against: earlier, "today": ROOT / "src"}
        results = {(load, side): [] for load in LOADS for side in sides}
        for number in range(args.rounds):
            for side in list(sides)[:: -1 if number % 2 else 1]:
                for load, result in zip(LOADS, run_round(LOADS, sides[side]), strict=True):
                    results[load, side].append(result)
                    print(f"round {number + 1}, {side}, {load.label}: {_summary([result])}", file=sys.stderr)
    for load in LOADS:
        pairs = list(zip(*(results[load, side] for side in sides), strict=True))
        rate = median(new.jobs_a_second / old.jobs_a_second for old, new in pairs)
        wait = median(new.wait_ms / old.wait_ms for old, new in pairs)
        print(f"{load.label}: {rate:.2f} times the rate, {wait:.2f} times the wait")
        for side in sides:
            print(f"  {side}: {_summary(results[load, side])}")


if __name__ == "__main__":
    main()
