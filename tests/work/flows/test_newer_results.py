"""A running task or step that reads a result with a field or value from newer code leaves its job to a newer worker."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from relet import App, Context, Flow, Job, Reject
from relet.testing import Harness
from relet.work.flows.check import check
from tests.work.flows.conftest import one_engine, postgres_in_ci
from tests.work.flows.test_newer_code import (
    NEW_VALUES,
    NewKind,
    NewRefund,
    OldKind,
    OldRefund,
    deploy,
    planner,
    waits_for_newer_code,
)


def finish_on_newer_code(app: App, t: Harness, old: Any, new: Any, value: Any) -> Job[Any]:
    """Run the task `plan` with the return type `new`, and then go back to `old`. Return the old code's handle."""
    job = planner(app, old, None).enqueue()
    planner(app, new, value)
    t.run_until_idle()
    planner(app, old, None)
    return job


def first_parent(ctx: Context) -> str:
    return repr(ctx.parents[0].result)


def readers(app: App, parent: Job[Any]) -> dict[str, Any]:
    def current_result() -> str:
        return repr(app.job(parent.id, app.tasks["plan"]).result())

    def helper(ctx: Context) -> str:
        return first_parent(ctx)

    async def in_loop(ctx: Context) -> str:
        return repr((await ctx.aparents())[0].result)

    def in_thread(ctx: Context) -> str:
        with ThreadPoolExecutor() as pool:
            return pool.submit(first_parent, ctx).result()

    async def awaited() -> str:
        return repr(await app.job(parent.id, app.tasks["plan"]).aresult())

    def direct_call() -> str:
        return deploy(app, "inner", helper_with_context)()

    def helper_with_context(ctx: Context) -> str:
        return current_result()

    def flow(flow: Flow) -> str:
        return repr(flow.parents[0].result)

    def step(flow: Flow) -> str:
        return flow.step(current_result)

    return {
        each.__name__: each for each in (current_result, helper, in_loop, in_thread, awaited, direct_call, flow, step)
    }


@postgres_in_ci
@NEW_VALUES
@pytest.mark.parametrize(
    "reader", ["current_result", "helper", "in_loop", "in_thread", "awaited", "direct_call", "flow", "step"]
)
def test_job_that_reads_a_newer_result_is_left_to_a_newer_worker(
    app: App, t: Harness, reader: str, old: Any, new: Any, value: Any
):
    parent = finish_on_newer_code(app, t, old, new, value)
    job = deploy(app, "read", readers(app, parent)[reader]).options(after=parent).enqueue()
    t.play("3s")
    assert waits_for_newer_code(app, job)
    planner(app, new, value)
    t.play("10s")
    assert (job.info().result, job.info().attempts) == (repr(value), 0)


@one_engine
def test_job_that_does_not_read_its_parents_result_is_not_delayed(app: App, t: Harness):
    def count(ctx: Context) -> int:
        return len(ctx.parents)

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "count", count).options(after=parent).enqueue()
    t.run_until_idle()
    assert job.info().result == 1


@one_engine
@pytest.mark.parametrize("reaction", ["return", "raise"])
def test_job_is_requeued_and_rolled_back_even_if_the_task_catches_the_exception(app: App, t: Harness, reaction: str):
    follow_up = deploy(app, "follow_up", lambda: None)
    enqueued: list[Job[Any]] = []

    def read(ctx: Context) -> None:
        with ctx.transaction():
            enqueued.append(follow_up.enqueue())
        with suppress(Exception):
            first_parent(ctx)
        if reaction == "raise":
            raise ValueError("no result")

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "read", read).options(after=parent).enqueue()
    t.run_until_idle()
    assert waits_for_newer_code(app, job)
    assert (len(enqueued), list(app.jobs.list(task="follow_up"))) == (1, [])


