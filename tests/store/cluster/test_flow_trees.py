"""A flow's tree can be read, and its flows retried, from another node."""

import pytest

from relet import App
from tests.operations.test_flow_trees import Library
from tests.support.actions import work_until_idle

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
