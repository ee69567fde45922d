"""Webhooks in the store: an event is recorded in the transaction that causes it, and becomes one delivery with a sender
job.
"""

from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

from relet.clock import DAY, HOUR, MS, SECOND, ManualClock
from relet.errors import Refused
from relet.job.job import After, NewJob, Options, ParentEnd
from relet.job.outcome import Ended
from relet.rules.limits.breaker import BreakerRule
from relet.rules.limits.limits import QueueRule as Limited
from relet.rules.webhooks.webhook import LIMIT, QUEUE, TASK, breaker_of, webhook_of
from relet.store.open import open_store
from relet.store.port.store import Store
from relet.store.port.values import BreakerReport, JobUpdates
from relet.store.port.webhooks import DeliveryResult, DeliveryRow
from relet.store.relational.webhooks import RESULT_UNKNOWN
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import IDS, LEASE_US, Worker, decide, new, put, put_new
from tests.support.purge import purge_queue

URL = "https://example.com/hook"
SECRET = "whsec_" + "A" * 32
ADDRESS = "https://example.net/done"


def listen(store: Store, *events: str, name: str = "w", **match: Any) -> None:
    store.put_webhook(webhook_of(name, URL, events or ("*",), **match), SECRET, "ann")


def allow(store: Store, at_once: int) -> None:
    """Allow `at_once` concurrent deliveries to each receiver."""
    store.declare_limits({LIMIT: Limited(at_once)}, "code")


def outbox(bed: Bed) -> list[tuple[str, str, bytes | None, int]]:
    """Return the pending events in order, as (webhook, event, job id, claim number)."""
    return [
        (str(webhook), str(event), job_id, int(epoch))
        for webhook, event, job_id, epoch in bed.rows(
            "select webhook, event, job_id, epoch from relet.outbox order by id"
        )
    ]


def events(bed: Bed) -> list[str]:
    return [event for _, event, _, _ in outbox(bed)]


def messages(store: Store) -> list[DeliveryRow]:
    """Turn the pending events into deliveries, and return all deliveries, oldest first."""
    store.create_deliveries(IDS.jobs, 100)
    return store.insights.deliveries()[::-1]


def claimed(store: Store, *jobs: NewJob) -> Worker:
    put(store, *jobs)
    return Worker(store)


# ── Every way in which a job finishes ──
def test_successful_job_emits_an_event_with_its_id_and_run_number(bed: Bed, store: Store) -> None:
    listen(store)
    job_id = put_new(store)
    worker = Worker(store)
    worker.end(worker.take())
    assert outbox(bed) == [("w", "job.succeeded", job_id, 1)]


def test_jobs_that_finish_in_one_transaction_each_emit_exactly_one_event(bed: Bed, store: Store) -> None:
    listen(store)
    jobs = put(store, *(new(unique=f"k{n}" if n % 2 else None) for n in range(20)))
    worker = Worker(store)
    claims = worker.claim(20)
    worker.settle(*(decide(claim, Ended.SUCCESS) for claim in claims))
    assert sorted(row[2] or b"" for row in outbox(bed)) == sorted(jobs)
    assert worker.end(claims[0]) == "replayed"
    assert len(outbox(bed)) == 20


def test_failed_attempts_and_dead_letter_emit_events(bed: Bed, store: Store) -> None:
    listen(store)
    put_new(store)
    worker = Worker(store)
    for _ in range(3):
        worker.fail(worker.take())
        bed.advance(10 * SECOND)
        store.promote(10)
    assert events(bed) == ["job.failed", "job.failed", "job.failed", "job.dead"]
    assert [epoch for *_, epoch in outbox(bed)] == [1, 2, 3, 3]


def test_job_that_is_snoozed_or_handed_back_by_its_worker_emits_no_failure_event(bed: Bed, store: Store) -> None:
    listen(store)
    put_new(store)
    worker = Worker(store)
    worker.end(worker.take(), Ended.SNOOZE, delay_us=MS)
    bed.advance(SECOND)
    store.promote(10)
    worker.end(worker.take(), Ended.RELEASE)
    worker.end(worker.take(), Ended.CANCEL)
    assert events(bed) == ["job.cancelled"]


