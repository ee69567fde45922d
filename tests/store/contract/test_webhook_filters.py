"""Every kind of event goes only to the active webhooks whose events, queues and tasks match it."""

from collections.abc import Callable

import pytest

from relet.clock import SECOND
from relet.job.outcome import Ended
from relet.rules.limits.breaker import BreakerRule
from relet.rules.monitoring.cause import cause_key
from relet.rules.monitoring.health import Rules
from relet.rules.webhooks.webhook import EVENTS, TASK
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_health import record_runs
from tests.store.contract.test_schedules import declare, schedule
from tests.store.contract.test_webhooks import events, listen, outbox
from tests.store.helpers import Worker, put_new


def run(store: Store, ended: Ended | None, task: str = "send", error: str = "broken") -> bytes:
    """Run a new job in the queue "mail". If `ended` is None, its worker is killed."""
    job_id = put_new(store, task, queue="mail")
    worker = Worker(store, tasks=[task], queues=["mail"])
    claim = worker.take()
    if ended is None:
        store.reclaim(worker.id, "killed")
    else:
        worker.end(claim, ended, error=error)
    return job_id


def pause_and_resume(store: Store) -> None:
    store.pause_queue("mail", "ann", "", None)
    store.resume_queue("mail")


def disable_schedule(store: Store) -> None:
    declare(store, schedule(task="send", queue="mail"))
    store.disable_schedule("report", "ann", "")


def open_and_close(store: Store, breaker: str) -> None:
    store.declare_breakers({breaker: BreakerRule(2)}, "code")
    store.open_breaker(breaker, "ann", "")
    store.close_breaker(breaker, "ann")


BOTH = ("its-queue", "its-task")
CASES: dict[str, tuple[Callable[[Store], object], tuple[str, ...]]] = {
    "job.succeeded": (lambda store: run(store, Ended.SUCCESS), BOTH),
    "job.failed": (lambda store: run(store, Ended.FAILURE), BOTH),
    "job.dead": (lambda store: run(store, Ended.REJECT), BOTH),
    "job.recovered": (lambda store: run(store, None), BOTH),
    "job.cancelled": (lambda store: store.cancel(put_new(store, "send", queue="mail"), "", "ann", 0), BOTH),
    "cause.new": (lambda store: (run(store, Ended.REJECT), store.track_causes()), BOTH),
    "schedule.disabled": (disable_schedule, BOTH),
    "queue.paused": (pause_and_resume, ("its-queue",)),
    "queue.resumed": (pause_and_resume, ("its-queue",)),
    "breaker.opened": (lambda store: open_and_close(store, "queue:mail"), ("its-queue",)),
    "breaker.closed": (lambda store: open_and_close(store, "task:send"), ("its-task",)),
    "health.changed": (lambda store: (record_runs(store, 0, 9), store.evaluate_health(Rules())), ("its-queue",)),
}
"""For each event: a function that causes it, and the webhooks with a queue or task filter that must receive it."""


@pytest.mark.parametrize("event", CASES)
def test_event_goes_only_to_active_webhooks_whose_filters_match(bed: Bed, store: Store, event: str):
    put_new(store, "resize", queue="images")
    listen(store, name="all")
    listen(store, event, name="its-event")
    listen(store, name="its-queue", queues=["archive", "mail"])
    listen(store, name="its-task", tasks=["archive", "send"])
    listen(store, *(EVENTS.keys() - {event}), name="other-events")
    listen(store, name="other-queue", queues=["images"])
    listen(store, name="other-task", tasks=["resize"])
    listen(store, name="disabled")
    store.disable_webhook("disabled", "ann", "")
    cause, filtered = CASES[event]

    cause(store)

    assert {webhook for webhook, sent, *_ in outbox(bed) if sent == event} == {"all", "its-event", *filtered}


@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.FAILURE, Ended.REJECT, None])
def test_delivering_a_webhook_never_triggers_another_webhook(bed: Bed, store: Store, ended: Ended | None):
    listen(store)
    run(store, ended, TASK)
    store.track_causes()
    open_and_close(store, "webhook:w")
    assert outbox(bed) == []


def test_muted_error_triggers_no_webhook_about_a_new_or_recurring_failure(bed: Bed, store: Store):
    listen(store, "cause.new", "cause.returned")
    run(store, Ended.REJECT)
    assert store.mute(cause_key("send", "broken"), "ann", "") == 1
    run(store, Ended.REJECT)
    announced = run(store, Ended.REJECT, error="timeout")

    store.track_causes()

    assert outbox(bed) == [("w", "cause.new", announced, 1)]


@pytest.mark.parametrize(("resolved", "returns"), [((0,), False), ((1,), False), ((0, 1), True)])
def test_webhook_reports_an_error_as_recurring_only_after_all_its_dead_letters_were_resolved(
    bed: Bed, store: Store, resolved: tuple[int, ...], returns: bool
):
    earlier = []
    for _ in range(2):
        earlier.append(run(store, Ended.REJECT))
        bed.advance(SECOND)
    store.track_causes()
    for index in resolved:
        store.resolve_dead(earlier[index], True, "ann", "")
    listen(store, "cause.new", "cause.returned")

    run(store, Ended.REJECT)
    store.track_causes(since=store.now())

    assert events(bed) == (["cause.returned"] if returns else [])
