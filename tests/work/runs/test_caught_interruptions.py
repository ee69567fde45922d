"""A task that catches the error by which `ctx` ends its run never succeeds with work left out."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from threading import Event

import apsw
import pytest

from relet import App, AsyncFlow, Context, Flow, Limit, current
from relet.testing import Harness
from tests.support.apps import app_with
from tests.support.sqlite import put_database
from tests.support.waiting import WAIT_SECONDS, until

CRM = Limit("crm", rate="1000/s")
ROWS = 4


@pytest.fixture
def app(tmp_path) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with app_with(f"sqlite:///{tmp_path}/jobs.db", poll="20ms") as app:
        yield app


class Import:
    """An import that a deploy stops before its second row."""

    def __init__(self) -> None:
        self.rows: list[int] = []
        self.is_midway = Event()

    def wait_for_deploy(self, ctx: Context, row: int) -> None:
        if row == 1 and not self.is_midway.is_set():
            self.is_midway.set()
            until(lambda: ctx.cancelled)

    def run_through_deploy(self, app: App, task) -> list[int]:
        job = task.enqueue()
        with app.worker(grace=0):
            assert self.is_midway.wait(WAIT_SECONDS)
        with app.worker():
            job.result(WAIT_SECONDS)
        return self.rows


def as_job(app, body):
    return app.task(limits=[CRM])(body)


def as_step(app, body):
    step = app.task(body)

    @app.task(limits=[CRM])
    def sync(flow: Flow) -> None:
        flow.step(step.call())

    return sync


def as_step_of_async_flow(app, body):
    step = app.task(body)

    @app.task(limits=[CRM])
    async def sync(flow: AsyncFlow) -> None:
        await flow.step(step.call())

    return sync


def take(ctx: Context) -> None:
    ctx.limits["crm"].take()


@pytest.mark.parametrize("declare", [as_job, as_step, as_step_of_async_flow])
@pytest.mark.parametrize("check", [take, Context.raise_if_cancelled])
def test_stop_passes_a_handler_that_skips_bad_rows(app: App, declare, check: Callable[[Context], None]):
    work = Import()

    def load(ctx: Context) -> None:
        for row in range(ctx.last_checkpoint(int, default=0), ROWS):
            work.wait_for_deploy(ctx, row)
            try:
                check(ctx)
                work.rows.append(row)
            except Exception:
                ctx.checkpoint(row + 1)
            else:
                ctx.checkpoint(row + 1)

    assert work.run_through_deploy(app, declare(app, load)) == list(range(ROWS))


@pytest.mark.parametrize("declare", [as_job, as_step])
@pytest.mark.parametrize("saves", [True, False])
def test_stop_that_gather_returns_as_a_value_skips_no_row(app: App, declare, saves: bool):
    work = Import()

    async def send(ctx: Context, row: int) -> None:
        await ctx.limits["crm"].atake()
        work.rows.append(row)

    async def send_page(ctx: Context, row: int) -> None:
        await asyncio.gather(send(ctx, row), return_exceptions=True)
        if saves:
            await ctx.acheckpoint(row + 1)

    def load(ctx: Context) -> None:
        for row in range(ctx.last_checkpoint(int, default=0), ROWS):
            work.wait_for_deploy(ctx, row)
            asyncio.run(send_page(ctx, row))

    assert set(work.run_through_deploy(app, declare(app, load))) == set(range(ROWS))


def test_stopped_run_can_save_its_position_on_the_way_out(app: App):
    work = Import()

    def load(ctx: Context) -> None:
        row = ctx.last_checkpoint(int, default=0)
        try:
            while row < ROWS:
                work.wait_for_deploy(ctx, row)
                ctx.raise_if_cancelled()
                work.rows.append(row)
                row += 1
        finally:
            ctx.checkpoint(row)

    assert work.run_through_deploy(app, as_job(app, load)) == list(range(ROWS))


@pytest.mark.parametrize("kind", ["job", "job with checkpoints", "step", "chunk"])
def test_caught_lease_check_makes_the_job_run_again(kind: str):
    app = App()
    rows: set[int] = set()
    has_frozen = Event()

    def load() -> None:
        ctx = current()
        saves = kind == "job with checkpoints"
        for row in range(ctx.last_checkpoint(int, default=0) if saves else 0, ROWS):
            if row == 1 and not has_frozen.is_set():
                has_frozen.set()
                app.clock.advance(int(ctx.lease.remaining * 1e6))
            with suppress(Exception):
                ctx.lease.check()
                rows.add(row)
            if saves:
                ctx.checkpoint(row + 1)

    def load_chunk(items: list[int]) -> None:
        load()

    with Harness(app) as t:
        if kind == "chunk":
            task = app.chunk_task(size=2)(load_chunk)
            jobs = [task.enqueue(n) for n in range(2)]
        else:
            jobs = [(as_step if kind == "step" else as_job)(app, load).enqueue()]
        t.run_until_idle(skip_ahead=True)

        assert ({job.state for job in jobs}, rows) == ({"succeeded"}, set(range(ROWS)))


def write(ctx: Context) -> None:
    with ctx.transaction():
        pass


@pytest.mark.slow
@pytest.mark.parametrize("call", [take, write])
def test_outage_under_a_handler_that_skips_bad_rows_makes_the_job_run_again(tmp_path, call: Callable[[Context], None]):
    put_database(tmp_path / "jobs.db")
    done: list[int] = []
    with app_with(f"sqlite:///{tmp_path}/jobs.db", call_timeout="500ms", lease="3s") as app:

        @app.task(retry=2, limits=[CRM])
        def load(ctx: Context) -> None:
            with closing(apsw.Connection(f"{tmp_path}/jobs.db")) as blocker:
                blocker.set_busy_timeout(int(WAIT_SECONDS * 1000))
                if ctx.epoch == 1:
                    blocker.execute("begin immediate")
                with suppress(Exception):
                    call(ctx)
                    done.append(ctx.attempt)

        job = load.enqueue()
        with app.worker():
            job.result(2 * WAIT_SECONDS)  # A transaction waits about half a minute for the locked file.
    assert done == [1]
