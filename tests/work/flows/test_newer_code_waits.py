"""A job or an inbox row gets its full hour to wait for a worker with newer code, and no more."""

from __future__ import annotations

from typing import Any

import pytest

from relet import App, Flow
from relet.testing.harness import Harness
from tests.work.flows.conftest import postgres_in_ci

pytestmark = postgres_in_ci


def old_send(text: str) -> None: ...


def new_send(text: str, dry_run: bool = False, account: int = 0) -> None: ...


def deploy(app: App, function: Any, **options: Any) -> Any:
    """Replace the code of the task `send`."""
    app.tasks.clear()
    return app.task(name="send", **options)(function)


def assert_dies_after_an_hour(app: App, t: Harness, job_id: Any) -> None:
    t.play("59m")
    assert app.job(job_id).state == "scheduled"
    t.play("4m")
    assert app.job(job_id).state == "dead"


@pytest.mark.parametrize(
    "options", [{"on_conflict": "debounce", "debounce": "1s"}, {"on_conflict": "replace"}, {"rerun": True}], ids=str
)
def test_replaced_arguments_wait_a_full_hour(app: App, t: Harness, options: dict[str, Any]) -> None:
    deploy(app, new_send, unique="k", **options).enqueue("a", dry_run=True)
    deploy(app, old_send)
    t.play("50m")

    job = deploy(app, new_send, unique="k", **options).enqueue("a", account=7)
    deploy(app, old_send)

    assert_dies_after_an_hour(app, t, job.id)


def test_repeating_the_same_arguments_does_not_extend_the_wait(app: App, t: Harness) -> None:
    def enqueue() -> Any:
        job = deploy(app, new_send, unique="k", rerun=True).enqueue("a", dry_run=True)
        deploy(app, old_send)
        return job

    job = enqueue()
    t.play("50m")
    assert enqueue().id == job.id
    t.play("11m")
    assert job.state == "dead"


def test_retried_dead_letter_waits_a_full_hour_again(app: App, t: Harness) -> None:
    job = deploy(app, new_send).enqueue("a", dry_run=True)
    deploy(app, old_send)
    t.play("61m")

    app.dead.retry(job.id)

    assert_dies_after_an_hour(app, t, job.id)


def test_worker_shutdowns_do_not_shorten_the_wait(app: App, t: Harness) -> None:
    job = deploy(app, new_send).enqueue("a", dry_run=True)
    deploy(app, old_send)
    with app.transaction() as db:
        db.execute(f"update {table(app, 'ready')} set releases = 200")

    assert_dies_after_an_hour(app, t, job.id)


def test_wait_in_an_earlier_deploy_does_not_shorten_the_wait(app: App, t: Harness) -> None:
    def old(flow: Flow) -> None: ...

    def new(flow: Flow, dry_run: bool) -> None:
        flow.sleep("2h")

    job = deploy(app, new).enqueue(True)
    deploy(app, old)
    t.play("50m")
    deploy(app, new)
    t.play("1m")
    assert job.state == "scheduled"
    deploy(app, old)
    t.advance("2h")

    assert_dies_after_an_hour(app, t, job.id)


def table(app: App, name: str) -> str:
    return f"relet.{name}" if app.url.startswith("postgres") else f"relet_{name}"


def insert(app: App, args: str) -> None:
    with app.transaction() as db:
        db.execute(f"insert into {table(app, 'inbox')} (task, args) values ('send', '{args}')")


def with_default(text: str = "") -> None: ...


@pytest.mark.parametrize("old", [old_send, with_default])
@pytest.mark.parametrize("key", ["unique", "order", "fair_by"])
def test_inbox_row_with_a_renamed_key_parameter_waits_for_newer_code(app: App, t: Harness, key: str, old: Any) -> None:
    def renamed(body: str) -> None: ...

    deploy(app, old, **{key: "{text}"})
    insert(app, '{"body": "b"}')
    t.play("59m")
    assert list(app.jobs.list()) == []

    new = deploy(app, renamed, **{key: "{body}"})
    app.queue("default").pause()
    t.run_until_idle()

    (job,) = app.jobs.list(tenant="b") if key == "fair_by" else app.jobs.list()
    assert (job.order == "b") == (key == "order")
    assert (new.enqueue("b").id == job.id) == (key == "unique")
    app.queue("default").resume()
    t.run_until_idle()
    assert app.job(job.id).state == "succeeded"
