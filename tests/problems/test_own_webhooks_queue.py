"""A team's own queue `webhooks` is treated like its queue `hooks`, although Relet's deliveries are stored in it too."""

from collections.abc import Callable

import pytest

from relet import App, Reject, State
from relet.job.job import NewJob
from relet.maintain.declarations import declare
from relet.maintain.notifications import CreateWebhookDeliveries
from relet.operations import jobs
from relet.operations.demand import DemandSnapshot
from relet.operations.python import run_operation
from relet.rules.monitoring.health import Rules
from relet.rules.webhooks.webhook import QUEUE, TASK
from relet.testing.manual_worker import ManualWorker
from tests.problems.incidents import LEASE_US, Shop
from tests.store.contract.test_health import record_runs
from tests.support.units import HOUR, MINUTE

QUEUES = ("hooks", QUEUE)


def send_message(shop: Shop) -> None:
    shop.app.webhooks.add("https://hooks.invalid/in", ["breaker.opened"], name="pager")
    CreateWebhookDeliveries(shop.ids, lambda: None).run(shop.store)
    shop.app.webhooks["pager"].test()


def message_states(shop: Shop) -> list[State]:
    return [job.state for job in shop.app.jobs.list(task=TASK)]


def problems_of(shop: Shop, queue: str) -> list[tuple[str, str]]:
    found = [one for one in shop.problems() if f"queue {queue}" in one.what]
    return [(one.severity, one.what.replace(f"queue {queue}", "queue Q")) for one in found]


def test_busy_worker_of_the_queue_is_a_worker(shop: Shop):
    shop.stop_worker()
    shop.start_worker("own", QUEUE)
    shop.add(queue=QUEUE)
    assert shop.problems() == []


@pytest.mark.parametrize("has_workers", [False, True])
def test_waiting_jobs_cause_the_same_problems_as_in_another_queue(shop: Shop, has_workers: bool):
    shop.stop_worker()
    shop.start_worker("own", "default", *(QUEUES if has_workers else ()))
    shop.start_sender()
    send_message(shop)
    shop.advance(HOUR)
    for queue in QUEUES:
        shop.add(queue=queue)
    shop.advance(20 * MINUTE)
    assert problems_of(shop, QUEUE) == problems_of(shop, "hooks") != []


def test_own_backlog_is_neither_unsent_messages_nor_a_reason_to_start_a_sender(shop: Shop):
    shop.add(queue=QUEUE)
    assert not any(shop.store.webhook_backlog())
    assert shop.problems() == []
    shop.start_worker("own", QUEUE)
    send_message(shop)
    assert [one.what for one in shop.problems()] == ["no worker sends webhooks (1 message waits)"]


def test_late_message_does_not_exceed_the_max_wait_of_own_jobs(shop: Shop):
    shop.app.queue(QUEUE, max_wait="1m")
    declare(shop.store, shop.app, shop.app.settings)
    shop.start_sender()
    send_message(shop)
    shop.advance(2 * MINUTE)
    assert [severity for severity, _ in problems_of(shop, QUEUE)] == ["critical"], "it can only mean the messages"
    shop.add(queue=QUEUE)
    assert problems_of(shop, QUEUE) == []


def test_forgotten_pause_that_holds_only_messages_is_reported(shop: Shop):
    record_runs(shop.store, 1, queue=QUEUE, task="work")
    shop.start_sender()
    shop.app.queues[QUEUE].pause()
    send_message(shop)
    shop.advance(HOUR)
    assert [severity for severity, _ in problems_of(shop, QUEUE)] == ["critical"]


def test_sender_does_not_hide_an_outage_of_the_queue(shop: Shop):
    shop.start_sender()
    shop.stop_worker()
    record_runs(shop.store, 1, queue=QUEUE, task=TASK)
    for queue in QUEUES:
        record_runs(shop.store, 1, queue=queue, task="work")
        shop.add(queue=queue)
    shop.store.evaluate_health(Rules())
    assert sorted(shop.bed.rows("select queue from relet.outage where ended_at is null")) == [("hooks",), (QUEUE,)]


def test_senders_are_no_capacity_for_autoscaling(shop: Shop):
    shop.start_sender()
    for queue in QUEUES:
        shop.store.enqueue([NewJob(job_id, "work", queue) for job_id in shop.ids.jobs(50)])
    demand = DemandSnapshot.of(shop.store)
    assert demand.hint(QUEUE).workers == demand.hint("hooks").workers == 1
    assert demand.group_size((), slots=10, workers=1, within_us=MINUTE) == 10


CANCELS: dict[str, Callable[[App], int]] = {
    "purge": lambda app: app.queues[QUEUE].purge(),
    "cancel": lambda app: app.jobs.cancel(queue=QUEUE),
    "search": lambda app: app.jobs.cancel(search=f"queue:{QUEUE}"),
    "bulk action": lambda app: app.bulk.start("cancel", queue=QUEUE, pending=True).done,
}


@pytest.mark.parametrize("action", CANCELS)
def test_cancelling_the_queue_spares_messages(shop: Shop, action: str):
    send_message(shop)
    before = message_states(shop)
    shop.add(queue=QUEUE, delay_us=HOUR)
    assert [CANCELS[action](shop.app) for _ in range(2)] == [1, 0]
    assert message_states(shop) == before
    assert shop.app.jobs.cancel(queue=QUEUE, task=TASK) == 1


@pytest.mark.parametrize("action", CANCELS)
def test_cancelling_the_queue_means_the_messages_if_it_has_no_other_use(shop: Shop, action: str):
    send_message(shop)
    assert CANCELS[action](shop.app) == 1
    assert message_states(shop) == [State.CANCELLED]


def test_purge_spares_messages_if_the_code_has_a_task_for_the_queue(shop: Shop):
    shop.app.task(name="notify", queue=QUEUE)(lambda: None)
    send_message(shop)
    assert shop.app.queues[QUEUE].purge() == 0


def test_command_counts_only_own_jobs_and_says_that_a_pause_holds_messages(shop: Shop, cli):
    send_message(shop)
    shop.add(queue=QUEUE)
    assert "1 job of webhooks" in cli("queues", "purge", QUEUE, "--dry-run", "--url", shop.bed.url).err
    assert "also applies to the messages" in cli("queues", "pause", QUEUE, "--url", shop.bed.url).err


def test_deleting_the_dead_letters_of_the_queue_spares_those_of_messages(shop: Shop):
    def fail() -> None:
        raise Reject("gone")

    failing = App(shop.bed.url)
    for task in (TASK, "notify"):
        failing.task(name=task)(fail)
        shop.add(task, QUEUE)
    worker = ManualWorker(shop.bed.open, shop.ids.session(), failing.tasks, shop.clock, LEASE_US, ())
    while claim := worker.claim(list(failing.tasks)):
        worker.settle(*worker.run(claim))
    worker.close()
    assert [shop.app.dead.delete_all(queue=QUEUE, dry_run=dry_run) for dry_run in (True, False)] == [1, 1]
    assert message_states(shop) == [State.DEAD]


def test_own_task_named_undo_is_not_taken_for_the_undo_job_of_a_flow(shop: Shop):
    undo = shop.app.task(name="payments.undo")(lambda: None)
    shop.app.enqueue_many([undo.call().after(shop.app.tasks["order"].enqueue("wait"))])
    shop.run("order")
    assert [job.task for job in run_operation(shop.app, jobs.ls, internal=True).jobs] == ["order.undo"]
