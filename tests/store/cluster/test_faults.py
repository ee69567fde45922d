"""Inject faults into real nodes while all three receive writes.

Afterwards, every acknowledged job must be in every replica, and all replicas must be equal.
"""

import json
import resource
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random
from threading import Event, Thread
from uuid import uuid4

import pytest

from relet import App
from relet.cli import main
from relet.clock import HOUR, SECOND, ManualClock
from relet.errors import Refused, SettingsError, StoreError, StoreFull, StoreUnavailable
from relet.store.backup import backup
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.channel import Channel
from relet.store.cluster.config import NODES
from relet.store.cluster.etcd import KeyValue, prefix_range
from relet.store.cluster.etcd_log import MEAN_BYTES, PAGE_REVISIONS, PART_PREFIX, QUEUE_PREFIX, EtcdLog
from relet.store.cluster.folder import NodeFolder
from relet.store.cluster.local import LocalCluster
from relet.store.cluster.log import PART_BYTES, Entry, LoggedEntry, NoAnswer, Trimmed, WriterTicket
from relet.store.cluster.members import remove_member
from relet.store.cluster.node import monitor
from relet.store.cluster.node.state import NodeContext, WriterQueue
from relet.store.cluster.obstacles import Obstacle
from relet.store.cluster.open import local_connection
from relet.store.cluster.replica import connect
from relet.store.open import open_store
from tests.store.cluster.helpers import (
    advice,
    are_equal,
    enqueue,
    etcd_of,
    eventually,
    others,
    rows,
    run_commands,
)
from tests.store.helpers import Worker, new, put_new
from tests.support.up import alive
from tests.support.waiting import until

pytestmark = pytest.mark.system


class Traffic:
    """Run one producer for each node. Each producer keeps the same store connection through all faults."""

    def __init__(self) -> None:
        self.acknowledged: dict[int, list[bytes]] = {node: [] for node in NODES}
        self.refused: dict[bytes, StoreError] = {}
        self.done = Event()

    def produce(self, node: int, url: str) -> None:
        with closing(open_store(url)) as store:
            while not self.done.wait(0.1):
                job = new(queue="traffic")
                try:
                    store.enqueue([job])
                except (StoreUnavailable, StoreFull) as error:
                    self.refused[job.id] = error
                except StoreError:
                    pass
                else:
                    self.acknowledged[node].append(job.id)

    def wait_for_writes(self, *nodes: int) -> None:
        wanted = {node: len(self.acknowledged[node]) + 2 for node in nodes}
        eventually(lambda: all(len(self.acknowledged[node]) >= count for node, count in wanted.items()))

    def wait_for_error(self, kind: type[StoreError], words: str) -> None:
        eventually(lambda: any(isinstance(one, kind) and words in str(one) for one in [*self.refused.values()]))


@pytest.fixture
def traffic(nodes: LocalCluster) -> Iterator[Traffic]:
    made = Traffic()
    with ThreadPoolExecutor(3) as pool:
        producers = [pool.submit(made.produce, node, nodes.url(node)) for node in NODES]
        try:
            made.wait_for_writes(*NODES)
            yield made
            made.wait_for_writes(*NODES)
        finally:
            made.done.set()
            for producer in producers:
                producer.result()
    assert are_equal(nodes)
    kept = set(rows(nodes.folder(1).replica, "select job_id from relet_ready"))
    assert {job for jobs in made.acknowledged.values() for job in jobs} <= kept
    assert not made.refused.keys() & kept


def test_writes_continue_when_etcd_leader_is_killed(nodes: LocalCluster, traffic: Traffic):
    nodes.kill_etcd(nodes.leader())
    traffic.wait_for_writes(*NODES)


def test_a_job_that_was_running_on_a_killed_node_is_picked_up_by_a_worker_on_another_node(
    nodes: LocalCluster, traffic: Traffic
):
    leader = nodes.leader()
    with closing(open_store(nodes.url(leader))) as there, closing(open_store(nodes.url(others(leader)[0]))) as here:
        eventually(lambda: put_new(here))
        (held,) = eventually(lambda: Worker(there, lease_us=4 * SECOND).claim(1))
        nodes.kill(leader)
        traffic.wait_for_writes(*others(leader))
        heir = eventually(lambda: Worker(here))
        (again,) = eventually(lambda: (here.reclaim_expired(), heir.claim(1))[1])
        assert (again.job_id, again.epoch) == (held.job_id, held.epoch + 1)
    nodes.start(leader)


