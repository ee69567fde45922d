"""Flows that are cancelled with `keep_steps` on one node are not undone by a worker on another."""

import pytest

from relet import App
from relet.store.cluster.local import LocalCluster
from tests.app.work import work_off
from tests.store.cluster.helpers import are_equal
from tests.work.flows.test_keep_steps import Shop

pytestmark = pytest.mark.system


def test_flow_keeps_its_steps_on_every_node(nodes: LocalCluster):
    with App(nodes.url(1)) as app, App(nodes.url(2)) as operator:
        shop = Shop(app)
        shop.checkout.enqueue(1)
        control = shop.checkout.enqueue(2)
        work_off(app)

        assert operator.bulk.preview("cancel", task="ship", undo_steps=True).flows_to_undo == 4
        assert operator.jobs.cancel(all=True, undo_steps=True, dry_run=True) == 6
        work_off(app)
        assert (shop.effects, app.jobs.list(state="cancelled")) == ([], []), "a rehearsal reaches no other node"
        assert operator.jobs.cancel(task="ship", args={"order": 1}, keep_steps=True) == 3
        assert operator.jobs.cancel(control.id) == 1
        work_off(app)

        assert shop.effects == ["refunded 2"] * 2
        assert all(job.state.ended for job in operator.jobs.list())
    assert are_equal(nodes)
