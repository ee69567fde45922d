"""Break a real cluster, do what `relet cluster health` advises, and check that the cluster recovers with its jobs.

`test_faults.py` does the same for a lost disk, a full disk, a wrong clock and a missing majority.
`test_node_status.py` checks that every kind of advice has such a test.
"""

import json
import re
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from relet.cli.exits import Exit
from relet.errors import StoreError
from relet.operations.cluster import health_at
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.config import NODES, Cluster
from relet.store.cluster.local import LocalCluster, NodeProcess, free_addresses
from relet.store.cluster.node_status import Advice
from relet.store.cluster.obstacles import Obstacle
from relet.store.cluster.peers import poll_nodes, request_port_check
from relet.store.open import open_store
from tests.store.cluster.helpers import (
    advice,
    are_equal,
    delete_named_folder,
    enqueue,
    etcd_of,
    eventually,
    has_job,
    health_when,
    others,
    rows,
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


def replicated_job(nodes: LocalCluster) -> bytes:
    """Enqueue a job, wait until all three replicas have it, and return its id."""
    job_id = enqueue(nodes, 1)
    assert all(has_job(nodes, node, job_id) for node in NODES)
    return job_id


def edit_cluster_file(nodes: LocalCluster, /, **settings: Any) -> None:
    Cluster(nodes.cluster.file, replace(nodes.cluster.config, **settings)).write()
    nodes.reload()


def test_node_refuses_an_etcd_upgrade_that_skips_a_minor_version(nodes: LocalCluster, tmp_path: Path):
    eventually(nodes.folder(3).etcd_versions.exists)
    nodes.kill(3)
    nodes.start(3, wrapped_etcd(tmp_path / "etcd", version="3.99.0"))
    advice(nodes, Obstacle.ETCD_VERSION, 3, "refuses to start etcd 3.99.0: its data is at version 3.")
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
    step = advice(nodes, Obstacle.ETCD_EXITS, 3, "cannot keep its etcd running")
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
    run_commands(nodes, advice(nodes, Advice.START_OR_REPLACE_NODE, 2, "does not respond"))
    nodes.start(2)
    step = advice(nodes, Obstacle.REPLACED, 2, "was replaced")

    nodes.stop(2)
    delete_named_folder(step)
    nodes.start(2)
    assert_recovers(nodes, job_id)


OUTDATED_RELET = """
import sys, relet.store.cluster.log as log
log.FORMAT = 0  # Every log entry now has a newer format.
import relet.cli
relet.cli.main(sys.argv[sys.argv.index("cluster"):])
"""


def test_a_node_with_an_outdated_relet_catches_up_after_an_upgrade(nodes: LocalCluster):
    nodes.kill(3)
    job_id = enqueue(nodes, 1)
    nodes.start(3, [sys.executable, "-c", OUTDATED_RELET])
    advice(nodes, Obstacle.RELET_VERSION, 3, "an entry from a newer Relet")

    nodes.stop(3)
    nodes.start(3)
    assert_recovers(nodes, job_id)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /dev/full")
def test_node_recovers_from_a_full_disk_once_space_is_freed(nodes: LocalCluster):
    nodes.kill(3)
    database = nodes.folder(3).etcd / "data/member/snap/db"
    kept = database.rename(nodes.folder(3).path / "kept")
    database.symlink_to("/dev/full")  # Every write to this device fails as it does on a full disk.
    nodes.start(3)
    job_id = enqueue(nodes, 1)
    advice(nodes, Obstacle.ETCD_DISK_FULL, 3, "cannot keep its etcd running: no space left on device")

    kept.replace(database)
    assert_recovers(nodes, job_id)


@pytest.mark.skipif(sys.platform != "linux", reason="limits of another process can be set only on Linux")
def test_node_retries_downloading_the_database_once_it_has_enough_disk_space(nodes: LocalCluster):
    job_id = replicated_job(nodes)
    pid = nodes.running[2].process.pid
    before = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (4096, before[1]))
    nodes.folder(2).replica.unlink()
    advice(nodes, Obstacle.COPY, 2, "could not get one from node")

    resource.prlimit(pid, resource.RLIMIT_FSIZE, before)
    assert_recovers(nodes, job_id)