@pytest.mark.parametrize("waits", ["ready", "scheduled", "waiting"])
def test_cancelling_a_ready_scheduled_or_waiting_job_emits_a_cancelled_event(
    bed: Bed, store: Store, waits: str
) -> None:
    listen(store)
    parent = put_new(store, "other", queue="aside")
    jobs = {"ready": new(), "scheduled": new(delay_us=HOUR), "waiting": new(after=(After(parent),))}
    job_id = put(store, jobs[waits])[0]
    store.cancel(job_id, "no", "ann", 0)
    assert outbox(bed) == [("w", "job.cancelled", job_id, 0)]


def test_purged_replaced_and_skipped_jobs_emit_cancelled_events(bed: Bed, store: Store) -> None:
    listen(store)
    put(store, new(queue="full"))
    purge_queue(store, "full", "ann", 10)
    first = put(store, new(unique="k", delay_us=HOUR))[0]
    put(store, new(unique="k", delay_us=HOUR, on_conflict="replace"))
    parent = put_new(store)
    child = put(store, new(queue="later", after=(After(parent, ParentEnd.SUCCESS),)))[0]
    store.cancel(parent, "no", "ann", 0)
    told = [job_id for _, event, job_id, _ in outbox(bed) if event == "job.cancelled"]
    assert len(told) == 4
    assert {first, parent, child} < {*told}


def test_recovering_the_jobs_of_a_dead_worker_emits_an_event_for_each(bed: Bed, store: Store) -> None:
    """A job with a pending cancel also emits `job.cancelled`."""
    listen(store)
    recovered, cancelled = put(store, new(), new())
    worker = Worker(store)
    assert len(worker.claim()) == 2
    store.cancel(cancelled, "no", "ann", 0)
    bed.advance(LEASE_US + SECOND)
    store.reclaim_expired()
    assert sorted(outbox(bed), key=str) == sorted(
        [
            ("w", "job.recovered", recovered, 1),
            ("w", "job.recovered", cancelled, 1),
            ("w", "job.cancelled", cancelled, 1),
        ],
        key=str,
    )


def test_success_webhook_is_queued_only_if_the_task_commits_its_transaction(
    bed: Bed, store: Store, other: Store
) -> None:
    listen(store)
    put(store, new(), new())
    worker = Worker(store)
    kept, undone = worker.claim()
    effects = other.begin_effects(worker.id)
    effects.roll_back()
    assert outbox(bed) == []
    effects = other.begin_effects(worker.id)
    effects.settle(decide(kept, Ended.SUCCESS), JobUpdates())
    assert outbox(bed) == [("w", "job.succeeded", kept.job_id, 1)]
    assert undone.job_id not in [row[2] for row in outbox(bed)]


# ── Events that are not about jobs ──
def test_queue_pause_and_resume_emit_events(bed: Bed, store: Store) -> None:
    listen(store)
    store.pause_queue("mail", "ann", "too many", None)
    store.pause_queue("mail", "bob", "still", BEGINNING + HOUR)
    bed.advance(2 * HOUR)
    store.promote(10)
    assert events(bed) == ["queue.paused", "queue.resumed"]
    details = bed.rows("select details from relet.outbox order by id")[0][0]
    assert '"ann"' in details
    assert '"mail"' in details


def test_breaker_opening_and_closing_emit_events(bed: Bed, store: Store) -> None:
    listen(store)
    store.declare_breakers({"stripe": BreakerRule(failures=2)}, "code")
    store.report_outcomes([BreakerReport("stripe", (-1,), (), "E")])
    assert events(bed) == []
    store.report_outcomes([BreakerReport("stripe", (-1,), (), "E")])
    store.close_breaker("stripe", "ann")
    assert events(bed) == ["breaker.opened", "breaker.closed"]


# ── Subscriptions ──
def test_webhook_receives_only_matching_events(bed: Bed, store: Store) -> None:
    listen(store, "job.succeeded", name="mail", queues=["mail"])
    listen(store, "job.succeeded", name="t", tasks=["t"])
    listen(store, "job.dead", name="dead")
    listen(store, "queue.paused", name="pauses", queues=["mail"])
    put(store, new(queue="mail"), new("u", queue="mail"), new())
    worker = Worker(store, tasks=("t", "u"), queues=("default", "mail"))
    for claim in worker.claim():
        worker.end(claim)
    store.pause_queue("default", "ann", "", None)
    store.pause_queue("mail", "ann", "", None)
    heard = sorted((webhook, event) for webhook, event, *_ in outbox(bed))
    assert heard == [
        ("mail", "job.succeeded"),
        ("mail", "job.succeeded"),
        ("pauses", "queue.paused"),
        ("t", "job.succeeded"),
        ("t", "job.succeeded"),
    ]


