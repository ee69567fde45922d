"""Helpers for tests that run real nodes, including an operator who follows the advice of `relet cluster health`."""

import re
import shlex
import shutil
from collections.abc import Callable
from contextlib import chdir, closing, suppress
from pathlib import Path
from typing import Any

import pytest

from relet.cli import main
from relet.cli.exits import Exit
from relet.clock import MINUTE
from relet.errors import StoreError
from relet.operations.cluster import health_at
from relet.records.cluster import ClusterHealth
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.config import NODE_VARIABLE, NODES
from relet.store.cluster.etcd import Etcd
from relet.store.cluster.local import LocalCluster
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node_status import Advice
from relet.store.cluster.obstacles import Obstacle, next_step
from relet.store.cluster.replica import connect
from relet.store.db.call_timer import steady
from relet.store.open import open_store
from tests.store.helpers import put_new
from tests.support.programs import require_etcd
from tests.support.waiting import until


def eventually(call: Callable[[], Any]) -> Any:
    """Retry `call` until it returns a truthy value. On a loaded machine, any call may fail during a leader election."""

    def attempt() -> Any:
        with suppress(StoreError, NoAnswer):
            return call()

    return until(attempt, 100, 0.2)


def others(node: int) -> list[int]:
    return [other for other in NODES if other != node]


def rows(file: Path, sql: str) -> list[Any]:
    with closing(connect(file)) as driver:
        return [row[0] for row in driver.execute(sql)]


def are_equal(nodes: LocalCluster) -> bool:
    digests = eventually(lambda: found if len(found := nodes.compare()) == 3 else None)
    return len(set(digests.values())) == 1


def etcd_of(nodes: LocalCluster, node: int) -> closing[Etcd]:
    return closing(Etcd(nodes.cluster.addresses[node], client_tls_context(nodes.cluster)))


def enqueue(nodes: LocalCluster, node: int, **fields: Any) -> bytes:
    """Enqueue a job as soon as the node accepts it, and return its id."""

    def attempt() -> bytes:
        with closing(open_store(nodes.url(node))) as store:
            return put_new(store, queue="idle", **fields)

    return eventually(attempt)


def has_job(nodes: LocalCluster, node: int, job_id: bytes) -> bool:
    with closing(open_store(nodes.url(node))) as store:
        return eventually(lambda: [store.insights.job(job_id)]) != [None]


def use_relay(nodes: LocalCluster, node: int) -> int:
    """Make a node's calls go through the relay for a minute, as they would under contention. Return the relay's node."""
    relay = eventually(lambda: nodes.folder(node).state().relay == (leader := nodes.leader()) and leader)
    nodes.folder(node).note_contention(steady() + MINUTE)
    return relay


def health_when(nodes: LocalCluster, condition: Callable[[ClusterHealth], object]) -> ClusterHealth:
    """Wait until the cluster's health meets the condition, and return it."""
    return until(lambda: health if condition(health := health_at(nodes.url(1))) else None, 100, 0.5)


def advice(nodes: LocalCluster, kind: Obstacle | Advice, node: int = 1, problem: str = "") -> str:
    """Wait until `health` shows this kind of next step and this problem of a node, and return the step.

    The caller must then follow the step, because `test_node_status.py` counts each call as a test of that kind.
    """
    if isinstance(kind, Obstacle):
        pattern = re.escape(next_step(kind, nodes.cluster, node))
    else:
        pattern = ".+".join(map(re.escape, re.split(r"{\w+}", kind.value)))

    def matching_steps(health: ClusterHealth) -> list[str]:
        return [step for step in health.advice if re.fullmatch(pattern, step)]

    health = health_when(nodes, lambda found: problem in found.nodes[node - 1].problem and matching_steps(found))
    return matching_steps(health)[0]


def run_commands(nodes: LocalCluster, step: str, status: Exit = Exit.OK) -> None:
    """Run the `relet cluster` commands that a next step names, each until it exits with this status."""
    commands = re.findall("`relet (cluster .*?)`", step)
    assert commands
    machine = re.search(r"` on node (\d)", step)
    with chdir(nodes.cluster.file.parent), pytest.MonkeyPatch.context() as patch:
        patch.setenv(NODE_VARIABLE, machine[1] if machine else "1")
        for command in commands:
            until(lambda command=command: main(shlex.split(command)) == status, 100, 1)


def delete_named_folder(step: str) -> None:
    (folder,) = re.findall(r"delete (/[^\s,]+)", step)
    shutil.rmtree(folder)


def wrapped_etcd(file: Path, *, version: str = "", flags: str = "") -> list[str]:
    """Write a script that runs etcd with more flags or reports another version. Return a prefix for a node's command."""
    report = f'[ "$1" = --version ] && exec echo "etcd Version: {version}"\n' if version else ""
    part = file.with_suffix(".part")
    part.write_text(f'#!/bin/sh\n{report}exec {require_etcd()} "$@" {flags}\n')
    part.chmod(0o755)
    part.replace(file)
    return ["env", f"RELET_ETCD={file}"]