def test_starting_node_waits_until_it_can_check_its_clock_against_a_peer(nodes: LocalCluster):
    job_id = enqueue(nodes, 1)
    nodes.kill(1)
    # Their etcd processes go on, so node 1 has a majority. It is as if a firewall blocked only their first ports.
    for node in others(1):
        nodes.running[node].process.send_signal(signal.SIGSTOP)
    nodes.start(1)
    advice(nodes, Obstacle.STARTING, 1, "has not compared its clock")
    advice(nodes, Advice.START_NODE, 3, "does not respond")

    nodes.thaw(2)
    nodes.thaw(3)
    assert_recovers(nodes, job_id)


def test_cluster_recovers_from_a_wrong_or_changed_node_address(nodes: LocalCluster):
    job_id = enqueue(nodes, 3)
    original = nodes.cluster.config.nodes
    moved = (*original[:2], free_addresses()[2])
    edit_cluster_file(nodes, nodes=moved)
    assert f"as {original[2]}, but cluster.toml says {moved[2]}" in advice(nodes, Advice.ADDRESS_DIFFERS)
    edit_cluster_file(nodes, nodes=original)
    assert_recovers(nodes, job_id)

    nodes.kill(3)
    edit_cluster_file(nodes, nodes=moved)
    nodes.start(3)
    eventually(lambda: nodes.statuses(3))
    step = advice(nodes, Advice.ONE_NODE_MOVED)

    nodes.stop(3)
    run_commands(nodes, step)
    delete_named_folder(step)
    nodes.start(3)
    assert_recovers(nodes, job_id)


def test_cluster_logs_can_be_read_from_a_machine_outside_the_cluster(nodes: LocalCluster, tmp_path: Path):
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


NOISY_TASKS = """
import logging
from relet import App

app = App()

@app.routine(every="1d")
def report() -> None:
    logging.getLogger("shop").warning("signed in with password=hunter2secret")
"""


def test_cluster_logs_show_the_redacted_lines_of_workers(nodes: LocalCluster, tmp_path: Path):
    elsewhere = Cluster(tmp_path / "cluster.toml", nodes.cluster.config)
    elsewhere.write()
    (tmp_path / "noisy.py").write_text(NOISY_TASKS)
    relet = [sys.executable, "-m", "relet"]
    worker = [*relet, "worker", "-A", "noisy", "--burst", "--url", nodes.cluster.url(2)]
    subprocess.run(worker, cwd=tmp_path, check=True)

    shown = subprocess.check_output([*relet, "cluster", "logs", "--url", elsewhere.url(1), "--json"], text=True)

    lines = json.loads(shown)["lines"]
    for text in ("shop: signed in", "noisy.report succeeded"):
        assert [(line["node"], line["source"]) for line in lines if text in line["message"]] == [(2, "worker")]
    assert "hunter2secret" not in shown


def test_joining_node_reports_each_setup_problem_until_it_is_fixed(unstarted: LocalCluster, tmp_path: Path):
    nodes, addresses = unstarted, unstarted.cluster.addresses
    with socket.socket() as other_program:
        other_program.bind(addresses[2].peer)
        nodes.start(2)
        advice(nodes, Obstacle.JOINING, 2, "is waiting to join")
        nodes.start(1)
        advice(nodes, Obstacle.PORTS, 2, f"cannot listen on port {addresses[2].peer.port}")
        advice(nodes, Obstacle.UNOPENED, 1, "is waiting for a second node")
        nodes.start(3, wrapped_etcd(tmp_path / "etcd", version="3.99.0"))
        advice(nodes, Obstacle.ETCD_VERSION, 3, "refuses to start etcd 3.99.0: node 1 is at version 3.")
        closed = [addresses[3].client.port, addresses[3].peer.port]
        eventually(lambda: request_port_check(addresses[1], client_tls_context(nodes.cluster), addresses[3]) == closed)
        wrapped_etcd(tmp_path / "etcd")
        job_id = enqueue(nodes, 3)
    assert_recovers(nodes, job_id)


