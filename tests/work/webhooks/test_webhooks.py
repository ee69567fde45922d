"""Test webhooks with real workers and a real receiver.

Messages are signed, retried with the same id, and never lost.
"""

import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest
from standardwebhooks import Webhook as Verifier

from relet import State
from relet.clock import Ids
from relet.rules.webhooks.webhook import TASK, webhook_of
from relet.store.port.rows import JobFilter
from relet.store.port.webhooks import DeliveryRow
from tests.support.receiver import Received, Receiver, first, silent, status
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox
from tests.work.test_processes import Process

ALLOW_LOOPBACK = {"webhook_allow": "127.0.0.0/8"}
SECRET = "whsec_" + "A" * 32
OTHER = "whsec_" + "B" * 32


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as made:
        yield made


def listen(sandbox: Sandbox, receiver: Receiver, *events: str, name: str = "w", **more: Any) -> None:
    sandbox.store.put_webhook(webhook_of(name, receiver.url, events or ("*",), **more), SECRET, "ann")


def verified(received: Received, secret: str = SECRET) -> dict[str, Any]:
    """Verify the signature with an independent library and return the payload. Raises if the signature is wrong."""
    found: dict[str, Any] = Verifier(secret).verify(received.body, received.headers)
    return found


def sent(sandbox: Sandbox, state: str = "delivered") -> list[DeliveryRow]:
    return sandbox.store.insights.deliveries(state=state)


@pytest.mark.slow
def test_successful_job_sends_a_signed_webhook_with_its_result_and_the_delivery_is_recorded(
    any_sandbox: Sandbox, receiver: Receiver
) -> None:
    receiver.reply = status(200, text="thanks")
    listen(any_sandbox, receiver, "job.succeeded")
    any_sandbox.worker(**ALLOW_LOOPBACK)
    job = tasks.add.enqueue(1, 2)
    (delivery,) = until(lambda: sent(any_sandbox))
    (received,) = receiver.received
    body = verified(received)
    assert body["type"] == "job.succeeded"
    assert (body["data"]["id"], body["data"]["result"], body["data"]["claim"]) == (str(job.id), 3, 1)
    assert received.headers["webhook-id"] == f"msg_{delivery.id.hex()}"
    assert received.headers["content-type"] == "application/json"
    (attempt,) = any_sandbox.store.insights.delivery_attempts(delivery.id)
    assert (attempt.status, attempt.answer, attempt.error) == (200, "thanks", "")


@pytest.mark.slow
def test_failed_delivery_is_retried_with_same_id_and_body(any_sandbox: Sandbox, receiver: Receiver) -> None:
    receiver.reply = first(503, "retry-after: 1")
    listen(any_sandbox, receiver, "job.succeeded")
    any_sandbox.worker(**ALLOW_LOOPBACK)
    tasks.add.enqueue(1, 2)
    (delivery,) = until(lambda: sent(any_sandbox))
    one, two = receiver.received
    assert one.headers["webhook-id"] == two.headers["webhook-id"]
    assert one.body == two.body
    assert verified(one) == verified(two)
    tries = any_sandbox.store.insights.delivery_attempts(delivery.id)
    assert [attempt.status for attempt in tries] == [503, 200]


def test_webhook_signature_verifies_with_both_the_old_and_the_new_secret_after_rotation(
    sandbox: Sandbox, receiver: Receiver
) -> None:
    listen(sandbox, receiver, "job.succeeded")  # Exclude health events, which could occur during the test.
    sandbox.store.rotate_webhook("w", OTHER, 60_000_000, "ann")
    sandbox.store.send_webhook("w", "webhook.test", Ids().job())
    sandbox.worker(**ALLOW_LOOPBACK)
    (received,) = until(lambda: receiver.received)
    assert len(received.headers["webhook-signature"].split()) == 2
    assert verified(received, OTHER) == verified(received, SECRET)


@pytest.mark.slow
def test_webhook_can_use_cloudevents_format(sandbox: Sandbox, receiver: Receiver) -> None:
    listen(sandbox, receiver, "queue.paused", form="cloudevents")
    sandbox.worker(**ALLOW_LOOPBACK)
    tasks.app.queues["mail"].pause(reason="too many", by="ann")
    (received,) = until(lambda: receiver.received)
    body = verified(received)
    assert received.headers["content-type"] == "application/cloudevents+json"
    assert (body["specversion"], body["type"]) == ("1.0", "relet.queue.paused")
    assert body["source"] == f"/relet/{sandbox.store.insights.origin()}"
    assert body["id"] == received.headers["webhook-id"]
    assert (body["data"]["queue"], body["data"]["reason"], body["data"]["resume_at"]) == ("mail", "too many", None)


