"""Test `ctx.pause_queue`, with which a task pauses its own queue, for example after a "too many requests" response."""

from datetime import UTC, datetime, timedelta

import pytest

from relet import App, Context
from relet.errors import UsageError
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox


@pytest.mark.slow
@pytest.mark.parametrize("how", ["loop", "thread", "process"])
def test_task_pauses_its_own_queue(any_sandbox: Sandbox, how: str) -> None:
    run = {"loop": tasks.hold_off, "thread": tasks.hold_off_plainly, "process": tasks.hold_off_apart}[how]
    any_sandbox.worker(slots=1)
    before = datetime.now(UTC)
    first = run.options(queue="api").enqueue("3600")
    second = run.options(queue="api").enqueue("1")
    first.result("45s")
    until(lambda: tasks.app.queues["api"].status().paused_at)
    stats = tasks.app.queues["api"].status()

    assert stats.paused_until is not None
    assert before <= stats.paused_until - timedelta(hours=1) <= datetime.now(UTC)
    assert (stats.paused_by or "").startswith(run.name)
    assert stats.pause_reason == "too many requests"
    assert second.state == "ready"
    assert "is paused by" in tasks.app.why(second.id)[0]


def test_pausing_a_queue_indefinitely_overrides_a_temporary_pause_set_by_a_task(sandbox: Sandbox) -> None:
    sandbox.worker()
    queue = tasks.app.queues["default"]
    queue.pause("maintenance", until="2h")
    tasks.hold_off.options(queue="other").enqueue("60").result("45s")
    queue.resume()
    tasks.hold_off.enqueue("60").result("45s")
    until(lambda: queue.status().paused_at)
    first = queue.status().paused_until
    queue.pause("for good")

    assert first is not None
    assert queue.status().paused_until is None


@pytest.mark.parametrize("moment", ["120", 120, timedelta(minutes=2), "2m", "Sun, 06 Nov 2044 08:49:37 GMT"])
def test_end_of_a_queue_pause_can_be_given_in_any_format_of_the_retry_after_header(moment: object) -> None:
    app = App("sqlite:///:memory:?name=forms")

    @app.task
    def wait(ctx: Context) -> None:
        ctx.pause_queue(until=moment)  # type: ignore[arg-type]  # all forms

    assert wait.run_now() is not None


@pytest.mark.parametrize("moment", ["soon", -1, "Sun, 99 Nov 1994 08:49:37 GMT", datetime(2026, 1, 1)])  # noqa: DTZ001  that is the point
def test_invalid_pause_time_is_rejected(moment: object) -> None:
    app = App("sqlite:///:memory:?name=refused")

    @app.task
    def wait(ctx: Context) -> None:
        ctx.pause_queue(until=moment)  # type: ignore[arg-type]  # no form

    with pytest.raises(UsageError):
        wait.run_now()
