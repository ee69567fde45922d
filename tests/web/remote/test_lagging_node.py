"""A load balancer sends a remote worker's requests to two nodes of a cluster, and one node's replica lags behind."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from relet import App, State
from relet.job.settlement import SettleAnswer
from relet.runtime.events import silent
from relet.store.cluster.store import ClusterStore
from relet.web.remote.protocol import NewSession, RemoteJob, RunReport, TurnAnswer, TurnRequest
from relet.web.remote.server import RemoteCall, RemoteServer
from relet.web.remote.sessions import open_session
from relet.web.remote.turn import RemoteTurn
from relet.web.visitor import Role, Visitor
from tests.store.helpers import put_new
from tests.store.simulated_cluster import ClusterBed


class TwoNodes:
    """Two web servers, and a remote worker that both of them know."""

    def __init__(self, bed: ClusterBed, app: App) -> None:
        self.replica = bed.db()
        self.current, self.lagging = (
            RemoteCall(app, store, Visitor("ann", Role.ADMIN, "token"), b"", server=RemoteServer(app, silent))
            for store in (bed.open(), ClusterStore(self.replica, ""))
        )
        self._session = open_session(self.current, NewSession(worker="node", tasks=["resize"])).session
        self.job_id = put_new(self.current.store, "resize")
        self.request(self.lagging)
        self.replica.reads_lag = True

    def request(self, node: RemoteCall, **fields: Any) -> TurnAnswer:
        return RemoteTurn(node, TurnRequest(session=self._session, **fields)).take()

    def claim(self) -> RemoteJob:
        (job,) = self.request(self.current, take=1, holding=[]).jobs
        return job


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[TwoNodes]:
    with closing(ClusterBed()) as bed, App(f"sqlite:///{tmp_path}/unused.db", clock=bed.clock) as app:

        @app.task(name="resize", executor="remote")
        def resize() -> None: ...

        yield TwoNodes(bed, app)


def test_node_that_has_not_seen_a_claim_saves_its_result(nodes: TwoNodes):
    job = nodes.claim()

    answer = nodes.request(nodes.lagging, done=[RunReport(job=job.job, claim=job.claim)])

    assert answer.answers == [SettleAnswer.ACCEPTED]
    assert nodes.current.store.insights.job(nodes.job_id).state is State.SUCCEEDED


def test_node_that_has_not_seen_a_claim_lets_its_job_go_on(nodes: TwoNodes):
    job = nodes.claim()

    assert nodes.request(nodes.lagging, holding=[(job.job, job.claim)]).cancel == []


def test_node_that_has_not_seen_a_result_does_not_send_its_job_again(nodes: TwoNodes):
    job = nodes.claim()
    nodes.replica.follow()
    nodes.request(nodes.current, done=[RunReport(job=job.job, claim=job.claim)])

    assert nodes.request(nodes.lagging, take=1, holding=[]).jobs == []
