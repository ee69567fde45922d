"""Test the `Context` that a running task receives, using a fake backend."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest

from relet import Context, Fire, current
from relet.context.context import MAX_LOG_LINES, enter
from relet.context.run_info import RunInfo
from relet.errors import Halted, LeaseLost, UsageError
from relet.job.job import Fired
from relet.store.port.values import JobProgress, JobUsage, LogLine

JOB = b"j" * 16


class FakeBackend:
    """A context backend that records job updates, and returns the values that the test sets."""

    def __init__(self) -> None:
        self.notes: list[Any] = []
        self.reason: str | None = None
        self.leaving: str | None = None
        self.is_lost = False
        self.left_us = 5_000_000
        self.callbacks: list[Callable[[], object]] = []

    def now(self) -> int:
        return 1_700_000_000_000_000

    def note(self, note: Any) -> None:
        self.notes.append(note)

    def record_interruption(self, error: Exception) -> Exception:
        return error

    def stop_reason(self) -> str | None:
        return self.reason

    def stopping(self) -> str | None:
        return self.reason or self.leaving

    def lost(self) -> bool:
        return self.is_lost

    def lease_left_us(self) -> int:
        return self.left_us

    def on_lost(self, callback: Callable[[], object]) -> None:
        self.callbacks.append(callback)

    def begin_effects(self) -> Any:
        raise NotImplementedError

    def drop_effects(self, error: BaseException) -> None:
        raise NotImplementedError


@pytest.fixture
def backend() -> FakeBackend:
    return FakeBackend()


@pytest.fixture
def ctx(backend: FakeBackend) -> Context:
    return Context(RunInfo(JOB, 4, "t", "q", 2, 1, "w-1", {"tenant": "x"}), backend)


def test_context_exposes_the_task_name_queue_attempt_and_id_of_the_running_job(ctx: Context) -> None:
    assert (ctx.task, ctx.queue, ctx.attempt, ctx.crashes, ctx.epoch) == ("t", "q", 2, 1, 4)
    assert (ctx.lease.token, ctx.lease.worker_id, ctx.tags) == (4, "w-1", {"tenant": "x"})
    assert ctx.job_id.bytes == JOB
    assert ctx.idempotency_key == str(ctx.job_id)


def test_lease_check_raises_once_the_lease_has_expired(ctx: Context, backend: FakeBackend) -> None:
    assert ctx.lease.remaining == 5.0
    assert ctx.lease.expires_at == datetime.fromtimestamp(1_700_000_005, UTC)
    ctx.lease.check()
    backend.left_us = 0
    with pytest.raises(LeaseLost):
        ctx.lease.check()


def test_cancellation_check_raises_lease_lost_after_the_worker_loses_its_lease(
    ctx: Context, backend: FakeBackend
) -> None:
    backend.is_lost, backend.reason = True, "taken back"
    assert ctx.lease.remaining == 0.0
    with pytest.raises(Halted):
        ctx.raise_if_cancelled()


def test_cancellation_check_raises_with_the_reason_once_the_job_is_cancelled(
    ctx: Context, backend: FakeBackend
) -> None:
    ctx.raise_if_cancelled()
    assert not ctx.cancelled
    backend.reason = "enough"
    assert ctx.cancelled
    with pytest.raises(Halted, match="enough"):
        ctx.raise_if_cancelled()


def test_progress_is_capped_at_100_percent_and_a_long_progress_message_is_truncated(
    ctx: Context, backend: FakeBackend
) -> None:
    ctx.progress(150, "x" * 10_000)
    (note,) = backend.notes
    assert isinstance(note, JobProgress)
    assert note.percent == 100.0
    assert len(note.message) <= 4_000
    with pytest.raises(UsageError):
        ctx.progress(float("nan"))


def test_log_lines_of_a_job_are_dropped_with_a_notice_after_the_first_ten_thousand(
    ctx: Context, backend: FakeBackend
) -> None:
    for n in range(MAX_LOG_LINES + 5):
        ctx.log("line", n=n)
    assert len(backend.notes) == MAX_LOG_LINES + 1
    last = backend.notes[-1]
    assert isinstance(last, LogLine)
    assert last.message == "only the first 10,000 lines of a run are kept"


@pytest.mark.parametrize("value", [object(), float("nan"), "\ud800", "\x00", {1: {2}}, "x" * 100_000, b"\xff"])
def test_log_fields_accept_any_value(ctx: Context, backend: FakeBackend, value: object) -> None:
    ctx.log("\ud800\x00", value=value)
    (note,) = backend.notes
    assert note.fields.encode()
    assert len(note.fields) < 10_000
    assert "\x00" not in note.message + note.fields


def test_cost_rejects_floats_and_non_finite_amounts(ctx: Context, backend: FakeBackend) -> None:
    ctx.cost(Decimal("1E-7"), model="m", input_tokens=2)
    (note,) = backend.notes
    assert isinstance(note, JobUsage)
    assert (note.kind, note.amount, note.unit) == ("cost", "0.0000001", "USD")
    with pytest.raises(UsageError, match="money must not be a float"):
        ctx.cost(0.1)  # type: ignore[arg-type]
    for amount in ("nan", "inf", "much"):
        with pytest.raises(UsageError, match="not a finite decimal"):
            ctx.cost(amount)


def test_reporting_several_kinds_of_usage_in_one_call_records_a_separate_entry_for_each(
    ctx: Context, backend: FakeBackend
) -> None:
    ctx.usage(pages=3, gpu_seconds=1.5)
    assert [(note.n, note.kind, note.amount) for note in backend.notes] == [
        (0, "pages", "3"),
        (1, "gpu_seconds", "1.5"),
    ]


def test_getting_the_current_context_outside_a_running_task_raises(ctx: Context) -> None:
    from contextvars import copy_context

    class Running:
        context = ctx

    with pytest.raises(UsageError, match="outside of a running task"):
        current()

    def inside() -> Context:
        enter(Running())
        return current()

    assert copy_context().run(inside) is ctx
    with pytest.raises(UsageError):
        current()


def test_task_learns_of_a_worker_shutdown_before_it_is_cancelled(ctx: Context, backend: FakeBackend) -> None:
    assert (ctx.stopping, ctx.cancelled) == (False, False)
    backend.leaving = "the worker was stopping"
    assert (ctx.stopping, ctx.cancelled) == (True, False)
    backend.reason = "its time is up"
    assert (ctx.stopping, ctx.cancelled) == (True, True)


def test_scheduled_run_exposes_its_due_time_and_schedule(ctx: Context, backend: FakeBackend) -> None:
    assert ctx.fire is None
    fired = Fired("report", 1_700_000_060_000_000, 1_700_000_000_000_000, 2, "due")
    fire = Context(RunInfo(JOB, 1, "t", fired=fired), backend).fire
    at = datetime(2023, 11, 14, 22, 14, 20, tzinfo=UTC)
    assert fire == Fire(at, at - timedelta(minutes=1), 2, "due", "report")
