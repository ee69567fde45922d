"""A job is reported as stuck for its own reason, and similar jobs that are not stuck are left out."""

import pytest

from relet import Flow, StepFailed
from relet.job.job import After, Options, ParentEnd
from relet.store.port.problems import StuckReason
from tests.problems.incidents import Shop, event_never_comes, flow_has_a_bug, undo_fails


def stuck(shop: Shop, reason: StuckReason) -> dict[str, int]:
    return {group.name: group.jobs for group in shop.store.insights.problem_facts(100, 0).stuck[reason]}


@pytest.mark.parametrize("reason", [StuckReason.FAILED_UNDO, StuckReason.HELD_FLOW])
def test_marking_a_failed_flow_as_resolved_removes_it_from_the_stuck_jobs(shop: Shop, reason: StuckReason):
    (undo_fails if reason is StuckReason.FAILED_UNDO else flow_has_a_bug)(shop)
    assert stuck(shop, reason) == {"order": 1}
    shop.app.dead.resolve_all(queue="orders")
    assert stuck(shop, reason) == {}


def test_failed_flow_is_not_reported_as_stuck_if_it_has_no_steps_to_undo(shop: Shop):
    @shop.app.task(name="charge", retry=1)
    def charge() -> None:
        raise ValueError("declined")

    @shop.app.task(name="book", retry=1)
    def book(flow: Flow) -> None:
        flow.step(shop.app.tasks["work"].call())
        try:
            flow.step(charge.call(), undo=shop.app.tasks["refund"])
        except StepFailed:
            raise KeyError("a bug in the error handling") from None

    job = book.enqueue()
    shop.run("book")
    flow_has_a_bug(shop)

    assert "a bug" in shop.store.insights.dead_letters([job.id.bytes])[job.id.bytes].error
    assert stuck(shop, StuckReason.HELD_FLOW) == {"order": 1}


def test_job_is_reported_as_stuck_while_it_waits_for_a_dead_dependency(shop: Shop):
    dead, ready = (shop.app.tasks[task].enqueue().id.bytes for task in ("post", "work"))
    shop.add("held", after=(After(dead, hold=True),))
    shop.add("unrelated", after=(After(ready),))
    shop.add("cleanup", after=(After(dead, ParentEnd.FAILURE), After(ready)))
    shop.run("post")

    assert stuck(shop, StuckReason.DEAD_PARENT) == {"held": 1}


def test_batch_callback_is_not_reported_as_stuck_while_its_batch_is_unfinished(shop: Shop):
    work = shop.app.tasks["work"]
    with shop.app.batch(on_success=work.options(on_dep_failure="hold").call()) as batch:
        batch.add(shop.app.tasks["post"].call())
        batch.add(work.call())

    shop.run("post")
    assert stuck(shop, StuckReason.DEAD_PARENT) == {}
    shop.run("work")
    assert stuck(shop, StuckReason.DEAD_PARENT) == {"work": 1}


def test_jobs_waiting_for_a_paused_limit_are_reported_as_stuck_only_if_the_pause_has_no_end(shop: Shop):
    for limit in ("bank", "crm"):
        shop.app.limits[limit].set(concurrency=1)
    for limit, key, until in (("bank", "long", None), ("bank", "short", "1d"), ("crm", "long", None)):
        shop.app.limits[limit].pause(key, until=until)
    for limit, key in (("bank", "long"), ("bank", "short"), ("crm", "busy"), ("crm", "busy")):
        shop.add(options=Options(gates=((limit, key, 1),)))

    assert stuck(shop, StuckReason.PAUSED_LIMIT) == {"bank": 1}


def test_flow_that_awaits_an_event_with_a_timeout_is_not_reported_as_stuck(shop: Shop):
    @shop.app.task(name="renew")
    def renew(flow: Flow) -> None:
        flow.wait_for("paid", timeout=None)
        flow.wait_for("cancelled", timeout="30d")

    renew.enqueue()
    shop.run("renew")
    shop.app.emit("paid")
    shop.run("renew")
    event_never_comes(shop)

    assert stuck(shop, StuckReason.EVENT_WAIT) == {"order": 1}
