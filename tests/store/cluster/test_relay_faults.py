"""Lose the reply of a real relay, and kill or freeze its node before and after the append."""

import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from uuid import uuid4

import msgspec
import pytest

from relet import App
from relet.clock import HOUR, SECOND
from relet.errors import OutcomeUnknown
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.store.cluster.certificates import client_tls_context
from relet.store.cluster.channel import Channel, ErrorResponse
from relet.store.cluster.config import NODES
from relet.store.cluster.local import LocalCluster
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.node.run import MAX_RELAY_CONNECTIONS
from relet.store.cluster.relay_calls import MAX_CALL_BYTES, RELAY_PATH, RelayOutcome, RelayReply
from relet.store.cluster.replica import connect
from relet.store.open import open_store
from tests.store.cluster.helpers import are_equal, eventually, others, rows, use_relay
from tests.store.helpers import Worker, decide, news, put, put_new
from tests.support.pages import ROOT

pytestmark = pytest.mark.system

FAULTS = ["reply disconnect", "before kill", "after kill", "before freeze", "after freeze"]


class Faulty:
    """A cluster whose relay fails on request."""

    def __init__(self, nodes: LocalCluster, order: Path) -> None:
        self.nodes = nodes
        self._order = order
        self._killed: list[int] = []

    def repair(self) -> None:
        """Bring back the node that a fault has hit, and wait until its relay has dealt with what it was sent."""
        nodes = self.nodes
        nodes.kill(*self._killed)  # The killed process may still be exiting.
        self._killed = []
        for node in NODES:
            program = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.store.cluster.faulty_relay"]
            nodes.start(node, [*program, str(self._order)])
            nodes.thaw(node)
        nodes.wait()
        assert are_equal(nodes)

    def arm(self, node: int, fault: str) -> None:
        relay = use_relay(self.nodes, node)
        self._killed = [relay] if fault.endswith("kill") else []
        self._order.write_text(fault)

    @property
    def has_struck(self) -> bool:
        return not self._order.exists()

    def term(self, node: int) -> int:
        return sum(rows(self.nodes.folder(node).replica, "select n from relet_counter where name = 'relay'"))


@pytest.fixture(scope="module")
def faulty(etcd: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Faulty]:
    folder = tmp_path_factory.mktemp("cluster")
    with closing(LocalCluster(folder, print)) as nodes:
        made = Faulty(nodes, folder / "fault")
        made.repair()
        yield made


@pytest.fixture
def node(faulty: Faulty) -> int:
    """Return a node that does not lead."""
    return others(faulty.nodes.leader())[0]


@pytest.mark.parametrize("fault", FAULTS)
def test_enqueue_succeeds_once_although_the_relay_fails(faulty: Faulty, node: int, fault: str):
    queue, term = uuid4().hex, faulty.term(node)
    with App(faulty.nodes.url(node)) as app:
        faulty.arm(node, fault)
        job = app.enqueue_by_name("t", {}, queue=queue)
        assert faulty.has_struck
        assert faulty.term(node) > term
        assert [found.id for found in app.jobs.list(queue=queue)] == [job.id]
        app.jobs.cancel(job.id)
        app.jobs.delete(job.id)
        faulty.repair()
        assert not app.jobs.list(queue=queue)


@pytest.mark.parametrize("fault", FAULTS)
def test_worker_learns_for_good_whether_its_lost_turn_has_run(faulty: Faulty, node: int, fault: str):
    queue = uuid4().hex
    with closing(open_store(faulty.nodes.url(node))) as store:
        worker = Worker(store, queues=[queue], lease_us=HOUR)
        first, second = put(store, *news(2, queue=queue))
        settle = decide(worker.take(), Ended.SUCCESS)
        faulty.arm(node, fault)
        with pytest.raises(OutcomeUnknown):
            worker.turn([settle], request=worker.want())
        assert faulty.has_struck

        has_run = not fault.startswith("before")
        held = ((second if has_run else first, 1),)
        assert store.poll_session(worker.id).held == held
        faulty.repair()
        assert store.poll_session(worker.id).held == held
        assert eventually(lambda: worker.settle(settle)) == (
            SettleAnswer.REPLAYED if has_run else SettleAnswer.ACCEPTED,
        )


def test_other_nodes_write_by_themselves_while_the_relays_replica_is_locked(faulty: Faulty, node: int):
    nodes, term = faulty.nodes, faulty.term(node)
    with closing(open_store(nodes.url(node))) as store, closing(connect(nodes.folder(nodes.leader()).replica)) as lock:
        lock.execute("begin immediate")
        use_relay(nodes, node)
        for _ in range(20):
            put_new(store, queue="idle")
        lock.execute("rollback")
    assert faulty.term(node) == term  # No call has waited until it counted as lost.
    assert are_equal(nodes)


def outcome_of_garbage(channel: Channel) -> RelayOutcome:
    with channel.post(RELAY_PATH, b"garbage", 30 * SECOND) as response:
        return msgspec.msgpack.decode(response.read(), type=RelayReply).outcome


def test_relay_answers_only_the_clusters_own_certificates(faulty: Faulty, tmp_path: Path):
    cluster = faulty.nodes.cluster
    with closing(Channel(cluster.addresses[1], client_tls_context(cluster))) as channel:
        assert outcome_of_garbage(channel) is RelayOutcome.DECLINED
    for context in (ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), client_tls_context(LocalCluster(tmp_path).cluster)):
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with closing(Channel(cluster.addresses[1], context)) as channel, pytest.raises(NoAnswer) as raised:
            outcome_of_garbage(channel)
        assert not isinstance(raised.value, ErrorResponse)


@pytest.mark.parametrize(
    ("path", "length", "status"),
    [(RELAY_PATH, str(MAX_CALL_BYTES + 1), 413), (RELAY_PATH, "-1", 413), ("/relay/0.0.1", "0", 404)],
)
def test_relay_refuses_a_large_request_and_one_of_another_version(faulty: Faulty, path: str, length: str, status: int):
    cluster = faulty.nodes.cluster
    address = cluster.addresses[1]
    with closing(HTTPSConnection(address.host, address.port, context=client_tls_context(cluster))) as http:
        http.request("POST", path, headers={"Content-Length": length})
        with http.getresponse() as response:
            assert response.status == status


def test_callers_beyond_the_relays_limit_of_connections_write_by_themselves(faulty: Faulty, node: int):
    nodes, term = faulty.nodes, faulty.term(node)
    address, context = nodes.cluster.addresses[nodes.leader()], client_tls_context(nodes.cluster)
    with ExitStack() as stack:

        def connect_once_more() -> RelayOutcome:
            return outcome_of_garbage(stack.enter_context(closing(Channel(address, context))))

        with pytest.raises(ErrorResponse):
            [connect_once_more() for _ in range(MAX_RELAY_CONNECTIONS + 1)]
        with closing(open_store(nodes.url(node))) as store:
            use_relay(nodes, node)
            put_new(store, queue="idle")
        assert faulty.term(node) == term
        stack.close()
        assert eventually(connect_once_more)
