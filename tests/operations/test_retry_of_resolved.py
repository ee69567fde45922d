"""A resolved dead letter runs again only on request. `test_filter_parity.py` compares the interfaces."""

from contextlib import suppress

import pytest
from starlette.testclient import TestClient

from relet import Flow, JobFailed, Reject
from relet.clock import Ids
from relet.errors import Refused
from relet.operations import bulk_actions, bulk_steps
from tests.operations.test_repeats import RETRIES, Shop
from tests.work.flows.conftest import app, bed, flows_postgres, one_engine, t

__all__ = ["app", "bed", "flows_postgres", "t"]


@pytest.fixture
def shop(t):
    return Shop(t, at_most_once=False)


def resolve_failed_payment(shop):
    """Let the next payment fail, and resolve its dead letter."""
    shop.errors.append(Reject("declined"))
    shop.work()
    (letter,) = shop.app.dead.list(task="pay")
    shop.app.dead.resolve(letter.id, note="paid by hand")
    return letter


@one_engine
@pytest.mark.parametrize(
    ("path", "selection", "paid"),
    [
        ("dead/retry", {"task": "pay", "resolved": None}, []),
        ("jobs/retry", {"task": "pay", "resolved": None}, []),
        ("jobs/retry", {"state": "succeeded"}, []),
        ("dead/retry", {"task": "pay", "resolved": "any"}, [1]),
        ("dead/retry", {}, [1]),
        ("jobs/retry", {}, [1]),
        ("bulk", {}, [1]),
    ],
)
def test_resolved_dead_letter_is_retried_by_its_id_or_an_explicit_filter(shop, path, selection, paid):
    shop.pay.enqueue(1)
    letter = resolve_failed_payment(shop)
    body = (selection or {"ids": [str(letter.id)]}) | ({"verb": "retry"} if path == "bulk" else {})
    with TestClient(shop.app.dashboard(open_to_all=True, hosts=["testserver"])) as client:
        answer = client.post(f"/api/v1/{path}", json=body).json()
    assert answer["selected" if path == "bulk" else "matched"] == len(paid)
    assert shop.work() == paid


@pytest.mark.parametrize("note", ["", "known"])
def test_filter_retries_a_flow_whose_child_is_only_muted(shop, note):
    @shop.app.task(name="order")
    def order(flow: Flow) -> None:
        flow.run(shop.pay.call(1))

    order.enqueue()
    shop.errors.append(Reject("declined"))
    shop.work()
    (cause,) = [cause for cause in shop.app.dead.causes() if cause.task == "pay"]
    shop.app.dead.mute(cause.key, note=note)

    assert shop.app.dead.retry_all(task="order") == 1
    assert shop.work() == [1]


@pytest.mark.parametrize("way", RETRIES)
def test_filter_skips_the_flows_that_would_retry_a_resolved_child(shop, way):
    @shop.app.task(name="order")
    def order(flow: Flow, depth: int) -> None:
        flow.run(order.call(depth - 1) if depth else shop.pay.call(1))

    outermost = order.enqueue(2)
    resolve_failed_payment(shop)

    assert RETRIES[way](shop.app, queue="default") == 0
    assert shop.work() == []
    outermost.retry()
    assert shop.work() == [1]


def test_filter_retries_a_flow_that_no_longer_uses_its_resolved_child(shop):
    @shop.app.task(name="order")
    def order(flow: Flow) -> None:
        with suppress(JobFailed):
            flow.run(shop.pay.call(1))
        flow.run(ship.call())

    @shop.app.task(name="ship")
    def ship() -> None:
        raise Reject("sold out")

    order.enqueue()
    resolve_failed_payment(shop)

    assert shop.app.dead.retry_all(task="order") == 1
    assert shop.work() == []


def test_bulk_retry_skips_a_dead_letter_that_is_resolved_while_it_runs(shop, t, monkeypatch):
    jobs = [shop.pay.enqueue(order) for order in (1, 2)]
    shop.errors += [Reject("declined"), Reject("declined")]
    shop.work()
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
    action = shop.app.bulk.start("retry", task="pay")
    ids = Ids(t.clock)
    bulk_steps.step(t._store, action.id.bytes, ids)
    assert shop.app.bulk.get(action.id).selected == 2

    shop.app.dead.resolve(jobs[0].id)
    bulk_steps.step(t._store, action.id.bytes, ids)
    assert shop.work() == [2]


@one_engine
def test_line_retries_its_resolved_head_only_if_it_is_named(shop):
    head = shop.pay.options(order="ann").enqueue(1)
    resolve_failed_payment(shop)
    with pytest.raises(Refused, match="marked as resolved"):
        shop.app.lines["ann"].retry()
    assert shop.work() == []
    shop.app.lines["ann"].retry(head=head.id)
    assert shop.work() == [1]
