"""One query reports which maintenance tasks have pending work.

Work that the query misses would be delayed for minutes.
"""

import pytest

from relet.clock import SECOND
from relet.job.job import After, Options
from relet.rules.costs.budget import rule_of
from relet.rules.limits.breaker import BreakerRule
from relet.rules.monitoring.cause import cause_key
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.rules.webhooks.webhook import webhook_of
from relet.store.port.flows import NewEvent
from relet.store.port.pending_work import PendingWork
from tests.store.contract.test_budgets import cost_update
from tests.store.contract.test_health import record_runs
from tests.store.helpers import IDS, Worker, new, news, put, put_new

SOON, DEPTH = SECOND, 5 * SECOND
SECRET = "whsec_" + "A" * 32


def pending_kinds(store):
    return store.pending_work(SOON, DEPTH) - {PendingWork.DEPTH, PendingWork.READY}


def use_up_a_budget(store):
    store.set_budget("b", rule_of("b", "5 USD/day", queue="default"), "ann")
    worker, claim = taken(store)
    assert pending_kinds(store) == set()
    worker.turn(updates=cost_update(claim, "5"))


def fail_with_muted_cause(store):
    bury(store)
    store.mute(cause_key("t", "broken"), "ann", "")
    record_runs(store, failed=1)


def taken(store):
    put_new(store)
    worker = Worker(store)
    return worker, worker.take()


def in_a_transaction(store, *jobs):
    transaction = store.begin()
    store.enqueue(jobs)
    transaction.commit()


def finish_parent_of_many_children(store):
    worker, claim = taken(store)
    put(store, *news(1200, after=(After(claim.job_id),)))
    worker.end(claim)


def trigger_webhook_event(store):
    store.put_webhook(webhook_of("w", "https://w.example.com", ("*",)), SECRET, "ann")
    assert pending_kinds(store) == set()
    store.pause_queue("default", "ann", "", None)


def start_continuous_routine(store):
    store.put_schedule(Schedule(name="r", kind=ScheduleKind.ROUTINE, mode=Mode.CONTINUOUS, task="t"), "ann")
    assert pending_kinds(store) == {PendingWork.SCHEDULES}
    store.fire_due(IDS.jobs, 10)


def bury(store):
    worker, claim = taken(store)
    worker.bury(claim)


WORK = {
    "a job is due soon": (PendingWork.DUE, lambda s: put_new(s, delay_us=SOON)),
    "a pause ends soon": (PendingWork.DUE, lambda s: s.pause_queue("default", "ann", "", s.now() + SOON)),
    "a continuous run": (PendingWork.CONTINUOUS, start_continuous_routine),
    "a cancel": (PendingWork.CANCELS, lambda s: s.cancel(taken(s)[1].job_id, "", "ann", SECOND)),
    "a child of a caller": (PendingWork.UNRESOLVED, lambda s: in_a_transaction(s, new(after=(After(put_new(s)),)))),
    "an ordered job of a caller": (
        PendingWork.UNRESOLVED,
        lambda s: in_a_transaction(s, new(options=Options(order="k"))),
    ),
    "a large fan-out": (PendingWork.FAN_OUT, finish_parent_of_many_children),
    "an order key": (PendingWork.ORDER_KEYS, lambda s: put_new(s, options=Options(order="k"))),
    "a dead letter": (PendingWork.DEAD, bury),
    "a hold": (PendingWork.HOLDS, lambda s: s.put_hold("shop", "7", "", None, "ann", "")),
    "a bulk action": (PendingWork.BULK, lambda s: s.begin_bulk(IDS.job(), "{}", "ann")),
    "a budget": (PendingWork.BUDGETS, use_up_a_budget),
    "a muted cause": (PendingWork.MUTED, fail_with_muted_cause),
    "a child": (PendingWork.WAITING, lambda s: put_new(s, after=(After(put_new(s)),))),
    "news for a webhook": (PendingWork.WEBHOOKS, trigger_webhook_event),
}