def test_cluster_recovers_after_etcd_runs_out_of_space(nodes: LocalCluster, tmp_path: Path):
    """The log fills up while the third node is down. Starting that node lets the cluster write again."""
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
        return "space alarm" in health.nodes[0].problem and not health.is_healthy

    eventually(fill_log)
    advice(nodes, Obstacle.LOG_FULL, 1, "space alarm")

    nodes.start(3, small_quota)
    enqueue(nodes, 1)
    assert_recovers(nodes, job_id)
    nodes.close()


def create_new_cluster(nodes: LocalCluster, step: str) -> None:
    """Stop the nodes in the order that the next step names, and run its `relet cluster init`."""
    (last,) = map(int, re.findall(r"node (\d) last", step))
    nodes.kill(*(node for node in (*others(last), last) if node in nodes.running))
    run_commands(nodes, step)
    nodes.reload()


def assert_restores(nodes: LocalCluster, step: str, job_id: bytes) -> None:
    create_new_cluster(nodes, step)
    for node in NODES:
        nodes.start(node)
    assert_recovers(nodes, job_id)


def test_a_cluster_whose_addresses_have_all_changed_can_be_restored(nodes: LocalCluster):
    job_id = replicated_job(nodes)
    nodes.close()
    edit_cluster_file(nodes, nodes=tuple(free_addresses()))
    moved = nodes.cluster.config
    nodes.start(1)
    create_new_cluster(nodes, advice(nodes, Advice.SEVERAL_NODES_MOVED, 1, "sees no majority"))

    # One machine has not received the new file.
    outdated = Cluster(nodes.cluster.file.with_name("outdated.toml"), moved)
    outdated.write()
    nodes.running[3] = NodeProcess(outdated.url(3), print)
    advice(nodes, Obstacle.OTHER_CLUSTER, 3, "uses a different cluster.toml")
    nodes.stop(3)
    for node in NODES:
        nodes.start(node)
    assert_recovers(nodes, job_id)


def test_a_cluster_with_a_corruption_alarm_can_be_restored(nodes: LocalCluster):
    job_id = replicated_job(nodes)
    with etcd_of(nodes, 1) as etcd:
        member = eventually(lambda: etcd.call("maintenance/status")).header.member_id
        eventually(
            lambda: etcd.call("maintenance/alarm", {"action": "ACTIVATE", "memberID": member, "alarm": "CORRUPT"})
        )

    run_commands(nodes, advice(nodes, Obstacle.ETCD_ERROR, 1, "CORRUPT"))
    assert_restores(nodes, advice(nodes, Advice.ETCD_ERROR_STAYS, 1, "CORRUPT"), job_id)


def test_a_cluster_whose_three_replicas_differ_can_be_restored_from_one(nodes: LocalCluster):
    job_id = replicated_job(nodes)
    nodes.kill(3)
    for node in NODES:
        stray_row = f"replace into relet_done_last values ('stray', {node})"
        rows(nodes.folder(node).replica, f"pragma busy_timeout = 60000; {stray_row}")
    eventually(lambda: len(nodes.compare()) == 2)
    step = advice(nodes, Advice.REPLICAS_DIFFERED)
    nodes.start(3)
    nodes.wait()
    run_commands(nodes, step, Exit.UNHEALTHY)

    assert_restores(nodes, advice(nodes, Advice.ALL_REPLICAS_DIFFER), job_id)
    assert are_equal(nodes)


def test_restore_instructions_recover_a_cluster_that_lost_two_disks(nodes: LocalCluster):
    """A restore takes long. All three next steps give the same instructions, so the test follows them once."""
    job_id = replicated_job(nodes)
    edit_cluster_file(nodes, expires=datetime.now(UTC).date() + timedelta(30))
    nodes.lose_disk(2)
    nodes.lose_disk(3)
    step = advice(nodes, Advice.MAJORITY_LOST)
    instructions = step[step.index("stop all") :]
    assert instructions in advice(nodes, Advice.KEY_EXPIRES)

    nodes.kill(1)
    edit_cluster_file(nodes, expires=date(2020, 1, 1))
    nodes.start(1)  # A node signs its certificate when it starts.
    context = client_tls_context(nodes.cluster)
    eventually(lambda: "certificate has expired" in str(poll_nodes(nodes.cluster, context, [1])))
    assert instructions in advice(nodes, Advice.KEY_EXPIRED)

    assert_restores(nodes, instructions, job_id)