DEACTIVATIONS: list[Callable[[Store], bool]] = [
    lambda store: store.delete_webhook("w"),
    lambda store: store.disable_webhook("w", "ann", ""),
]


@pytest.mark.parametrize("end", DEACTIVATIONS)
def test_deleting_or_disabling_webhook_closes_its_breaker(store: Store, end: Callable[[Store], bool]) -> None:
    listen(store)
    store.declare_breakers({breaker_of("w"): BreakerRule()}, "code")
    store.open_breaker(breaker_of("w"), "ann", "it does not answer")
    assert end(store)
    found = store.insights.breaker(breaker_of("w"))
    assert found is not None
    assert found.status.opened_at is None


def test_new_webhook_applies_immediately_on_other_connections(bed: Bed, store: Store, other: Store) -> None:
    """The other connection prepared its statements before the webhook existed."""
    worker = claimed(other, new(), new())
    first, second = worker.claim()
    worker.end(first)
    listen(store)
    worker.end(second)
    assert outbox(bed) == [("w", "job.succeeded", second.job_id, 1)]


def test_jobs_that_deliver_webhooks_emit_no_events_themselves(bed: Bed, store: Store) -> None:
    listen(store)
    put(store, new(TASK, queue=QUEUE), new(TASK, queue=QUEUE))
    worker = Worker(store, tasks=(TASK,), queues=(QUEUE,))
    sent, failed = worker.claim()
    worker.end(sent)
    worker.bury(failed)
    assert outbox(bed) == []


# ── A job's own notification URL ──
def finish_job(store: Store, how: str) -> None:
    worker = Worker(store)
    if how == "success":
        worker.end(worker.take())
    elif how == "dead":
        worker.bury(worker.take())
    else:
        store.cancel(worker.take().job_id, "no", "ann", 0)
        worker.leave()


@pytest.mark.parametrize(("how", "event"), [("success", "succeeded"), ("dead", "dead"), ("cancel", "cancelled")])
def test_finished_job_creates_a_delivery_to_the_url_in_its_notify_option(store: Store, how: str, event: str) -> None:
    job_id = put(store, new(options=Options(notify=ADDRESS)))[0]
    finish_job(store, how)
    (message,) = messages(store)
    assert (message.webhook, message.url, message.event) == ("", ADDRESS, f"job.{event}")
    assert (message.job_id, message.epoch) == (job_id, 1)


def test_webhook_is_sent_again_when_a_retried_dead_job_succeeds(store: Store) -> None:
    job_id = put(store, new(options=Options(notify=ADDRESS)))[0]
    worker = Worker(store)
    worker.bury(worker.take())
    store.retry_dead(job_id, None, "ann")
    worker.end(worker.take())
    assert [(m.event, m.epoch) for m in messages(store)] == [("job.dead", 1), ("job.succeeded", 2)]


# ── Deliveries ──
def test_event_creates_exactly_one_delivery_and_a_job_that_sends_it(bed: Bed, store: Store, other: Store) -> None:
    listen(store)
    job_id = put_new(store)
    worker = Worker(store)
    worker.end(worker.take())
    assert store.webhook_backlog().told is True
    assert store.create_deliveries(IDS.jobs, 100) == 1
    assert other.create_deliveries(IDS.jobs, 100) == 0
    assert outbox(bed) == []
    (message,) = store.insights.deliveries()
    assert (message.webhook, message.event, message.job_id, message.state) == ("w", "job.succeeded", job_id, "pending")
    sender = store.insights.job(message.sender_id)
    assert sender is not None
    assert (sender.task, sender.queue) == (TASK, QUEUE)
    assert store.webhook_backlog() == (False, True, False)


def test_request_body_of_a_delivery_cannot_be_overwritten_once_it_is_saved(store: Store) -> None:
    listen(store)
    store.send_webhook("w", "webhook.test", delivery_id := IDS.job())
    first = store.save_delivery_body(delivery_id, "one", "standard")
    second = store.save_delivery_body(delivery_id, "two", "cloudevents")
    assert first is not None
    assert first == second
    assert (first.body, first.format) == ("one", "standard")


