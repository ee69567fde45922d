"""The test harness applies `stall_timeout` by its manual clock."""

import pytest

from relet import App, AsyncFlow, Context, Flow, Routine
from relet.errors import DefinitionError
from relet.testing import Harness, relet_test

STALLED = "stalled: it reported no progress for 1m"


@pytest.fixture
def app():
    return App("sqlite:///:memory:")


@pytest.fixture
def t(app: App):
    with relet_test(app) as harness:
        yield harness


def declare_import(app: App, t: Harness, report=lambda ctx: ctx.progress(50), **options):
    @app.task(name="import", stall_timeout="1m", **{"retry": 1, **options})
    def import_pages(ctx: Context, pauses: list[int]) -> None:
        for seconds in pauses:
            t.advance(seconds)
            report(ctx)

    return import_pages


def errors_of(t: Harness, job) -> list[str]:
    t.run_until_idle(skip_ahead=True)
    return [attempt.error for attempt in job.attempts if attempt.error]


@pytest.mark.parametrize(
    ("report", "errors"),
    [
        (lambda ctx: ctx.progress(50), []),
        (lambda ctx: ctx.checkpoint(1), []),
        (lambda ctx: ctx.log("still waiting"), [STALLED]),
        (lambda ctx: ctx.stream("text"), [STALLED]),
    ],
    ids=["progress", "checkpoint", "log", "stream"],
)
def test_only_progress_and_checkpoints_restart_the_time(app: App, t: Harness, report, errors):
    assert errors_of(t, declare_import(app, t, report).enqueue([40, 40])) == errors


def test_progress_that_comes_too_late_does_not_undo_the_stall(app: App, t: Harness):
    job = declare_import(app, t).enqueue([1, 61, 1])

    assert errors_of(t, job) == [STALLED]
    assert job.attempts[0].outcome == "timeout"


@pytest.mark.parametrize(("pauses", "error"), [([50, 50], "ran into its timeout"), ([61], STALLED)])
def test_timeout_and_stall_timeout_both_apply(app: App, t: Harness, pauses, error):
    assert errors_of(t, declare_import(app, t, timeout="90s").enqueue(pauses)) == [error]


@pytest.mark.parametrize("is_async", [False, True])
def test_step_stalls_by_its_own_option(app: App, t: Harness, is_async):
    import_pages = declare_import(app, t)

    def plain(flow: Flow, pauses: list[int]) -> None:
        flow.step(import_pages.call(pauses))

    async def awaiting(flow: AsyncFlow, pauses: list[int]) -> None:
        await flow.step(import_pages.call(pauses))

    flow = app.task(name="flow")(awaiting if is_async else plain)

    assert errors_of(t, flow.enqueue([50] * 10)) == []
    (error,) = errors_of(t, flow.enqueue([61]))
    assert STALLED in error


@pytest.mark.parametrize(("pauses", "errors"), [([40, 40], []), ([61], [STALLED])])
def test_flow_restarts_its_time_at_each_saved_step_and_sleeps_freely(app: App, t: Harness, pauses, errors):
    @app.task(name="flow", stall_timeout="1m", retry=1)
    def work(flow: Flow) -> None:
        flow.sleep("2h")
        for number, seconds in enumerate(pauses):
            flow.step(lambda seconds=seconds: t.advance(seconds), name=f"step {number}")

    assert [error for error in errors_of(t, work.enqueue()) if "stalled" in error] == errors


def test_option_is_refused_where_progress_cannot_be_watched(app: App):
    def one(n: int) -> None: ...
    def many(items: list[int]) -> None: ...

    with pytest.raises(DefinitionError, match=r"not available for a chunk task.*Use timeout"):
        app.chunk_task(stall_timeout="1m")(many)
    with pytest.raises(DefinitionError, match=r"not available for a remote task.*Use timeout"):
        app.task(stall_timeout="1m", executor="remote")(one)
    with pytest.raises(DefinitionError, match="a module cannot report progress"):
        app.wasm("words.wasm", stall_timeout="1m")
    with pytest.raises(DefinitionError, match="stall_timeout must be longer than zero"):
        app.task(stall_timeout=0)(one)


def test_routine_class_obeys_its_stall_timeout_and_its_attempts(app: App, t: Harness):
    class Import(Routine):
        stall_timeout = "1m"
        max_attempts = 2
        version = "its own"

        def run(self, ctx: Context) -> None:
            t.advance("2m")

    job = app.routine(Import).enqueue()
    for _ in range(3):
        t.run_until_idle()
        t.advance("1h")
    assert (job.state, [attempt.error for attempt in job.attempts]) == ("dead", [STALLED] * 2)
