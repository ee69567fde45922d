"""A flow's tree can be read, retried, cancelled and superseded from another node."""

import pytest

from relet import App, Flow
from tests.operations.test_flow_trees import Library
from tests.store.cluster.helpers import are_equal
from tests.support.actions import work_until_idle
from tests.support.waiting import until

pytestmark = pytest.mark.system


def test_tree_is_read_and_retried_on_another_node(nodes):
    with App(nodes.url(1)) as app, App(nodes.url(2)) as operator:
        library = Library(app)
        library.torn = {0}
        job = library.ingest.enqueue(0)
        work_until_idle(app)
        assert job.state == "dead"
        assert operator.dead.retry_all_from("mark_failed", task="ingest") == 1
        assert operator.job(job.id).tree().tasks["page"].ready == 1
        assert [flow.id for flow in operator.flows.list()] == [job.id]


def test_tree_is_superseded_and_cancelled_on_another_node(nodes):
    effects = []

    def declare(app: App):
        @app.task(name="embed", queue="gpu")
        def embed(revision: int) -> None:
            effects.append(f"embedded {revision}")

        @app.task(name="discard")
        def discard(revision: int) -> None:
            effects.append(f"discarded {revision}")

        @app.task(name="ingest", unique="document", on_conflict="supersede", on_cancel=discard, version=2)
        def ingest(flow: Flow, revision: int) -> None:
            embed(revision)

        return ingest

    def begin(revision: int):
        job = ingest.options(priority="high").enqueue(revision)
        until(lambda: "embed" in job.tree().tasks, 60)
        return job

    with App(nodes.url(1)) as app, App(nodes.url(2)) as web:
        declare(app)
        ingest = declare(web)
        with app.worker(queues=["default"]):
            superseded, cancelled = begin(1), begin(2)
            cancelled.cancel()
            assert [job.tree().tasks["embed"].cancelled for job in (superseded, cancelled)] == [1, 1]
            last = begin(3)
        with app.worker():
            last.result(60)
        assert effects == ["discarded 1", "discarded 2", "embedded 3"]
        assert {job.priority for job in web.jobs.list(task="embed")} == {2}
    assert are_equal(nodes)
