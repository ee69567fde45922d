"""A customer who is erased on one node is gone from all of them."""

import pytest

from relet import App, Context, Limit
from tests.app.work import work_off
from tests.store.cluster.helpers import are_equal

pytestmark = pytest.mark.system


def test_customer_is_erased_on_every_node(nodes):
    with App(nodes.url(1)) as app, App(nodes.url(2)) as operator:

        @app.task(customer="{who}", limits=[Limit("crm", concurrency=1, per="customer")])
        def sync(ctx: Context, who: int) -> None:
            ctx.cost("1")

        for who in (7, 8):
            app.limits["crm"].set(key=who, concurrency=2)
            sync.enqueue(who)
            work_off(app)
            sync.options(delay="1h").enqueue(who)
            app.schedules.upsert(f"sync-{who}", sync.call(who), every="1d")
            app.customers.pause(who)

        assert operator.customers.erase(7, dry_run=True).jobs == 2
        erasure = operator.customers.erase(7)
        assert (erasure.jobs, erasure.schedules, erasure.left, erasure.done) == (2, 1, {}, True)
        assert [job.args["who"] for job in operator.jobs.list()] == [8, 8]
        assert [hold.value for hold in operator.customers.holds()] == ["8"]
        assert operator.costs.total(since="24h").get("USD") == 2
    assert are_equal(nodes)