@pytest.mark.slow
def test_result_of_a_job_is_posted_to_the_url_given_in_its_notify_option(
    any_sandbox: Sandbox, receiver: Receiver
) -> None:
    any_sandbox.worker(**ALLOW_LOOPBACK, webhook_secret=SECRET)
    tasks.add.options(notify=receiver.url).enqueue(1, 2)
    (received,) = until(lambda: receiver.received)
    assert verified(received)["data"]["result"] == 3


@pytest.mark.slow
def test_webhook_is_not_sent_to_a_private_address_unless_that_address_is_explicitly_allowed(
    sandbox: Sandbox, receiver: Receiver
) -> None:
    listen(sandbox, receiver, "job.succeeded")
    sandbox.worker()
    tasks.add.enqueue(1, 2)
    insights = sandbox.store.insights
    (attempt,) = until(
        lambda: [one for d in sent(sandbox, "pending") for one in insights.delivery_attempts(d.id) if one.took_us]
    )
    assert receiver.connections == 0
    assert "webhook_allow" in attempt.error


@pytest.mark.slow
def test_webhook_is_disabled_after_410_gone(any_sandbox: Sandbox, receiver: Receiver) -> None:
    receiver.reply = status(410)
    listen(any_sandbox, receiver, "job.succeeded")
    any_sandbox.worker(**ALLOW_LOOPBACK)
    tasks.add.enqueue(1, 2)
    until(lambda: any_sandbox.emitted("webhook.disabled"))
    row = any_sandbox.store.insights.webhook("w")
    assert row is not None
    assert (row.active, row.disabled_by) == (False, "relet")
    until(lambda: sent(any_sandbox, "dropped"))


@pytest.mark.slow
def test_webhook_is_disabled_after_failing_too_long(sandbox: Sandbox, receiver: Receiver) -> None:
    receiver.reply = status(500, "retry-after: 1")
    listen(sandbox, receiver, "job.succeeded")
    sandbox.worker(**ALLOW_LOOPBACK, webhook_patience="10ms")
    for _ in range(2):
        tasks.add.enqueue(1, 2)
        until(sandbox.store.insights.deliveries)
    until(lambda: sandbox.emitted("webhook.disabled"))
    assert "500" in sandbox.emitted("webhook.disabled")[0]["reason"]


@pytest.mark.slow
def test_webhook_receiver_that_hangs_does_not_keep_the_worker_from_running_other_jobs(
    sandbox: Sandbox, receiver: Receiver
) -> None:
    receiver.reply = silent
    listen(sandbox, receiver, "job.succeeded")
    sandbox.worker(**ALLOW_LOOPBACK, slots=1, webhook_slots=1, webhook_timeout="5m")
    for _ in range(5):
        tasks.add.enqueue(1, 2)
    until(lambda: receiver.received)
    assert tasks.add.enqueue(1, 2).result("45s") == 3


@pytest.mark.slow
def test_no_event_is_lost_when_workers_are_killed(any_sandbox: Sandbox, receiver: Receiver) -> None:
    """Each worker is killed at some point between finishing the jobs and sending the last message."""
    listen(any_sandbox, receiver, "job.succeeded")
    jobs = {str(tasks.add.enqueue(n, n).id) for n in range(40)}
    for _ in range(3):
        worker = Process(any_sandbox, "1s", 4)
        seen = len(receiver.received)
        until(lambda: len(receiver.received) > min(seen + 3, len(jobs) - 1))  # noqa: B023
        os.kill(worker.pid, signal.SIGKILL)
        worker.popen.wait()
    last = Process(any_sandbox, "1s", 4)
    try:
        until(lambda: {verified(one)["data"]["id"] for one in tuple(receiver.received)} == jobs, 60)
    finally:
        last.kill()
    ids = {verified(one)["data"]["id"]: one.headers["webhook-id"] for one in receiver.received}
    for one in receiver.received:
        assert ids[verified(one)["data"]["id"]] == one.headers["webhook-id"], "told twice under two ids"
    insights = any_sandbox.store.insights
    for delivery in insights.deliveries(limit=100):
        arrived = [one for one in receiver.received if one.headers["webhook-id"] == f"msg_{delivery.id.hex()}"]
        assert len(insights.delivery_attempts(delivery.id)) >= len(arrived), "one that arrived was not written down"
    senders = insights.jobs(JobFilter(task=TASK, limit=200))
    assert len(senders) == len(jobs)
    assert {job.state for job in senders} <= {State.SUCCEEDED, State.RUNNING, State.READY, State.WAITING}


@pytest.mark.slow
def test_idle_worker_sends_a_test_message_that_is_the_first_message_of_its_store(
    any_sandbox: Sandbox, receiver: Receiver
) -> None:
    any_sandbox.worker(**ALLOW_LOOPBACK)
    tasks.add.enqueue(1, 2).result("30s")
    listen(any_sandbox, receiver, "job.dead")

    tasks.app.webhooks["w"].test()

    (received,) = until(lambda: receiver.received)
    assert verified(received)["type"] == "webhook.test"
