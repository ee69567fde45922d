"""Test flows with a simulated kill and a cancellation before and after every step record."""

import asyncio

import pytest

from relet import App, AsyncFlow, Context, Flow, Job
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine, postgres_in_ci
from tests.work.flows.queries import row
from tests.work.flows.shop import Shop


@pytest.mark.slow
@postgres_in_ci
@pytest.mark.parametrize("kind", [pytest.param("plain", marks=pytest.mark.slow), "awaited"])
def test_flow_outcome_is_consistent_after_crash_at_every_step(app: App, t: Harness, bed: Bed, kind: str):
    shop = Shop(app)
    charge, refund, book = (app.tasks[name] for name in ("charge", "refund", "book"))

    @app.task
    async def abook(ctx: Context, n: int) -> int:
        async with ctx.transaction() as db:
            db.execute(f"insert into sale values ({n})")
        return -n

    @app.task(name="plain")
    def plain(flow: Flow) -> int:
        flow.step(charge.call(100), undo=refund)
        booked = flow.step(book.call(1), undo=book) + flow.step(abook.call(2), undo=abook)
        flow.sleep("1d")
        flow.run(charge.call(5), key="job", undo=refund)
        return flow.wait_for("go", int) + booked

    @app.task(name="awaited")
    async def awaited(flow: AsyncFlow) -> int:
        _, one, two = await asyncio.gather(
            flow.step(charge.call(100), undo=refund),
            flow.step(book.call(1), undo=book),
            flow.step(abook.call(2), undo=abook),
        )
        *_, said = await asyncio.gather(
            flow.sleep("1d"), flow.run(charge.call(5), key="job", undo=refund), flow.wait_for("go", int)
        )
        return said + one + two

    results: list[int] = []

    def check(job: Job[int]) -> None:
        if row(app, job).state == "succeeded":
            results.append(job.result(0))
        assert (shop.money, bed.rows("select sum(n) from sale")) == (105 * len(results), [(3 * len(results),)])

    trials = t.crash_everywhere(app.tasks[kind], events={"go": 10}, check=check)
    # Concurrent results take five more writes for their numbers, or four if the two transactions end together.
    assert trials in ((61,) if kind == "plain" else (85, 91))
    assert set(results) == {7}
    assert 1 <= len(results) - trials // 3 < 10


@one_engine
def test_crash_simulation_detects_a_flow_step_that_is_not_idempotent(app: App, t: Harness):
    sent: list[int] = []

    @app.task
    def mails(flow: Flow, n: int) -> int:
        return flow.step(lambda: sent.append(n) or len(sent), name="mail")

    with pytest.raises(AssertionError, match="with a kill before mail is recorded as done: The flow ended with 2, but"):
        t.crash_everywhere(mails, 7, reset=sent.clear)


@one_engine
def test_crash_simulation_fails_clearly_if_the_flow_waits_forever_or_the_step_name_is_unknown(app: App, t: Harness):
    @app.task
    def waits(flow: Flow) -> None:
        flow.wait_for("go")

    with pytest.raises(AssertionError, match="events="):
        t.crash_everywhere(waits)
    waits.enqueue()
    with pytest.raises(AssertionError, match="did not reach a step 'typo'"):
        t.crash(waits, at="typo")