@one_engine
@pytest.mark.parametrize("place", ["flow", "step"])
def test_flow_that_catches_the_exception_runs_no_further_step(app: App, t: Harness, place: str):
    paid: list[str] = []

    def read_or_default(ctx: Context) -> str:
        with suppress(Exception):
            return first_parent(ctx)
        return "default"

    def pay(flow: Flow) -> None:
        flow.step(lambda: paid.append("before"), name="before")
        plan = read_or_default(flow) if place == "flow" else flow.step(lambda: read_or_default(flow), name="read")
        flow.step(lambda: paid.append(plan), name="pay")

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "pay", pay).options(after=parent).enqueue()
    t.play("3s")
    assert waits_for_newer_code(app, job)
    planner(app, NewRefund, None)
    t.play("10s")
    assert paid == ["before", "Refund(amount=5, dry_run=True)"]


@one_engine
@pytest.mark.parametrize("place", ["task", "step"])
def test_work_is_repeated_twelve_times_and_then_continues_without_the_field(app: App, t: Harness, place: str):
    starts: list[None] = []

    def task() -> str:
        starts.append(None)
        return repr(parent.result())

    def step(flow: Flow) -> str:
        return flow.step(task)

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "read", {"task": task, "step": step}[place]).enqueue()
    t.play("1h")
    assert waits_for_newer_code(app, job)
    t.play("10m")
    assert (job.info().result, len(starts)) == ("Refund(amount=5)", 13)
    assert [(line.level, "dry_run" in line.message) for line in job.logs] == [("warning", True)]


@one_engine
def test_unknown_enum_value_fails_the_job_only_after_the_wait(app: App, t: Harness):
    parent = finish_on_newer_code(app, t, OldKind, NewKind, NewKind.sepa)
    job = deploy(app, "read", first_parent).options(after=parent).enqueue()
    t.play("1h")
    assert waits_for_newer_code(app, job)
    t.play("10m")
    assert (job.state, "sepa" in job.info().error) == ("dead", True)


@one_engine
def test_flow_check_reports_a_parent_result_that_the_code_does_not_know(app: App, t: Harness):
    def read(flow: Flow) -> None:
        first_parent(flow)
        flow.sleep("1h")

    parent = planner(app, NewRefund, NewRefund(5, True)).enqueue()
    deploy(app, "read", read).options(after=parent).enqueue()
    t.run_until_idle()
    planner(app, OldRefund, None)
    assert ["dry_run" in finding.error for finding in check(app)] == [True]


@one_engine
def test_code_outside_a_job_reads_a_newer_result_at_once(app: App, t: Harness):
    assert finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True)).result() == OldRefund(5)


@one_engine
def test_result_that_is_read_as_the_type_of_another_task_causes_no_delay(app: App, t: Harness):
    summary = deploy(app, "summary", lambda: None, {"return": OldRefund})
    parent = planner(app, NewRefund, NewRefund(5, True)).enqueue()
    t.run_until_idle()
    job = deploy(app, "read", lambda: repr(app.job(parent.id, summary).result())).enqueue()
    t.run_until_idle()
    assert (job.info().result, job.logs) == ("Refund(amount=5)", [])


@one_engine
def test_handle_that_a_task_passes_to_a_thread_leaves_the_job_to_a_newer_worker(app: App, t: Harness):
    def read() -> str:
        with ThreadPoolExecutor() as pool:
            return repr(pool.submit(app.job(parent.id, app.tasks["plan"]).result).result())

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "read", read).enqueue()
    t.run_until_idle()
    assert waits_for_newer_code(app, job)


@one_engine
def test_thread_that_creates_its_own_handle_warns_once_about_an_unknown_field(app: App, t: Harness, caplog: Any):
    def read() -> None:
        with ThreadPoolExecutor() as pool:
            for _ in range(2):
                pool.submit(lambda: app.job(parent.id, app.tasks["plan"]).result()).result()

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "read", read).enqueue()
    t.run_until_idle()
    assert job.state == "succeeded"
    assert caplog.text.count("read a result of task plan without the field dry_run") == 1