def test_delivery_attempts_are_recorded_and_a_success_resets_the_failure_count(bed: Bed, store: Store) -> None:
    listen(store)
    store.send_webhook("w", "webhook.test", delivery_id := IDS.job())
    assert store.finish_delivery_attempt(
        delivery_id, store.begin_delivery_attempt(delivery_id), DeliveryResult(5 * MS, 503, "busy", "503")
    ) == (True, 1, 0)
    bed.advance(DAY)
    assert store.finish_delivery_attempt(
        delivery_id, store.begin_delivery_attempt(delivery_id), DeliveryResult(5 * MS, None, "", "refused\0")
    ) == (True, 2, DAY)
    row = store.insights.webhook("w")
    assert row is not None
    assert (row.failures, row.failing_since) == (2, BEGINNING)
    assert store.begin_delivery_attempt(delivery_id) == 3, "this attempt never reports a result"
    assert (
        store.finish_delivery_attempt(delivery_id, store.begin_delivery_attempt(delivery_id), DeliveryResult(MS, 204))
        is None
    )
    row = store.insights.webhook("w")
    assert row is not None
    assert (row.failures, row.failing_since, row.error) == (0, None, None)
    tries = store.insights.delivery_attempts(delivery_id)
    assert [(a.n, a.status, a.error) for a in tries] == [
        (1, 503, "503"),
        (2, None, "refused\ufffd"),
        (3, None, RESULT_UNKNOWN),
        (4, 204, ""),
    ]
    delivery = store.insights.delivery(delivery_id)
    assert delivery is not None
    assert (delivery.state, delivery.attempts) == ("delivered", 4)


def test_enabling_webhook_resets_failure_count(bed: Bed, store: Store) -> None:
    listen(store)
    store.send_webhook("w", "webhook.test", delivery_id := IDS.job())
    store.finish_delivery_attempt(
        delivery_id, store.begin_delivery_attempt(delivery_id), DeliveryResult(MS, 500, "", "500")
    )
    bed.advance(7 * DAY)
    store.disable_webhook("w", "ann", "moved")
    assert store.enable_webhook("w", "ann") is True
    row = store.insights.webhook("w")
    assert row is not None
    assert (row.active, row.failures, row.failing_since) == (True, 0, None)
    assert (row.disabled_at, row.disabled_by, row.disable_reason) == (None, None, None)
    assert store.finish_delivery_attempt(
        delivery_id, store.begin_delivery_attempt(delivery_id), DeliveryResult(MS, 500, "", "500")
    ) == (True, 1, 0)


def test_disabled_webhook_gets_no_events_while_others_continue(bed: Bed, store: Store) -> None:
    for name in ("one", "two"):
        listen(store, "queue.paused", name=name)
    heard = list[tuple[int, list[str]]]()
    steps: list[Callable[[], object]] = [
        lambda: None,
        lambda: store.disable_webhook("one", "ann", ""),
        lambda: store.enable_webhook("one", "ann"),
        lambda: store.delete_webhook("two"),
        lambda: store.disable_webhook("one", "ann", ""),
        lambda: store.enable_webhook("one", "ann"),
    ]
    for n, step in enumerate(steps):
        step()
        store.pause_queue(f"q{n}", "ann", "", None)
        heard.append((n, sorted(webhook for webhook, *_ in outbox(bed))))
    assert heard == [
        (0, ["one", "two"]),
        (1, ["two", "two"]),
        (2, ["one", "two", "two", "two"]),
        (3, ["one", "one"]),
        (4, []),
        (5, ["one"]),
    ]


def test_resent_webhook_delivery_keeps_its_id_and_body(bed: Bed, store: Store) -> None:
    listen(store)
    store.send_webhook("w", "webhook.test", delivery_id := IDS.job())
    store.save_delivery_body(delivery_id, "one", "standard")
    allow(store, 5)
    with pytest.raises(Refused, match="still being sent"):
        store.resend(delivery_id, IDS.job())
    sender = Worker(store, tasks=(TASK,), queues=(QUEUE,))
    sender.bury(sender.take())
    assert [m.state for m in store.insights.deliveries(state="failed")] == ["failed"]
    again = IDS.job()
    assert store.resend(delivery_id, again) is True
    assert store.resend(delivery_id, again) is True
    (message,) = store.insights.deliveries()
    assert (message.id, message.sender_id, message.body, message.state) == (delivery_id, again, "one", "pending")
    assert store.resend(IDS.job(), IDS.job()) is False