@pytest.mark.slow
@pytest.mark.parametrize("work", WORK)
def test_store_reports_which_maintenance_tasks_need_to_run(store, work):
    kind, make = WORK[work]

    make(store)

    assert kind in pending_kinds(store)
    while store.continue_fan_out():
        """Finish notifying the children, so that no fan-out is left incomplete."""


def test_store_reports_pending_work_until_an_emitted_event_is_delivered(store):
    transaction = store.begin()
    store.emit(NewEvent(IDS.job(), "paid", "null", "ann"))
    transaction.commit()
    assert pending_kinds(store) == {PendingWork.FLOWS}

    store.deliver(10)

    assert pending_kinds(store) == set()


def test_only_ready_jobs_trigger_the_search_for_stuck_jobs(store):
    put(store, new(delay_us=60 * SECOND))
    assert PendingWork.READY not in store.pending_work(SOON, DEPTH)
    put(store, new())
    assert PendingWork.READY in store.pending_work(SOON, DEPTH)


def test_delayed_jobs_and_schedules_trigger_maintenance_only_when_they_are_due_soon(store, bed):
    worker, claim = taken(store)
    worker.end(claim)
    put(store, new(), new(delay_us=60 * SECOND))
    rule = Recurrence.of(every="1h")
    store.put_schedule(Schedule(name="s", kind=ScheduleKind.SCHEDULE, mode=Mode.SCHEDULED, task="t", rule=rule), "ann")
    store.fire_due(IDS.jobs, 10)
    assert pending_kinds(store) == set()

    bed.advance(60 * SECOND - SOON)
    assert pending_kinds(store) == {PendingWork.DUE}
    bed.advance(store.next_firing() - store.now() - SOON)
    assert pending_kinds(store) == {PendingWork.DUE, PendingWork.SCHEDULES}


def test_store_reports_pending_maintenance_for_a_few_minutes_after_a_job_finishes(store, bed):
    record_runs(store, 1)

    bed.advance(110 * SECOND)
    assert pending_kinds(store) == {PendingWork.ENDS}
    bed.advance(70 * SECOND)
    assert pending_kinds(store) == set()


def open_a_breaker(store, bed, worker):
    store.declare_breakers({"api": BreakerRule()}, "w")
    store.open_breaker("api", "ann", "")


SESSION_CHANGES = {
    "to drain": lambda store, bed, worker: store.request_worker_exit(worker.id, "drain"),
    "its lease lapses": lambda store, bed, worker: bed.advance(worker.lease_us),
    "it is reclaimed": lambda store, bed, worker: store.reclaim(worker.id, "killed"),
    "a breaker opens": open_a_breaker,
}


@pytest.mark.parametrize("news", SESSION_CHANGES)
def test_idle_worker_is_told_when_its_own_status_has_changed(store, bed, news):
    worker = Worker(store)
    assert PendingWork.SESSION_CHANGED not in store.pending_work(SOON, DEPTH, worker.id)

    SESSION_CHANGES[news](store, bed, worker)

    assert PendingWork.SESSION_CHANGED in store.pending_work(SOON, DEPTH, worker.id)


def test_sampling_of_queue_depths_becomes_due_once_per_interval(store, bed):
    assert store.pending_work(SOON, DEPTH) == {PendingWork.DEPTH}
    assert store.record_depths(DEPTH)
    assert store.pending_work(SOON, DEPTH) == set()

    bed.advance(DEPTH)

    assert store.pending_work(SOON, DEPTH) == {PendingWork.DEPTH}


def test_store_counts_newer_workers_with_the_same_queues_and_tasks(store, bed):
    Worker(store, "older")
    bed.advance(1)
    worker = Worker(store)
    bed.advance(1)
    Worker(store, tasks=("other",))
    Worker(store, queues=("other",))
    Worker(store, lease_us=SECOND)
    Worker(store).leave()
    store.request_worker_exit(Worker(store).id, "drain")
    bed.advance(SECOND)
    assert store.newer_peers(worker.id, 3) == 0

    for expected in (1, 2, 3, 3):
        Worker(store)
        assert store.newer_peers(worker.id, 3) == expected