def test_frozen_leader_is_replaced_and_rejoins(nodes: LocalCluster, traffic: Traffic):
    nodes.freeze(leader := nodes.leader())
    traffic.wait_for_writes(*others(leader))
    nodes.thaw(leader)


def test_after_a_power_loss_on_all_nodes_writes_resume_as_soon_as_two_are_back(
    nodes: LocalCluster, traffic: Traffic, tmp_path: Path
):
    # Its last report now keeps the log from being trimmed, like the report of a replica with unsynced commits.
    nodes.kill(3)
    copy, earlier = nodes.folder(1).replica, tmp_path / "earlier.db"
    traffic.wait_for_writes(1, 2)
    rows(copy, f"vacuum into '{earlier}'")
    traffic.wait_for_writes(1, 2)
    nodes.kill(1, 2)
    with (
        closing(connect(copy)) as now,
        closing(connect(earlier)) as old,
        now.raw.backup("main", old.raw, "main") as undo,
    ):
        undo.step()
    nodes.start(1)
    nodes.start(3)
    traffic.wait_for_writes(1, 3)
    nodes.start(2)


def test_node_without_majority_rejects_writes_and_serves_reads(nodes: LocalCluster, traffic: Traffic, tmp_path: Path):
    nodes.freeze(2)
    nodes.freeze(3)
    traffic.wait_for_error(StoreUnavailable, "Node 1 sees no majority since")
    assert "no majority" in backup(nodes.url(1), tmp_path / "backup.db")
    for url in (nodes.url(1), f"sqlite:///{tmp_path}/backup.db"):
        with closing(open_store(url)) as store:
            assert store.insights.job(traffic.acknowledged[1][0]) is not None
    with closing(App(nodes.url(1))) as app:
        for look_up in (lambda: app.job(uuid4()).state, lambda: app.why(uuid4()), lambda: app.dead.get(uuid4())):
            with pytest.raises(StoreUnavailable, match=r"sees no majority.*may be out of date"):
                look_up()
    for words in (["jobs", "show", "0123456789"], ["why", "nightly"], ["batches", "show", "0123456789"]):
        assert main([*words, "--url", nodes.url(1)]) == 5
    advice(nodes, Obstacle.MAJORITY, 1, "sees no majority")
    with pytest.raises(Refused, match="init --from"):
        remove_member(nodes.cluster, 3)
    nodes.thaw(2)
    nodes.thaw(3)


def test_killing_node_also_stops_its_etcd(nodes: LocalCluster, traffic: Traffic):
    etcd = int(nodes.folder(2).etcd_pid.read_text())
    nodes.running[2].process.kill()
    nodes.stop(2)
    eventually(lambda: not alive([etcd]))
    traffic.wait_for_error(StoreUnavailable, "Node 2 is not running here")
    nodes.start(2)


def test_a_node_downloads_a_new_replica_when_its_database_file_is_deleted(nodes: LocalCluster, traffic: Traffic):
    nodes.folder(2).replica.unlink()
    traffic.wait_for_writes(2)


def test_unreadable_replica_is_saved_as_damaged_and_replaced(nodes: LocalCluster):
    nodes.kill(2)
    rows(nodes.folder(2).replica, "pragma wal_checkpoint(truncate)")
    nodes.folder(2).replica.write_bytes(b"rubbish" * 1000)
    nodes.start(2)
    assert are_equal(nodes)
    assert (nodes.folder(2).path / "damaged.db").read_bytes().startswith(b"rubbish")


def test_replica_that_differs_from_the_other_two_is_saved_as_damaged_and_replaced(
    nodes: LocalCluster, traffic: Traffic
):
    stray = "select at from relet_done_last where what = 'stray'"
    rows(nodes.folder(3).replica, "pragma busy_timeout = 60000; insert into relet_done_last values ('stray', 1)")
    assert not are_equal(nodes)
    eventually(lambda: not rows(nodes.folder(3).replica, stray))
    assert rows(nodes.folder(3).path / "damaged.db", stray) == [1]


