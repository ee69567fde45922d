"""Break a real cluster, do what `relet cluster health` advises, and check that the cluster recovers with its jobs.

`test_faults.py` does the same for a lost disk, a full disk, a wrong clock and a missing majority.
"""

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from relet.errors import StoreError
from relet.operations.cluster import health_at
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.config import NODES, Cluster
from relet.store.cluster.local import LocalCluster, NodeProcess, free_addresses
from relet.store.cluster.peers import request_port_check
from relet.store.open import open_store
from tests.store.cluster.helpers import (
    advice,
    delete_named_folder,
    enqueue,
    etcd_of,
    eventually,
    has_job,
    health_when,
    run_commands,
    wrapped_etcd,
)
from tests.store.helpers import put_new

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("etcd")]


@pytest.fixture
def unstarted(tmp_path: Path) -> Iterator[LocalCluster]:
    with closing(LocalCluster(tmp_path, print)) as nodes:
        yield nodes


def assert_recovers(nodes: LocalCluster, job_id: bytes) -> None:
    health_when(nodes, lambda health: health.may_fail == 1 and not health.advice)
    assert all(has_job(nodes, node, job_id) for node in NODES)


def test_an_etcd_that_skips_a_minor_version_is_not_started(nodes: LocalCluster, tmp_path: Path):
    eventually(nodes.folder(3).etcd_versions.exists)
    nodes.kill(3)
    nodes.start(3, wrapped_etcd(tmp_path / "etcd", version="3.99.0"))
    advice(nodes, 3, "refuses to start etcd 3.99.0: its data is at version 3.", "Install the required version")
    job_id = enqueue(nodes, 1)
    assert not nodes.folder(3).etcd_pid.exists()

    wrapped_etcd(tmp_path / "etcd")
    assert_recovers(nodes, job_id)
    nodes.kill(3)


def test_a_node_whose_etcd_data_is_damaged_can_be_replaced(nodes: LocalCluster, capsys: pytest.CaptureFixture[str]):
    job_id = enqueue(nodes, 3)
    nodes.kill(3)
    with min(nodes.folder(3).etcd.glob("data/member/wal/*.wal")).open("r+b") as file:
        file.seek(30)
        file.write(b"\xa5" * 64)
    nodes.start(3)
    step = advice(nodes, 3, "cannot keep its etcd running", "If etcd's data is damaged")
    health_when(nodes, lambda found: found.nodes[2].role == "down" and "its etcd" in found.nodes[2].problem)

    nodes.stop(3)
    run_commands(nodes, step)
    assert "  etcd 3  " in capsys.readouterr().out
    delete_named_folder(step)
    nodes.start(3)
    assert_recovers(nodes, job_id)


def test_a_replaced_node_joins_again_once_its_folder_is_deleted(nodes: LocalCluster):
    job_id = enqueue(nodes, 2)
    nodes.kill(2)
    run_commands(nodes, advice(nodes, 2, "does not respond", "relet cluster replace 2"))
    nodes.start(2)
    step = advice(nodes, 2, "was replaced", "Stop node 2")

    nodes.stop(2)
    delete_named_folder(step)
    nodes.start(2)
    assert_recovers(nodes, job_id)


def test_logs_of_all_nodes_are_shown_on_a_machine_that_has_only_the_cluster_file(nodes: LocalCluster, tmp_path: Path):
    elsewhere = Cluster(tmp_path / "cluster.toml", nodes.cluster.config)
    elsewhere.write()
    nodes.kill(3)
    command = [sys.executable, "-m", "relet", "cluster", "logs", "--url", elsewhere.url(1), "-n", "1", "--json"]

    shown = json.loads(subprocess.check_output(command))

    assert sorted((line["node"], line["source"]) for line in shown["lines"]) == [
        (1, "etcd"),
        (1, "node"),
        (2, "etcd"),
        (2, "node"),
    ]
    assert shown["lines"] == sorted(shown["lines"], key=lambda line: datetime.fromisoformat(line["at"]))
    assert shown["missing_nodes"] == [3]


