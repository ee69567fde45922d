"""A job gets its full hour to wait for a worker with newer code, and no more."""

from __future__ import annotations

from typing import Any

import pytest

from relet import App, Flow
from relet.testing import Harness
from tests.work.flows.conftest import postgres_in_ci
from tests.work.flows.test_newer_code import NewKind, OldKind

pytestmark = postgres_in_ci


def old_send(text: str) -> None: ...


def new_send(text: str, dry_run: bool = False, account: int = 0) -> None: ...


def deploy(app: App, function: Any, **options: Any) -> Any:
    """Replace the code of the task `send`."""
    app.tasks.clear()
    return app.task(name="send", **options)(function)


def claim_now_and_after(t: Harness, duration: str) -> None:
    t.play("30s")
    t.advance(duration)
    t.run_until_idle()


def assert_dies_after_an_hour(app: App, t: Harness, job_id: Any) -> None:
    claim_now_and_after(t, "59m")
    assert app.job(job_id).state == "scheduled"
    claim_now_and_after(t, "4m")
    assert app.job(job_id).state == "dead"


@pytest.mark.parametrize(
    "options", [{"on_conflict": "debounce", "debounce": "1s"}, {"on_conflict": "replace"}, {"rerun": True}], ids=str
)
def test_replaced_arguments_wait_a_full_hour(app: App, t: Harness, options: dict[str, Any]) -> None:
    deploy(app, new_send, unique="k", **options).enqueue("a", dry_run=True)
    deploy(app, old_send)
    claim_now_and_after(t, "50m")

    job = deploy(app, new_send, unique="k", **options).enqueue("a", account=7)
    deploy(app, old_send)

    assert_dies_after_an_hour(app, t, job.id)


def test_repeating_the_same_arguments_does_not_extend_the_wait(app: App, t: Harness) -> None:
    def enqueue() -> Any:
        job = deploy(app, new_send, unique="k", rerun=True).enqueue("a", dry_run=True)
        deploy(app, old_send)
        return job

    job = enqueue()
    claim_now_and_after(t, "50m")
    assert enqueue().id == job.id
    claim_now_and_after(t, "11m")
    assert job.state == "dead"


def test_retried_dead_letter_waits_a_full_hour_again(app: App, t: Harness) -> None:
    job = deploy(app, new_send).enqueue("a", dry_run=True)
    deploy(app, old_send)
    claim_now_and_after(t, "61m")

    app.dead.retry(job.id)

    assert_dies_after_an_hour(app, t, job.id)


def test_worker_shutdowns_do_not_shorten_the_wait(app: App, t: Harness) -> None:
    job = deploy(app, new_send).enqueue("a", dry_run=True)
    deploy(app, old_send)
    with app.transaction() as db:
        db.execute(f"update {table(app, 'ready')} set releases = 200")

    assert_dies_after_an_hour(app, t, job.id)


@pytest.mark.slow
def test_wait_in_an_earlier_deploy_does_not_shorten_the_wait(app: App, t: Harness) -> None:
    def old(flow: Flow) -> None: ...

    def new(flow: Flow, dry_run: bool) -> None:
        flow.sleep("2h")

    job = deploy(app, new).enqueue(True)
    deploy(app, old)
    claim_now_and_after(t, "50m")
    deploy(app, new)
    claim_now_and_after(t, "1m")
    assert job.state == "scheduled"
    deploy(app, old)
    t.advance("2h")

    assert_dies_after_an_hour(app, t, job.id)


def table(app: App, name: str) -> str:
    return f"relet.{name}" if app.url.startswith("postgres") else f"relet_{name}"


@pytest.mark.parametrize("is_flow", [False, True])
def test_hour_is_measured_in_time_and_not_in_claims(app: App, t: Harness, is_flow: bool) -> None:
    def with_enum(cls: Any) -> Any:
        def plan() -> Any:
            return NewKind.sepa

        def pay(flow: Flow) -> None:
            flow.step(plan)
            flow.sleep("1s")

        plan.__annotations__["return"] = cls
        return deploy(app, pay, retry=1)

    if is_flow:
        job = with_enum(NewKind).enqueue()
        t.run_until_idle()
        with_enum(OldKind)
    else:
        job = deploy(app, new_send).enqueue("a", dry_run=True)
        deploy(app, old_send)
    t.advance("1d")

    assert_dies_after_an_hour(app, t, job.id)
    assert len(job.attempts) < 15
