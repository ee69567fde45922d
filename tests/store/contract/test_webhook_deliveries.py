"""Creating, resending and pruning one webhook delivery leaves the other deliveries and webhooks as they are."""

import pytest

from relet.clock import DAY, MS
from relet.errors import Refused
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.job.webhook import QUEUE, TASK
from relet.store.port.store import Store
from relet.store.port.webhooks import DeliveryResult
from tests.store.beds import Bed
from tests.store.contract.test_webhooks import ADDRESS, allow, listen, messages
from tests.store.helpers import IDS, Worker, news, put, put_new


def attempted(store: Store, webhook: str = "w", status: int = 500) -> bytes:
    """Create a delivery with one attempt. The job that sends it remains unfinished."""
    delivery = IDS.job()
    store.send_webhook(webhook, "webhook.test", delivery)
    result = DeliveryResult(MS, status, error="" if status == 200 else f"answered {status}")
    store.finish_delivery_attempt(delivery, store.begin_delivery_attempt(delivery), result)
    return delivery


def dropped(store: Store) -> bytes:
    delivery = attempted(store)
    store.cancel(delivery, "", "ann", 0)
    return delivery


def states(store: Store) -> dict[bytes, str]:
    return {row.id: row.state for row in store.insights.deliveries()}


def test_webhook_deliveries_are_created_in_batches_without_losing_events(store: Store):
    listen(store)
    jobs = put(store, *news(5))
    for job_id in jobs:
        store.cancel(job_id, "", "ann", 0)

    assert store.create_deliveries(IDS.jobs, 2) == 2
    assert [row.job_id for row in store.insights.deliveries()] == [jobs[1], jobs[0]]
    assert [row.job_id for row in messages(store)] == jobs


def test_successful_delivery_does_not_reset_the_failures_of_another_webhook(store: Store):
    for name in ("down", "up"):
        listen(store, name=name)
        attempted(store, name)
    attempted(store, "up", 200)

    found = [(row.failures, row.error, row.delivered_at) for row in store.insights.webhooks()]
    assert found == [(1, "answered 500", None), (0, None, store.now())]


def test_resending_a_delivery_does_not_make_other_deliveries_pending(store: Store):
    listen(store)
    resent, bystander = dropped(store), dropped(store)
    assert store.resend(resent, IDS.job())
    assert states(store) == {resent: "pending", bystander: "dropped"}


@pytest.mark.parametrize("fate", ["deleted", "disabled"])
def test_delivery_cannot_be_resent_to_a_deleted_or_disabled_webhook(store: Store, fate: str):
    listen(store, name="active")
    listen(store)
    delivery = dropped(store)
    assert store.delete_webhook("w") if fate == "deleted" else store.disable_webhook("w", "ann", "")

    with pytest.raises(Refused, match=fate):
        store.resend(delivery, IDS.job())
    assert states(store) == {delivery: "dropped"}


def test_job_callback_can_be_resent_while_all_webhooks_are_disabled(store: Store):
    listen(store)
    store.disable_webhook("w", "ann", "")
    assert not store.webhook_backlog().listening
    store.cancel(put_new(store, options=Options(notify=ADDRESS)), "", "ann", 0)
    (delivery,) = messages(store)
    store.cancel(delivery.sender_id, "", "ann", 0)

    assert store.resend(delivery.id, IDS.job())
    assert states(store) == {delivery.id: "pending"}


@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.REJECT])
def test_webhook_delivery_records_which_run_of_the_job_triggered_it(store: Store, ended: Ended):
    worker = Worker(store)
    for earlier in (Ended.SUCCESS, Ended.REJECT):
        put_new(store)
        worker.end(worker.take(), earlier)
    job_id = put_new(store, options=Options(notify=ADDRESS))
    worker.bury(worker.take())
    store.retry_dead(job_id, None, "ann")
    worker.end(worker.take(), ended)

    assert [row.epoch for row in messages(store)] == [1, 2]


def test_deleting_a_job_with_an_unsent_webhook_does_not_block_the_webhooks_of_other_jobs(store: Store):
    deleted, kept = put(store, *news(2, options=Options(notify=ADDRESS)))
    store.cancel_many([deleted, kept], "", "ann", 0)
    assert store.delete_job(deleted)

    assert [row.job_id for row in messages(store)] == [kept]
    assert not store.webhook_backlog().told


def test_webhook_message_stays_marked_as_dropped_after_its_job_is_deleted(store: Store):
    listen(store)
    pending, delivery = attempted(store), dropped(store)
    assert store.delete_job(delivery)
    assert states(store) == {pending: "pending", delivery: "dropped"}


@pytest.mark.parametrize("resolved", [False, True])
def test_prune_deletes_a_failed_delivery_but_keeps_a_pending_one_with_its_attempts(
    store: Store, bed: Bed, resolved: bool
):
    listen(store)
    allow(store, 1)
    failed, pending = attempted(store), attempted(store, status=503)
    worker = Worker(store, tasks=[TASK], queues=[QUEUE])
    worker.bury(worker.take())
    store.resolve_dead(failed, resolved, "ann", "")
    assert states(store) == {failed: "failed", pending: "pending"}
    bed.advance(8 * DAY)

    assert store.prune_deliveries(7 * DAY, 10) == 1

    assert states(store) == {pending: "pending"}
    assert [row.status for row in store.insights.delivery_attempts(pending)] == [503]


def test_operations_on_an_unknown_webhook_delivery_id_find_and_change_nothing(store: Store):
    listen(store)
    older, unknown = attempted(store), IDS.job()

    assert store.begin_delivery_attempt(unknown) == 0
    assert store.finish_delivery_attempt(unknown, 1, DeliveryResult(MS, 200)) is None
    assert store.insights.delivery(unknown) is None
    assert store.insights.delivery_attempts(unknown) == []
    assert states(store) == {older: "pending"}
