"""`ctx.limits[…].take()` counts each request of a job or a step against a rate."""

from contextlib import suppress
from typing import Any

import pytest

from relet import App, AsyncFlow, Context, Flow, Limit, Reject
from relet.errors import UsageError
from relet.testing import Harness
from tests.support.units import SECOND
from tests.work import tasks
from tests.work.conftest import Sandbox

CRM = Limit("crm", rate="2/min", per="{customer_id}")


class Import:
    """A task that makes one request for each page, and records the minute of each."""

    def __init__(self, app: App, *, saves: bool = False, reads: bool = False, may_snooze: bool = True) -> None:
        self.starts: list[int] = []
        self.requests: list[tuple[int, int]] = []
        began_at = app.clock.now()

        @app.task(name="load", limits=[CRM], timeout="1h", max_attempts=1)
        def load(ctx: Context, customer_id: int, pages: int) -> None:
            self.starts.append(ctx.last_checkpoint(int, default=0) if reads else 0)
            for page in range(self.starts[-1], pages):
                ctx.limits["crm"].take()
                self.requests.append((customer_id, (app.clock.now() - began_at) // (60 * SECOND)))
                if saves:
                    ctx.checkpoint(page + 1, may_snooze=may_snooze)

        self.task = load

    def minutes(self, customer_id: int) -> list[int]:
        return [minute for customer, minute in self.requests if customer == customer_id]


@pytest.mark.parametrize("options", [{"saves": True, "reads": True, "may_snooze": False}, {"saves": True}, {}])
def test_job_that_may_not_or_cannot_resume_sleeps_until_the_rate_has_room(app: App, t: Harness, options):
    load = Import(app, **options)
    job = load.task.enqueue(7, 5)

    t.run_until_idle()

    assert (load.starts, load.minutes(7), job.state) == ([0], [0, 0, 1, 1, 2], "succeeded")


def test_job_at_a_checkpoint_gives_up_its_slot_and_repeats_no_request(app: App, t: Harness):
    load = Import(app, saves=True, reads=True)
    app.limits["crm"].set(key=8, rate="4/min")
    load.task.enqueue(7, 5)
    load.task.enqueue(8, 3)

    t.run_until_idle(skip_ahead=True)

    assert (load.starts, load.minutes(7), load.minutes(8)) == ([0, 0, 2, 4], [0, 0, 1, 1, 2], [0, 0, 0])


@pytest.mark.parametrize("is_async", [False, True])
def test_snooze_of_a_checkpoint_passes_a_handler_that_skips_bad_rows(app: App, t: Harness, is_async: bool):
    sent: list[tuple[int, int]] = []

    def send(ctx: Context, customer_id: int) -> None:
        for row in range(ctx.last_checkpoint(int, default=0), 5):
            with suppress(Exception):
                ctx.checkpoint(row, may_snooze=True)
                ctx.limits["crm"].take()
                sent.append((ctx.epoch, row))

    async def send_async(ctx: Context, customer_id: int) -> None:
        for row in range(await ctx.alast_checkpoint(int, default=0), 5):
            with suppress(Exception):
                await ctx.acheckpoint(row, may_snooze=True)
                await ctx.limits["crm"].atake()
                sent.append((ctx.epoch, row))

    job = app.task(limits=[CRM], max_attempts=1)(send_async if is_async else send).enqueue(7)
    t.run_until_idle(skip_ahead=True)

    assert (job.state, sent) == ("succeeded", [(1, 0), (1, 1), (2, 2), (2, 3), (3, 4)])


def test_checkpoint_does_not_snooze_in_a_transaction_or_over_an_error(app: App, t: Harness):
    @app.task(limits=[CRM], max_attempts=1)
    def sync(ctx: Context, customer_id: int) -> None:
        ctx.last_checkpoint(int)
        ctx.limits["crm"].take(2)
        with app.transaction():
            ctx.checkpoint(1, may_snooze=True)
        try:
            raise Reject("bad row")
        finally:
            ctx.checkpoint(2, may_snooze=True)

    job = sync.enqueue(7)
    t.run_until_idle()

    assert job.state == "dead"


def test_checkpoint_of_a_step_does_not_snooze(app: App, t: Harness):
    load = Import(app, saves=True, reads=True)

    @app.task(limits=[CRM])
    def sync(flow: Flow, customer_id: int) -> None:
        flow.step(app.task(name="pages")(load.task.fn).call(customer_id, 3))

    sync.enqueue(7)
    t.run_until_idle(skip_ahead=True)

    assert (load.starts, load.minutes(7)) == ([0], [0, 0, 1])


def test_jobs_that_wait_for_a_worker_do_not_starve_a_running_job(app: App, t: Harness):
    load = Import(app)
    for _ in range(3):
        load.task.enqueue(7, 2)

    t.run_until_idle(skip_ahead=True)

    assert load.minutes(7) == [0, 0, 1, 1, 2, 2]


def test_request_of_a_step_waits_for_a_pause_and_counts_its_units(app: App, t: Harness):
    crm = app.limits["crm"]

    @app.task
    async def fetch(ctx: Context) -> bool:
        crm.pause(7, until="10s")
        await ctx.limits["crm"].atake(units=2)
        return crm.keys()[0].paused

    @app.task(limits=[CRM])
    async def sync(flow: AsyncFlow, customer_id: int) -> bool:
        return await flow.step(fetch.call())

    job = sync.enqueue(7)
    t.run_until_idle()

    assert (job.result(), crm.keys()[0].used) == (False, (2,))


def test_request_in_the_own_code_of_a_flow_is_refused(app: App, t: Harness):
    @app.task(limits=[CRM], max_attempts=1)
    def sync(flow: Flow, customer_id: int) -> None:
        flow.limits["crm"].take()

    sync.enqueue(7)
    t.run_until_idle()

    assert "only in a step" in str(t.result(sync).error)


def test_request_is_refused_in_a_transaction_and_with_invalid_units(app: App, t: Harness):
    @app.task(limits=[CRM])
    def sync(ctx: Context, customer_id: int) -> str:
        invalid: list[Any] = [0, True, 1.5]
        for units in invalid:
            with pytest.raises(UsageError, match="whole number"):
                ctx.limits["crm"].take(units)
        with app.transaction(), pytest.raises(UsageError, match="in a transaction"):
            ctx.limits["crm"].take()
        app.limits["crm"].pause()
        with pytest.raises(UsageError, match="wait forever"):
            ctx.limits["crm"].take()
        return "refused"

    job = sync.enqueue(7)
    t.run_until_idle()

    assert job.result() == "refused"


def test_call_without_a_worker_does_not_wait(app: App):
    load = Import(app)

    load.task.run_now(7, 3)
    load.task(7, 3)

    assert load.minutes(7) == [0] * 6


@pytest.mark.slow
def test_requests_of_a_child_process_are_counted(any_sandbox: Sandbox):
    any_sandbox.worker()

    assert any_sandbox.ended(tasks.fetch_pages.enqueue()).state == "succeeded"
    assert [key.used for key in any_sandbox.store.insights.limit_keys("pages")] == [(5,)]