def test_concurrent_deliveries_are_limited_separately_for_each_webhook(store: Store) -> None:
    """A slow receiver takes only a limited number of slots, so deliveries to other receivers continue."""
    allow(store, 2)
    listen(store, name="slow")
    listen(store, name="fast")
    for name in ("slow", "slow", "slow", "fast"):
        store.send_webhook(name, "webhook.test", IDS.job())
    worker = Worker(store, tasks=(TASK,), queues=(QUEUE,))
    assert len(worker.claim()) == 3


def test_prune_deletes_old_deliveries_unless_pending(bed: Bed, store: Store) -> None:
    listen(store)
    store.send_webhook("w", "webhook.test", sent := IDS.job())
    store.send_webhook("w", "webhook.test", pending := IDS.job())
    store.finish_delivery_attempt(sent, store.begin_delivery_attempt(sent), DeliveryResult(MS, 200))
    store.cancel(sent, "", "ann", 0)
    bed.advance(8 * DAY)
    assert store.prune_deliveries(7 * DAY, 100) == 1
    assert [m.id for m in store.insights.deliveries()] == [pending]
    assert bed.rows("select count(*) from relet.delivery_attempt")[0][0] == 0


def test_retention_of_a_delivery_counts_from_its_last_attempt(bed: Bed, store: Store) -> None:
    listen(store)
    store.send_webhook("w", "webhook.test", delivery := IDS.job())
    bed.advance(3 * DAY)
    store.finish_delivery_attempt(delivery, store.begin_delivery_attempt(delivery), DeliveryResult(MS, 503))
    store.cancel(delivery, "", "ann", 0)
    assert store.prune_deliveries(DAY, 100) == 0
    bed.advance(2 * DAY)
    assert store.prune_deliveries(DAY, 100) == 1


def test_deliveries_are_paginated_without_gaps(store: Store) -> None:
    listen(store)
    made = [IDS.job() for _ in range(5)]
    for delivery_id in made:
        store.send_webhook("w", "webhook.test", delivery_id)
    first = store.insights.deliveries(limit=2)
    second = store.insights.deliveries(before=first[-1].id, limit=2)
    assert [m.id for m in (*first, *second)] == made[:0:-1]
    assert store.insights.deliveries(webhook="x") == []


# ── secrets ───────────────────────────────────────────────────────────────────────────────────────────────────────────
def test_old_secret_stays_valid_for_a_while_after_the_webhook_secret_is_rotated(bed: Bed, store: Store) -> None:
    newer = "whsec_" + "B" * 32
    listen(store)
    listen(store, "job.dead")
    assert store.rotate_webhook("w", newer, HOUR, "ann") is True
    row = store.insights.webhook("w")
    assert row is not None
    assert [(s.text, s.until) for s in row.secrets] == [(newer, None), (SECRET, BEGINNING + HOUR)]
    assert row.definition.events == ("job.dead",)
    assert store.rotate_webhook("x", newer, HOUR, "ann") is False


OPERATIONS: list[Callable[[Store], bool]] = [
    lambda store: store.delete_webhook("x"),
    lambda store: store.disable_webhook("x", "ann", ""),
    lambda store: store.enable_webhook("x", "ann"),
    lambda store: store.send_webhook("x", "webhook.test", IDS.job()),
]


@pytest.mark.parametrize("operation", OPERATIONS)
def test_operations_on_unknown_webhook_return_false(store: Store, operation: Callable[[Store], bool]) -> None:
    assert operation(store) is False


def test_each_database_has_its_own_id_that_is_the_same_for_all_connections(store: Store, other: Store) -> None:
    name = store.insights.origin()
    assert len(name) == 32
    assert other.insights.origin() == name, "both stores use the same database"
    with closing(open_store("sqlite:///:memory:", ManualClock())) as elsewhere:
        assert elsewhere.insights.origin() != name
