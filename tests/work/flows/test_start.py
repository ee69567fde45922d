"""Test `flow.start`, and the other ways in which a flow enqueues a job without waiting for it."""

import asyncio
from typing import Any
from uuid import UUID

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Job
from relet.errors import UniqueConflict
from relet.job.steps import StepKind, StepRow, StepState
from relet.store.port.flows import StepRecord, WriteMode
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import steps


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "async"])
def test_job_started_by_a_flow_is_enqueued_exactly_once_wherever_the_flow_crashes(app: App, t: Harness, kind: str):
    sent: list[str] = []

    @app.task
    def mail(to: str) -> None:
        sent.append(to)

    @app.task
    def plain(flow: Flow) -> None:
        first = flow.start(mail.call("ann"), key="ann")
        flow.sleep("1h")
        assert app.job(first).state == "succeeded"
        flow.start(mail.call("bob"), key="bob")

    @app.task
    async def concurrent(flow: AsyncFlow) -> None:
        ids = await asyncio.gather(*(flow.start(mail.call(to), key=to) for to in ("ann", "bob")))
        await flow.sleep("1h")
        assert len(set(ids)) == 2

    def check(job: Job[Any]) -> None:
        t.run_until_idle()
        recorded = [step.key for step in steps(app, job).values() if step.name == "start:mail"]
        assert sorted(sent) == sorted(recorded)
        assert job.state == "cancelled" or sorted(sent) == ["ann", "bob"]

    assert t.crash_everywhere(plain if kind == "plain" else concurrent, reset=sent.clear, check=check) > 12


def test_job_started_by_a_flow_survives_the_flows_cancellation(app: App, t: Harness):
    """It may have the same order key as the flow."""

    @app.task
    def mail() -> str:
        return "sent"

    started: list[UUID] = []

    @app.task(order="one")
    def order(flow: Flow) -> None:
        flow.run(mail.call())
        started[:] = [flow.start(mail.options(delay="1h", order="one").call())]
        raise Cancel

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert (job.state, app.job(started[0]).result(0)) == ("cancelled", "sent")


def test_flow_that_starts_a_duplicate_job_gets_the_existing_job(app: App, t: Harness):
    @app.task(unique="index")
    def reindex() -> None: ...

    @app.task
    def save(flow: Flow) -> UUID:
        started = flow.start(reindex.call())
        flow.sleep("2h")
        return started

    holder = reindex.options(delay="1h").enqueue()
    job = save.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert job.result(0) == holder.id
    assert len(app.jobs.list(task=reindex.name)) == 1


@pytest.mark.parametrize("caught", [True, False])
def test_duplicate_job_error_in_a_flow_is_replayed_until_a_manual_retry(app: App, t: Harness, caught: bool):
    @app.task(unique="index", on_conflict="raise")
    def reindex() -> None: ...

    @app.task(retry=1)
    def save(flow: Flow) -> tuple[str, UUID]:
        try:
            return "started", flow.start(reindex.call())
        except UniqueConflict as conflict:
            if not caught:
                raise
            flow.sleep("2h")
            return conflict.key, conflict.holder

    holder = reindex.options(delay="1h").enqueue()
    job = save.enqueue()
    t.run_until_idle(skip_ahead=True)
    if caught:
        assert job.result(0) == ("index", holder.id)
        return
    assert "UniqueConflict" in app.dead.get(job.id).error
    app.dead.retry(job.id)
    t.run_until_idle()
    outcome, started = job.result(0)
    assert (outcome, started != holder.id, app.job(started).state) == ("started", True, "succeeded")


def test_saving_a_flow_step_twice_does_not_enqueue_a_duplicate_job(app: App, t: Harness, bed: Bed):
    @app.task(unique="index")
    def reindex() -> None: ...

    @app.task
    def save(flow: Flow) -> None:
        flow.now()
        row = StepRow(flow.job_id.bytes, 1, "start:reindex", "", 2, StepKind.STEP, StepState.DONE)
        ((session_id,),) = bed.rows("select session_id from relet.running")
        session_id = getattr(session_id, "bytes", session_id)
        new_job = reindex._new_job(app.ids.job(), (), {})
        store = bed.open()
        for _ in range(2):
            (answer,) = store.record_steps(session_id, [StepRecord(1, row, WriteMode.START)], [new_job])
            assert answer.row is not None
            assert answer.row.value == f'"{holder.id}"'
            holder.cancel()

    holder = reindex.options(delay="1h").enqueue()
    job = save.enqueue()
    t.run_until_idle()

    assert job.result(0) is None
    assert [other.id for other in app.jobs.list(task=reindex.name)] == [holder.id]


@one_engine
def test_unique_flow_fails_if_it_starts_a_duplicate_of_itself(app: App, t: Harness):
    @app.task(unique="subscription", retry=1)
    def subscription(flow: Flow, month: int) -> str:
        try:
            flow.start(subscription.call(month + 1))
        except Exception:
            return "caught"
        return "started"

    job = subscription.enqueue(1)
    t.run_until_idle()

    assert "call flow.again" in app.dead.get(job.id).error


@pytest.mark.parametrize("where", ["in a step", "between steps"])
def test_unique_flow_can_enqueue_its_own_next_run(app: App, t: Harness, where: str):
    months: list[int] = []

    @app.task(unique="subscription")
    def subscription(flow: Flow, month: int) -> None:
        def successor() -> None:
            subscription.enqueue(min(month + 1, 3))  # The last call has the same arguments, and is a duplicate.

        flow.step(successor) if where == "in a step" else successor()
        flow.sleep("30d")
        flow.step(lambda: months.append(month), name="bill")

    subscription.enqueue(1)
    t.run_until_idle(skip_ahead=True)

    assert months == [1, 2, 3]


@one_engine
@pytest.mark.parametrize("many", [False, True])
def test_step_that_returns_a_job_handle_fails_with_a_hint_on_how_to_start_jobs(app: App, t: Harness, many: bool):
    @app.task
    def mail() -> None: ...

    @app.task
    def order(flow: Flow) -> None:
        flow.step(lambda: app.enqueue_many([mail.call()]) if many else mail.enqueue(), name="mail")

    job = order.enqueue()
    t.run_until_idle()

    assert "write flow.start(task.call(…))" in app.dead.get(job.id).error


def test_flow_can_start_a_different_task_that_uses_the_same_unique_key(app: App, t: Harness):
    @app.task(unique="order:7")
    def mail() -> str:
        return "sent"

    @app.task(unique="order:7")
    def order(flow: Flow) -> UUID:
        return flow.start(mail.call())

    job = order.enqueue()
    t.run_until_idle()

    assert app.job(job.result(0)).result(0) == "sent"