def test_node_can_rejoin_after_falling_far_behind(nodes: LocalCluster, traffic: Traffic):
    """The log entries that the node missed have been deleted, so it needs a new copy of the database."""
    nodes.kill(3)
    traffic.wait_for_writes(1, 2)
    with etcd_of(nodes, 1) as etcd:
        eventually(lambda: etcd.call("kv/compaction", {"revision": etcd.call("maintenance/status").header.revision}))
    nodes.start(3)


def test_replication_log_is_trimmed_once_all_nodes_have_synced(nodes: LocalCluster, traffic: Traffic):
    (revision,) = rows(nodes.folder(1).replica, "select revision from relet_copy")
    with etcd_of(nodes, 1) as etcd, pytest.raises(Trimmed):
        eventually(lambda: not EtcdLog(etcd, 1).entry_after(revision))


def test_a_node_that_lost_its_disk_does_not_rejoin_until_an_operator_replaces_it(nodes: LocalCluster, traffic: Traffic):
    nodes.lose_disk(1)
    nodes.start(1)
    step = advice(nodes, Obstacle.DATA_LOST, 1, "has lost its data")
    traffic.wait_for_writes(2, 3)
    assert not nodes.folder(1).etcd_pid.exists()
    run_commands(nodes, step)


@pytest.mark.skipif(sys.platform != "linux", reason="limits of another process can be set only on Linux")
def test_node_with_full_disk_rejects_writes_while_others_continue(nodes: LocalCluster, traffic: Traffic):
    pid = nodes.running[2].process.pid
    before = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (4096, before[1]))
    traffic.wait_for_error(StoreFull, "Node 2")
    advice(nodes, Obstacle.DISK_FULL, 2, "cannot write to its replica")
    traffic.wait_for_writes(1, 3)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, before)


STOPS_ITSELF = """
import os, signal, sys, relet
with relet.App(sys.argv[1]).transaction() as db:
    db.execute("create table late (id integer primary key)")
    print("writing", flush=True)
    os.kill(os.getpid(), signal.SIGSTOP)
"""


