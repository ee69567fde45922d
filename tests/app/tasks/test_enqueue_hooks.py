"""Test `app.around_enqueue`, the hook that carries the caller's context to a job."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from typing import Any

import pytest
from msgspec.structs import replace

from relet import App, AsyncFlow, Context, Enqueue, Flow, Reject, Retry, Snooze
from relet.errors import DefinitionError, Refused, UsageError
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import BedHarness, bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres"]

TENANT: ContextVar[str] = ContextVar("tenant", default="nobody")


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as made:
        yield made


@pytest.fixture
def t(bed: Bed) -> Iterator[Harness]:
    """Yield a harness on each engine, with an app of its own. `relet_test` would always use an in-memory store."""
    with BedHarness(App("sqlite:///:memory:"), bed) as harness:
        yield harness


def carry_tenant(app: App) -> None:
    @app.around_enqueue
    def send(enqueue: Enqueue) -> Iterator[None]:
        enqueue.headers["tenant"] = TENANT.get()
        yield

    @app.around_run
    def restore(ctx: Context) -> Iterator[None]:
        token = TENANT.set(ctx.headers.get("tenant", "nobody"))
        try:
            yield
        finally:
            TENANT.reset(token)


def as_tenant(tenant: str, action: Callable[[], Any]) -> Any:
    context = copy_context()
    context.run(TENANT.set, tenant)
    return context.run(action)


def tenant_of(n: int = 0) -> str:
    return f"{TENANT.get()} {n}"


def test_headers_set_by_an_enqueue_hook_reach_the_worker_however_the_job_is_enqueued(app: App) -> None:
    carry_tenant(app)
    task = app.task(tenant_of)

    def in_transaction() -> Any:
        with app.transaction():
            return task.enqueue()

    ways: dict[str, Callable[[], Any]] = {
        "plain": task.enqueue,
        "async": lambda: asyncio.run(task.aenqueue()),
        "many": lambda: app.enqueue_many([task.call(1), task.options(delay=0.01).call()])[1],
        "name": lambda: app.enqueue_by_name(task.name, {}),
        "transaction": in_transaction,
    }
    jobs = {name: as_tenant(name, enqueue) for name, enqueue in ways.items()}
    with app.worker(poll="20ms"):
        assert [job.result("45s") for job in jobs.values()] == [f"{name} 0" for name in ways]


@postgres_in_ci
def test_job_keeps_its_original_headers_when_it_is_retried_or_enqueued_again_by_someone_else(t: Harness) -> None:
    app = t.app
    carry_tenant(app)
    seen: list[str] = []

    @app.task(retry=Retry(2, first=1))
    def flaky() -> None:
        seen.append(TENANT.get())
        if len(seen) == 1:
            raise OSError("down")

    job = as_tenant("acme", flaky.enqueue)
    t.play("1m")
    as_tenant("operator", lambda: app.jobs.again(job.id))
    t.play("1m")
    assert seen == ["acme"] * 3


@pytest.mark.parametrize(("options", "expected"), [({}, "first 1"), ({"debounce": "5s"}, "second 2")])
@postgres_in_ci
def test_duplicate_enqueue_never_mixes_old_headers_with_new_arguments(
    t: Harness, options: dict[str, Any], expected: str
) -> None:
    app = t.app
    carry_tenant(app)
    task = app.task(unique="same", **options)(tenant_of)
    job = as_tenant("first", lambda: task.enqueue(1))
    as_tenant("second", lambda: task.enqueue(2))
    t.play("1m")
    assert job.result() == expected


@postgres_in_ci
def test_flow_headers_propagate_to_steps_children_and_undo_actions(t: Harness) -> None:
    app = t.app
    carry_tenant(app)
    seen: dict[str, str] = {}

    @app.task
    def note(what: str) -> str:
        seen[what] = TENANT.get()
        return "undo"

    @app.task
    def order(flow: Flow) -> None:
        flow.step(note.call("step"), undo=note)
        flow.run(note.call("child"), name="child")
        flow.start(note.call("started"), name="started")
        raise Reject("no")

    as_tenant("acme", order.enqueue)
    t.play("1m")
    assert seen == dict.fromkeys(["step", "child", "started", "undo"], "acme")


@postgres_in_ci
def test_enqueue_hook_can_tell_newly_created_jobs_from_duplicates(t: Harness) -> None:
    app = t.app
    calls: list[list[bool]] = []
    task = app.task(unique="{n}")(tenant_of)

    @app.around_enqueue
    def watch(enqueue: Enqueue) -> Iterator[None]:
        yield
        calls.append([job.created for job in enqueue.jobs if job.task == task.name])

    @app.task
    async def starter(flow: AsyncFlow) -> None:
        await flow.start(task.call(1), name="duplicate")
        await flow.start(task.call(3), name="new")
        await flow.run(task.call(4), name="child")

    task.options(delay="1h").enqueue(1)
    app.enqueue_many([task.call(1), task.call(2)])
    starter.enqueue()
    t.play("1m")
    assert calls == [[True], [False, True], [], [False], [True], [True]]


def test_nothing_is_enqueued_when_an_enqueue_hook_raises_before_its_yield(app: App) -> None:
    @app.around_enqueue
    def require_tenant() -> Iterator[None]:
        raise LookupError("no tenant")
        yield

    with pytest.raises(LookupError, match="no tenant"):
        app.task(tenant_of).enqueue()
    assert not list(app.jobs.list())


@pytest.mark.parametrize("error", [ValueError("late"), Snooze(1)])
def test_job_is_still_enqueued_when_an_enqueue_hook_raises_after_its_yield(
    app: App, error: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    @app.around_enqueue
    def late() -> Iterator[None]:
        yield
        raise error

    job = app.task(tenant_of).enqueue()
    assert [listed.id for listed in app.jobs.list()] == [job.id]
    assert "failed after its `yield`" in caplog.text


def test_caller_still_gets_the_enqueue_error_when_a_hook_catches_it(app: App) -> None:
    seen: list[Exception] = []

    @app.around_enqueue
    def swallow() -> Iterator[None]:
        try:
            yield
        except Refused as error:
            seen.append(error)

    app.queues["default"].drain()
    with pytest.raises(Refused) as raised:
        app.task(tenant_of).enqueue()
    assert seen == [raised.value]


@pytest.mark.parametrize(
    ("value", "message"), [(7, "found int"), (None, "found NoneType"), ("a\0", "NUL"), ("x" * 9000, "limit is 8,192")]
)
def test_enqueue_is_refused_if_a_hook_sets_an_invalid_header(app: App, value: Any, message: str) -> None:
    @app.around_enqueue
    def send(enqueue: Enqueue) -> Iterator[None]:
        enqueue.headers["tenant"] = value
        yield

    with pytest.raises(UsageError, match=message):
        app.task(tenant_of).enqueue()
    assert not list(app.jobs.list())


def test_async_function_is_refused_as_an_enqueue_hook() -> None:
    async def send() -> AsyncIterator[None]:
        yield

    with pytest.raises(DefinitionError, match="Write the hook with `def`"):
        App().around_enqueue(send)


@postgres_in_ci
def test_custom_tracer_wraps_enqueues_and_job_runs_until_it_is_removed(t: Harness) -> None:
    app = t.app

    class Tracer:
        @contextmanager
        def sending(self, jobs):
            yield [replace(job, options=replace(job.options, trace="trace-1")) for job in jobs]

        def around(self, fn, *, is_async):
            return lambda *args, **kwargs: f"traced {fn(*args, **kwargs)}"

    @app.task
    def read_trace(ctx: Context) -> str:
        return ctx.trace or "no trace"

    for tracer, expected in ((Tracer(), "traced trace-1"), (None, "no trace")):
        app.tracing = tracer
        job = read_trace.enqueue()
        t.run_until_idle()
        assert job.result() == expected


@postgres_in_ci
def test_changing_the_tracer_keeps_the_other_enqueue_hooks(t: Harness) -> None:
    app = t.app
    carry_tenant(app)
    app.tracing = None

    job = as_tenant("acme", app.task(tenant_of).enqueue)
    t.run_until_idle()

    assert job.result(0) == "acme 0"


def test_enqueue_fails_if_a_hook_returns_without_yielding(app: App) -> None:
    @app.around_enqueue
    def skip():
        yield from ()

    with pytest.raises(UsageError, match="nothing was enqueued"):
        app.task(name="report")(lambda: None).enqueue()
    assert app.jobs.list() == []


def test_enqueue_hook_may_have_optional_parameters(app: App) -> None:
    seen = []

    @app.around_enqueue
    def audit(enqueue, label="audit", *args, **kwargs):
        seen.append((label, len(enqueue.jobs)))
        yield

    app.task(name="report")(lambda: None).enqueue()
    app.enqueue_many([])
    assert seen == [("audit", 1)]