@one_engine
def test_thread_that_reads_a_result_of_its_own_version_does_not_warn(app: App, t: Harness, caplog: Any):
    parent = finish_on_newer_code(app, t, OldRefund, OldRefund, OldRefund(5))
    with ThreadPoolExecutor() as pool:
        assert pool.submit(parent.result).result() == OldRefund(5)
    assert "without the field" not in caplog.text


@one_engine
def test_handle_that_outlives_its_job_reads_a_newer_result_at_once(app: App, t: Harness):
    handles: list[Job[Any]] = []
    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    deploy(app, "keep", lambda: handles.append(app.job(parent.id, app.tasks["plan"]))).enqueue()
    t.run_until_idle()
    assert handles[0].result() == OldRefund(5)


@one_engine
@pytest.mark.parametrize("caught", [(), (Exception,)])
def test_step_whose_thread_reads_a_newer_result_is_repeated_twelve_times(app: App, t: Harness, caught: Any):
    starts: list[None] = []

    def pay(flow: Flow) -> str:
        def read() -> str:
            starts.append(None)
            with ThreadPoolExecutor() as pool, suppress(*caught):
                return pool.submit(first_parent, flow).result()
            return "default"

        return flow.step(read)

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "pay", pay).options(after=parent).enqueue()
    t.play("70m")
    assert (job.info().result, len(starts)) == ("Refund(amount=5)", 13)


@one_engine
@pytest.mark.parametrize("place", ["task", "step"])
def test_pause_ends_before_the_deadline_of_the_job(app: App, t: Harness, place: str):
    def step(flow: Flow) -> str:
        return flow.step(lambda: first_parent(flow), name="read")

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    read = deploy(app, "read", {"task": first_parent, "step": step}[place], deadline="30m")
    job = read.options(after=parent).enqueue()
    t.play("18m")
    planner(app, NewRefund, None)
    t.play("20m")
    assert job.info().result == "Refund(amount=5, dry_run=True)"


@postgres_in_ci
def test_flow_waits_for_a_newer_worker_again_in_a_later_deploy(app: App, t: Harness):
    def read_twice(flow: Flow) -> list[str]:
        first = flow.step(lambda: first_parent(flow), name="first")
        flow.sleep("1d")
        return [first, flow.step(lambda: first_parent(flow), name="second")]

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "read", read_twice).options(after=parent).enqueue()
    t.play("1h")
    assert job.info().releases == 12
    planner(app, NewRefund, None)
    t.play("1h")

    planner(app, OldRefund, None)
    t.advance("1d")
    t.run_until_idle()
    assert waits_for_newer_code(app, job)
    planner(app, NewRefund, None)
    t.play("2s")
    assert job.info().result == ["Refund(amount=5, dry_run=True)"] * 2


@one_engine
def test_earlier_wait_for_an_unknown_argument_does_not_shorten_the_wait_for_a_result(app: App, t: Harness):
    def read(ctx: Context, dry_run: bool) -> str:
        return first_parent(ctx)

    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))
    job = deploy(app, "read", read).options(after=parent).enqueue(True)
    deploy(app, "read", first_parent)
    t.play("10m")
    deploy(app, "read", read)
    t.play("10m")
    assert waits_for_newer_code(app, job)


@postgres_in_ci
def test_task_that_reads_a_newer_result_waits_again_after_a_retry_from_the_dead_letters(app: App, t: Harness):
    parent = finish_on_newer_code(app, t, OldRefund, NewRefund, NewRefund(5, True))

    @app.task(name="reject")
    def reject() -> None:
        app.job(parent.id, app.tasks["plan"]).result()
        raise Reject("the field is missing")

    job = reject.enqueue()
    t.play("70m")
    assert job.state == "dead"

    app.dead.retry(job.id)

    t.play("59m")
    assert waits_for_newer_code(app, job)
    t.play("11m")
    assert job.state == "dead"