def test_process_frozen_in_the_middle_of_a_write_does_not_block_other_nodes(nodes: LocalCluster, traffic: Traffic):
    command = [sys.executable, "-c", STOPS_ITSELF, nodes.url(2)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            assert process.stdout.readline() == "writing\n"
            traffic.wait_for_writes(1, 3)
            process.send_signal(signal.SIGCONT)
            assert "Nothing was written" in process.stdout.read()
        finally:
            process.kill()
    assert rows(nodes.folder(2).replica, "select name from sqlite_master where name = 'late'") == []


def test_a_process_that_died_while_queued_to_write_does_not_block_writes_on_other_nodes(
    nodes: LocalCluster, traffic: Traffic
):
    with etcd_of(nodes, 2) as etcd:
        eventually(lambda: EtcdLog(etcd, 2).join(WriterTicket("dead", HOUR)))
    traffic.wait_for_writes(1, 3)


def test_monitor_waits_for_a_frozen_node_only_until_its_turn_ends(
    nodes: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    frozen, observer = others(nodes.leader())
    monkeypatch.setattr(monitor, "STATUS_TIMEOUT_US", HOUR)
    clock = ManualClock()
    queue = WriterQueue(observer, clock)
    tickets = [
        KeyValue(QUEUE_PREFIX + b"%d/writer" % node, b"%d" % SECOND, create_revision=place)
        for place, node in enumerate((frozen, observer), 1)
    ]
    queue.reset(tickets, len(tickets))
    assert queue.holder().node == frozen
    clock.advance(SECOND // 2)
    nodes.freeze(frozen)
    with NodeFolder(tmp_path / "state", observer).locked() as state, etcd_of(nodes, observer) as etcd:
        context = NodeContext(nodes.cluster, nodes.folder(observer), state, clock, lambda *_, **__: None)
        monkeypatch.setattr(context, "etcd", lambda: etcd)  # A monitor never closes its connection.
        check = Thread(target=monitor.Monitor(context, queue).step, daemon=True)
        check.start()
        until(lambda: not check.is_alive())
    nodes.thaw(frozen)


def test_very_large_transaction_is_replicated_to_all_nodes(nodes: LocalCluster):
    def write() -> bool:
        with closing(open_store(nodes.url(1))) as store:
            own = store.begin()
            own.connection.execute("create table if not exists large (id integer primary key, data)")
            own.connection.execute("replace into large values (1, ?)", (Random(1).randbytes(9_500_000),))
            own.commit()
        return True

    nodes.kill(3)
    eventually(write)
    for _ in range(2 * PAGE_REVISIONS):
        enqueue(nodes, 2)
    nodes.start(3)
    with etcd_of(nodes, 1) as etcd:
        assert eventually(lambda: etcd.call("kv/range", prefix_range(PART_PREFIX))).kvs == ()
    assert are_equal(nodes)
    nodes.kill(2)
    nodes.start(2)
    nodes.wait()
    assert rows(nodes.folder(2).replica, "select length(data) from large") == [9_500_000]


def test_large_write_is_recognized_as_committed_after_its_reply_is_lost(nodes: LocalCluster):
    nodes.kill(3)  # This keeps the log from being trimmed.
    with local_connection(nodes.cluster) as db:

        def append_twice() -> bool:
            db.catch_up()
            after = db.position()
            data = Entry(1, Random(after.number).randbytes(PART_BYTES + 1), after.layout).encode()
            if not isinstance(first := db.writer.append(after, data, SECOND), LoggedEntry):
                return False
            assert db.writer.resolve(after, data, NoAnswer("the reply was lost")) == first
            return True

        eventually(append_twice)
        db.writer.leave()
    nodes.start(3)
    assert are_equal(nodes)


def test_store_prompts_etcd_to_free_memory_after_a_large_write(nodes: LocalCluster):
    def requests() -> int:
        channel = Channel(nodes.cluster.addresses[1].client, client_tls_context(nodes.cluster))
        with closing(channel), channel.post("/v3/maintenance/status", b"{}", 30 * SECOND) as response:
            return int(json.load(response)["raftIndex"])

    def write() -> bool:
        before = requests()
        with closing(open_store(nodes.url(1))) as store:
            put_new(store, queue="idle", args=f'"{Random(1).randbytes(200 * MEAN_BYTES).hex()}"')
        return requests() - before > 200

    eventually(write)


TEN_MINUTES_AHEAD = """
import sys, time, relet.cli
time.time_ns = lambda real=time.time_ns: real() + 600 * 10**9
relet.cli.main(sys.argv[sys.argv.index("cluster"):])
"""


def test_node_that_starts_with_a_wrong_clock_never_accepts_a_write(nodes: LocalCluster, traffic: Traffic):
    nodes.kill(3)
    traffic.refused.clear()
    traffic.wait_for_error(StoreUnavailable, "Node 3 is not running")
    accepted = len(traffic.acknowledged[3])
    nodes.start(3, [sys.executable, "-c", TEN_MINUTES_AHEAD])
    traffic.wait_for_error(StoreUnavailable, "Node 3 has a clock that is more than 10 s ahead")
    advice(nodes, Obstacle.CLOCK, 3, "has a clock")
    traffic.wait_for_writes(1, 2)
    assert len(traffic.acknowledged[3]) == accepted
    nodes.kill(3)
    nodes.start(3)


FORKS = """
import os, sys, threading, uuid, relet
app = relet.App(sys.argv[1])
@app.task(name="forked", queue="forked")
def task(): ...
def ask():
    store = app.open_store()
    while True:
        store.insights.job(uuid.uuid4().bytes)
task.enqueue()
threading.Thread(target=ask, daemon=True).start()
for _ in range(10):
    if not (child := os.fork()):
        task.enqueue()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
task.enqueue()
os._exit(0)
"""


def test_process_can_fork_and_enqueue_while_another_thread_queries_the_cluster(nodes: LocalCluster):
    subprocess.run([sys.executable, "-c", FORKS, nodes.url(2)], check=True, timeout=100)
    assert rows(nodes.folder(2).replica, "select count(*) from relet_ready where queue = 'forked'") == [12]


def test_every_port_requires_client_certificate(nodes: LocalCluster):
    context, address = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), nodes.cluster.addresses[1]
    context.load_verify_locations(nodes.folder(1).authority)
    for port in (address, address.client, address.peer):
        with pytest.raises(NoAnswer) as refused, Channel(port, context).post("/status", b"", 30 * SECOND):
            pass
        assert isinstance(refused.value.__cause__, ssl.SSLError | ConnectionError)


def test_replica_cannot_be_opened_as_plain_sqlite_store(nodes: LocalCluster):
    with pytest.raises(SettingsError, match="replica of a cluster"):
        open_store(f"sqlite:///{nodes.folder(1).replica}")