def test_a_node_joins_only_when_its_ports_and_its_etcd_version_fit(unstarted: LocalCluster, tmp_path: Path):
    nodes, addresses = unstarted, unstarted.cluster.addresses
    with socket.socket() as other_program:
        other_program.bind(addresses[2].peer)
        nodes.start(1)
        nodes.start(2)
        advice(nodes, 2, f"cannot listen on port {addresses[2].peer.port}", "Stop any other program")
        advice(nodes, 1, "is waiting for a second node", "Start the other nodes")
        nodes.start(3, wrapped_etcd(tmp_path / "etcd", version="3.99.0"))
        advice(nodes, 3, "refuses to start etcd 3.99.0: node 1 is at version 3.", "Install the required version")
        closed = [addresses[3].client.port, addresses[3].peer.port]
        eventually(lambda: request_port_check(addresses[1], client_tls_context(nodes.cluster), addresses[3]) == closed)
        wrapped_etcd(tmp_path / "etcd")
        job_id = enqueue(nodes, 3)
    assert_recovers(nodes, job_id)


def test_the_space_alarm_is_shown_and_ends_when_the_absent_node_has_caught_up(nodes: LocalCluster, tmp_path: Path):
    random = Random(1)
    nodes.close()
    small_quota = wrapped_etcd(tmp_path / "etcd", flags="--quota-backend-bytes=2000000")
    nodes.start(1, small_quota)
    nodes.start(2, small_quota)
    job_id = enqueue(nodes, 1)

    def fill_log() -> bool:
        with suppress(StoreError), closing(open_store(nodes.url(1))) as store:
            put_new(store, args=f'"{random.randbytes(100_000).hex()}"')
        health = health_at(nodes.url(1))
        has_advice = "Start or repair the nodes that lag behind" in str(health.advice)
        return has_advice and "space alarm" in health.nodes[0].problem and not health.is_healthy

    eventually(fill_log)

    nodes.start(3, small_quota)
    enqueue(nodes, 1)
    assert_recovers(nodes, job_id)
    nodes.close()


def restore(nodes: LocalCluster, step: str) -> None:
    nodes.close()
    run_commands(nodes, step)
    nodes.reload()


def test_a_cluster_whose_addresses_have_all_changed_can_be_restored(nodes: LocalCluster):
    job_id = enqueue(nodes, 1)
    assert all(has_job(nodes, node, job_id) for node in NODES)
    moved = replace(nodes.cluster.config, nodes=tuple(free_addresses()))
    nodes.close()
    Cluster(nodes.cluster.file, moved).write()
    nodes.reload()
    nodes.start(1)
    restore(nodes, advice(nodes, 1, "sees no majority", "If the machines have moved"))

    # One machine has not received the new file.
    outdated = Cluster(nodes.cluster.file.with_name("outdated.toml"), moved)
    outdated.write()
    nodes.running[3] = NodeProcess(outdated.url(3), print)
    advice(nodes, 3, "uses a different cluster.toml", "Copy the newest cluster.toml")
    nodes.stop(3)
    for node in NODES:
        nodes.start(node)
    assert_recovers(nodes, job_id)


def test_a_cluster_with_a_corruption_alarm_can_be_restored(nodes: LocalCluster):
    job_id = enqueue(nodes, 1)
    assert all(has_job(nodes, node, job_id) for node in NODES)
    with etcd_of(nodes, 1) as etcd:
        member = eventually(lambda: etcd.call("maintenance/status")).header.member_id
        eventually(
            lambda: etcd.call("maintenance/alarm", {"action": "ACTIVATE", "memberID": member, "alarm": "CORRUPT"})
        )

    restore(nodes, advice(nodes, 1, "CORRUPT", "create a new cluster"))
    for node in NODES:
        nodes.start(node)
    assert_recovers(nodes, job_id)
