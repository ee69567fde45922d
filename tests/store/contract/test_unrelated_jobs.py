"""Cancelling, pruning and queue control act on the right jobs and queues when the store also holds others."""

from relet.clock import DAY, HOUR, SECOND
from relet.job.job import Options
from relet.job.state import State
from relet.rules.costs.budget import rule_of
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_batches import start_batch
from tests.store.contract.test_budgets import cost_update
from tests.store.contract.test_dependencies import after, error_of, state_of
from tests.store.contract.test_keyed_limits import limit, limited_job
from tests.store.contract.test_order_keys import drained, ordered
from tests.store.helpers import Worker, ids, new, news, put, put_new


def test_each_cancelled_job_keeps_its_own_reason(store: Store):
    reasons = dict(zip(put(store, *news(2)), ("duplicate", "refunded"), strict=True))
    for job_id, reason in reasons.items():
        store.cancel(job_id, reason, "ann", 0)
    assert {job_id: error_of(store, job_id) for job_id in reasons} == reasons


def test_failure_in_one_batch_does_not_start_the_failure_callback_of_another(store: Store):
    callbacks = [start_batch(store, news(2))[1]["failure"] for _ in range(2)]
    worker = Worker(store)
    worker.bury(worker.take())
    assert [state_of(store, job_id) for job_id in callbacks] == [State.READY, State.WAITING]


def test_pruning_old_jobs_keeps_a_pending_request_to_cancel_a_running_job(store: Store):
    put(store, *news(3))
    worker = Worker(store)
    succeeded, dead, running = worker.claim()
    worker.end(succeeded)
    worker.bury(dead)
    store.cancel(running.job_id, "", "ann", SECOND)
    store.prune(DAY, DAY, 100)
    assert [control.job_id for control in worker.renew().controls] == [running.job_id]


def test_unfinished_jobs_do_not_prevent_pruning_of_unrelated_old_records(store: Store, bed: Bed):
    old_batch, callbacks, old_jobs = start_batch(store, news(2))
    store.cancel_many(list(callbacks.values()), "", "ann", 0)
    old_worker = Worker(store)
    old_worker.end(old_worker.take())
    old_worker.bury(old_worker.take())
    store.resolve_dead(old_jobs[1], True, "ann", "")
    old_worker.leave()
    bed.advance(2 * DAY)
    batch, _, members = start_batch(store, news(2))
    put(store, after(members[0]), ordered(), ordered())
    Worker(store).take()

    store.prune(DAY, DAY, 100)

    assert store.insights.jobs_by_id(old_jobs) == {}
    assert store.insights.batch(old_batch) is None
    assert store.insights.session(old_worker.id) is None
    assert store.insights.members(batch) == members


def test_old_batch_is_not_pruned_while_one_of_its_jobs_is_being_retried(store: Store, bed: Bed):
    batch, callbacks, (member,) = start_batch(store, news(1))
    store.cancel_many(list(callbacks.values()), "", "ann", 0)
    worker = Worker(store)
    worker.bury(worker.take())
    bed.advance(2 * DAY)
    store.retry_dead(member, None, "ann")
    store.prune(DAY, DAY, 100)
    assert store.insights.batch(batch) is not None


def test_bulk_delete_keeps_a_finished_job_whose_result_a_child_still_needs(store: Store):
    needed, unneeded = put(store, *news(2))
    put(store, after(needed))
    worker = Worker(store)
    for claim in worker.claim():
        worker.end(claim)
    store.delete_many_finished([needed, unneeded])
    assert list(store.insights.jobs_by_id([needed, unneeded])) == [needed]


def test_due_jobs_become_ready_in_batches_of_the_given_size(store: Store, bed: Bed):
    """An unrelated job waits for a limit meanwhile."""
    put(store, limited_job())
    jobs = put(store, *news(3, delay_us=SECOND))
    bed.advance(SECOND)
    assert [store.promote(2), store.promote(2)] == [[("default", 2)], [("default", 1)]]
    assert ids(Worker(store).claim()) == jobs


def test_queue_is_reopened_only_by_the_user_who_closed_it(store: Store):
    """Other closed queues stay closed."""
    for queue in ("mail", "sms"):
        store.close_open_queue(queue, "ann", "draining")
    assert not store.reopen_queue("mail", "bob")
    assert store.reopen_queue("mail", "ann")
    assert [row.name for row in store.insights.queues() if row.closed_at is not None] == ["sms"]


def test_queue_stays_closed_while_its_budget_is_exhausted(store: Store):
    store.set_budget("claude", rule_of("claude", "1 USD/day", queue="default", on_exceeded="reject"), "ann")
    put_new(store)
    worker = Worker(store)
    worker.turn(updates=cost_update(worker.take(), "1"))
    store.promote(10)
    assert store.insights.queue("default").closed_by == "budget claude"


def test_worker_with_many_queues_skips_exactly_those_that_are_paused_now(store: Store, bed: Bed):
    queues = ["paused", "paused for an hour", "pause over", "closed"]
    put(store, *(new(queue=queue) for queue in queues))
    for queue, until in zip(queues[:3], (None, BEGINNING + HOUR, BEGINNING + SECOND), strict=True):
        store.pause_queue(queue, "ann", "", until)
    store.close_queue("closed", "ann", "")
    bed.advance(SECOND)
    worker = Worker(store, queues=[*(f"empty-{number}" for number in range(100)), *queues])
    assert [claim.queue for claim in worker.claim()] == ["pause over", "closed"]


def test_groups_of_ordered_jobs_can_be_listed_page_by_page(store: Store):
    """This applies both to the listing and to the maintenance scan."""
    put(store, *(ordered(key) for key in "abcd"))
    worker = Worker(store)
    for claim in worker.claim():
        worker.bury(claim)
    for blocked in (False, True):
        assert [row.key for row in store.insights.lines("a", 2, blocked=blocked)] == ["b", "c"]
    assert [store.sweep_lines(key, 3) for key in ("", "c")] == ["c", None]


def test_position_of_a_job_in_line_ignores_jobs_with_other_order_keys(store: Store):
    *_, last = put(store, *(ordered(key) for key in "aaabbb"))
    situation = store.insights.why(last)
    assert situation is not None
    assert situation.order is not None
    assert (situation.order.key, situation.order.others) == ("b", 1)


def test_operator_cannot_skip_an_ordered_job_while_it_is_running(store: Store):
    running, _ = put(store, ordered(), ordered())
    worker = Worker(store)
    worker.take()
    assert not store.skip_dead(running, "ann", "")
    assert worker.claim() == ()


def test_jobs_of_a_batch_are_not_pruned_while_its_callback_is_pending(store: Store, bed: Bed):
    _, _, members = start_batch(store, news(2))
    others = put(store, *news(2))
    worker = Worker(store)
    for _, dead in (members, others):
        worker.end(worker.take())
        worker.bury(worker.take())
        store.resolve_dead(dead, True, "ann", "")
    bed.advance(2 * DAY)
    store.prune(DAY, DAY, 100)
    assert set(store.insights.jobs_by_id(members + others)) == set(members)


def test_retried_job_does_not_overtake_a_job_that_waits_for_a_concurrency_slot(store: Store):
    """The retried job has a waiting child."""
    parent, head, last = put(
        store, ordered(continues=True), new(options=Options(order="k", gates=(("stripe", "", 1),))), ordered()
    )
    put(store, after(parent, hold=True))
    worker = Worker(store)
    worker.bury(worker.take())
    assert store.retry_dead(parent, None, "ann")
    limit(store, concurrency=1)
    assert drained(worker) == [head, parent, last]
