"""Maintenance that works item by item, because one item fails, loses nothing and changes only what is due."""

from collections.abc import Callable
from typing import TypeVar

from msgspec.structs import replace

from relet.clock import ManualClock
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.rules.limits.breaker import BreakerRule
from relet.store.db.quarantine import FORGET_US, Quarantine
from relet.store.port.isolation import Selection
from tests.maintain.rig import Rig
from tests.maintain.test_quarantine import AlwaysItemByItem, Backlog
from tests.store.contract.test_several_budgets import set_budget, spend, stopped_by
from tests.store.contract.test_webhooks import listen, messages
from tests.store.helpers import Worker, decide, new, news, put, put_new
from tests.support.units import DAY, HOUR, MINUTE, SECOND

T = TypeVar("T")


def in_quarantine(rig: Rig, work: Callable[[], T]) -> T:
    rig.store.isolation = quarantine = Quarantine("test", rig.clock, rig.emit)
    with quarantine.run():
        return work()


def test_manually_paused_queue_stays_paused_when_its_budget_resets(rig: Rig):
    set_budget(rig.store, "chat", on_exceeded="reject")
    spend(rig.store, "chat", 12)
    rig.store.pause_queue("chat", "bob", "", None)
    rig.advance(DAY)
    rig.store.isolation = AlwaysItemByItem()

    rig.store.promote(10)

    assert (stopped_by(rig.store, "chat"), rig.count("queue where closed_at is not null")) == ("bob", 0)


def test_maintenance_does_not_reschedule_a_job_while_its_circuit_breaker_is_open(rig: Rig):
    rig.store.declare_breakers({"bank": BreakerRule(2)}, "code")
    rig.store.open_breaker("bank", "ann", "")
    put_new(rig.store)
    worker = Worker(rig.store)
    worker.end(worker.take(), Ended.SNOOZE, delay_us=HOUR, breaker="bank")
    due_at = rig.store.next_start()
    rig.store.isolation = AlwaysItemByItem()

    rig.store.promote(10)

    assert rig.store.next_start() == due_at


def test_delayed_jobs_without_a_tenant_get_a_fair_share_of_the_queue(rig: Rig):
    """They were enqueued before the queue had any tenant."""
    put(rig.store, *news(6, task="plain", delay_us=SECOND))
    put(rig.store, *news(6, task="acme", options=Options(fair="acme")))
    rig.advance(SECOND)
    rig.store.isolation = AlwaysItemByItem()

    rig.store.promote(10)

    claims = Worker(rig.store, tasks=["plain", "acme"]).claim(4)
    assert sorted(claim.task for claim in claims) == ["acme", "acme", "plain", "plain"]


def test_saving_a_webhook_delivery_is_retried_after_a_database_error(rig: Rig):
    for name in "abc":
        listen(rig.store, name=name)
    rig.store.pause_queue("mail", "ann", "", None)
    rig.refuse("insert", "delivery", "webhook", "b")

    for expected in (["a", "c"], ["a", "b", "c"]):
        assert sorted(row.webhook for row in in_quarantine(rig, lambda: messages(rig.store))) == expected
        rig.repair()


def test_each_budget_alert_is_sent_exactly_once_despite_a_database_error(rig: Rig):
    for name, dollars in (("bad", 12), ("good", 12), ("modest", 1)):
        set_budget(rig.store, name)
        spend(rig.store, name, dollars)
    rig.refuse("update", "budget_use", "budget", "bad")

    for expected in (["good"], ["bad"], []):
        assert [alert.name for alert in in_quarantine(rig, rig.store.take_budget_alerts)] == expected
        rig.repair()


def test_jobs_are_counted_exactly_once_despite_temporary_errors_in_saving_statistics(rig: Rig):
    pairs = [("bad", "good"), ("good", "bad"), ("good", "good")]
    for queue, task in pairs:
        put_new(rig.store, task, queue=queue)
        worker = Worker(rig.store, tasks=[task], queues=[queue])
        worker.settle(replace(decide(worker.take(), Ended.SUCCESS), ran=(queue, task, 0, 0)))
        rig.store.cancel(put_new(rig.store, task, queue=queue), "", "ann", 0)
    for column in ("queue", "task"):
        rig.refuse("insert", "figure", column, "bad")

    for counted in (pairs[2:], pairs):
        in_quarantine(rig, lambda: rig.store.count_ends(10))
        totals = rig.bed.rows("select queue, task, succeeded, cancelled from relet.figure where step_us = 0")
        assert sorted(totals) == [(*pair, 1, 1) for pair in counted]
        rig.repair()


def test_database_error_on_one_ordered_job_does_not_block_unrelated_jobs(rig: Rig):
    """The jobs were enqueued in two transactions."""
    rig.enqueue_untied(new(options=Options(order="a")), new(queue="bad", options=Options(order="b")))
    rig.enqueue_untied(new(options=Options(order="c")), new(queue="bad", options=Options(order="d")))
    rig.refuse("insert", "ready", "queue", "bad")

    for ready in (2, 4):
        in_quarantine(rig, lambda: rig.store.resolve_dependencies(10))
        assert rig.count("ready") == ready
        rig.repair()


def test_same_maintenance_error_is_reported_again_half_an_hour_later():
    backlog = Backlog([1], {1: KeyError()})
    backlog.run()
    backlog.clock.advance(FORGET_US + SECOND)
    backlog.run()
    assert backlog.reported == ["row 1", "row 1"]


def test_maintenance_waits_before_retrying_a_batch_that_failed_immediately():
    clock = ManualClock()
    began = clock.now()
    quarantine = Quarantine("test", clock, lambda *_, **__: None)
    tried_after: list[int] = []

    def attempt(_selection: Selection) -> None:
        tried_after.append(clock.now() - began)
        raise KeyError

    for us in (0, SECOND // 2, MINUTE):
        clock.advance(us)
        with quarantine.run():
            quarantine.batch("rows", attempt)
        assert quarantine.has_skipped_items

    assert tried_after == [0, MINUTE + SECOND // 2]
