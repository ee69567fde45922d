"""Upgrade the etcd of a running cluster as the guide describes, through the given programs from oldest to newest.

Usage: python -m tests.soak.cluster.etcd_upgrade /usr/bin/etcd ./etcd-3.5 ./etcd-3.6 ./etcd-3.7
"""

import os
import sys
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

from relet.store.cluster.config import NODES
from relet.store.cluster.etcd_process import ETCD_VARIABLE, find_etcd, stored_versions, version_text
from relet.store.cluster.local import LocalCluster
from relet.store.cluster.obstacles import Obstacle
from tests.store.cluster.helpers import advice, are_equal, enqueue, eventually, has_job, health_when, others


def restart(nodes: LocalCluster, node: int, program: str) -> bytes:
    """Restart a node with this etcd, and return the id of a job that was enqueued while the node was down."""
    nodes.stop(node)
    job_id = enqueue(nodes, others(node)[0])
    os.environ[ETCD_VARIABLE] = program
    nodes.start(node)
    return job_id


def upgrade(nodes: LocalCluster, old: str, new: str) -> list[bytes]:
    """Upgrade one node and roll it back, upgrade all three, and check that a downgrade is then refused."""
    jobs: list[bytes] = []
    for node, program in ((1, new), (1, old), (1, new), (2, new), (3, new)):
        jobs.append(restart(nodes, node, program))
        health_when(nodes, lambda health: health.may_fail)
    version = find_etcd().version
    eventually(lambda: all(stored_versions(nodes.folder(node)).cluster[:2] == version[:2] for node in NODES))
    jobs.append(restart(nodes, 3, old))
    advice(nodes, Obstacle.ETCD_VERSION, 3, "cannot be downgraded")
    jobs.append(restart(nodes, 3, new))
    health_when(nodes, lambda health: health.may_fail)
    print(f"upgraded to {version_text(version)}", flush=True)
    return jobs


def main(programs: list[str]) -> None:
    if len(programs) < 2:
        sys.exit(__doc__)
    os.environ[ETCD_VARIABLE] = programs[0]
    with TemporaryDirectory() as folder, LocalCluster(Path(folder), print) as nodes:
        jobs = [job for old, new in pairwise(programs) for job in upgrade(nodes, old, new)]
        assert are_equal(nodes)
        assert all(has_job(nodes, node, job) for node in NODES for job in jobs)
    print(f"all {len(jobs)} jobs are in all replicas, and the replicas are equal")


if __name__ == "__main__":
    main(sys.argv[1:])
