"""Test that every operation inside `app.transaction()` is visible in that transaction and rolls back with it."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest

from relet import App, Call, Context, Task
from relet.errors import JobFailed, UsageError
from tests.app.work import work_off


class Undo(Exception):
    """Raised to roll back a transaction block."""


@pytest.fixture
def ship(app: App) -> Task[[int], int]:
    @app.task(name="ship")
    def ship(number: int) -> int:
        return number

    return ship


def run_and_roll_back(app: App, block: Callable[[], None]) -> None:
    def act() -> None:
        with app.transaction():
            block()
            raise Undo

    with pytest.raises(Undo):
        act()


def batch(app: App, call: Call[int]) -> None:
    with app.batch("b", on_complete=call) as made:
        made.add(call)


OPERATIONS: dict[str, Callable[[App, Task[[int], int]], object]] = {
    "enqueue": lambda app, ship: ship.enqueue(1),
    "enqueue_many": lambda app, ship: app.enqueue_many([ship.call(1), ship.call(2)]),
    "enqueue_by_name": lambda app, ship: app.enqueue_by_name("ship", {"number": 1}),
    "unique": lambda app, ship: ship.options(unique="k").enqueue(1),
    "later": lambda app, ship: ship.options(delay="1h").enqueue(1),
    "batch": lambda app, ship: batch(app, ship.call(1)),
    "aenqueue": lambda app, ship: asyncio.run(ship.aenqueue(1)),
    "pause": lambda app, ship: app.queues["default"].pause("stock-taking"),
    "limit": lambda app, ship: app.queues["default"].limit(concurrency=2),
    "shared limit": lambda app, ship: app.limits["stripe"].set(concurrency=2),
    "schedule": lambda app, ship: app.schedules.upsert("nightly", ship.call(1), every="1h"),
    "budget": lambda app, ship: app.budgets["ai"].set("5 USD/day", queue="default"),
    "cancel all": lambda app, ship: app.jobs.cancel(all=True, reason="sold out"),
}


def snapshot(app: App) -> object:
    """Return a comparable snapshot of the store's user-visible state, without timestamps."""
    return (
        app.jobs.counts(),
        sorted((job.id, job.state) for job in app.jobs.list()),
        [(one.name, one.paused_at is not None, one.concurrency) for one in app.queues.list()],
        [(one.name, one.rule) for one in app.limits.list()],
        [one.name for one in app.schedules.list()],
        [one.name for one in app.budgets.list()],
        [one.id for one in app.batches.list()],
    )


@pytest.mark.slow
@pytest.mark.parametrize("operation", OPERATIONS)
def test_each_api_operation_commits_or_rolls_back_with_the_enclosing_transaction(
    app: App, ship: Task[[int], int], operation: str
) -> None:
    ship.enqueue(0)
    before = snapshot(app)
    inside: list[object] = []

    def act() -> None:
        OPERATIONS[operation](app, ship)
        inside.append(snapshot(app))

    run_and_roll_back(app, act)
    assert snapshot(app) == before
    assert inside != [before]
    with app.transaction():
        act()
    assert snapshot(app) == inside[1] != before


def test_job_can_be_read_and_cancelled_inside_the_transaction_that_enqueued_it(
    app: App, ship: Task[[int], int]
) -> None:
    with app.transaction():
        job = ship.enqueue(1)
        assert (job.state, job.info().args, len(app.jobs.list())) == ("ready", {"number": 1}, 1)
        assert job.cancel("changed my mind")
    assert job.state == "cancelled"


@pytest.mark.slow
def test_nested_transaction_behaves_like_a_savepoint(app: App, ship: Task[[int], int]) -> None:
    with app.transaction():
        kept = ship.enqueue(1)
        run_and_roll_back(app, lambda: ship.enqueue(2))
        with app.transaction():
            also = ship.enqueue(3)
    assert {job.id for job in app.jobs.list()} == {kept.id, also.id}

    def nested() -> None:
        with app.transaction():
            ship.enqueue(4)

    run_and_roll_back(app, nested)
    assert len(app.jobs.list()) == 2


def test_async_transaction_commits_and_rolls_back(app: App, ship: Task[[int], int]) -> None:
    async def order(fail: bool) -> None:
        async with app.transaction():
            await asyncio.gather(*(ship.aenqueue(n) for n in range(5)))
            if fail:
                raise Undo

    with pytest.raises(Undo):
        asyncio.run(order(fail=True))
    assert app.jobs.list() == []
    asyncio.run(order(fail=False))
    assert len(app.jobs.list()) == 5


def test_asyncio_task_started_inside_a_transaction_can_still_enqueue_after_the_transaction_ends(
    app: App, ship: Task[[int], int]
) -> None:
    async def main() -> None:
        over = asyncio.Event()

        async def later() -> None:
            await over.wait()
            await ship.aenqueue(1)

        async with app.transaction():
            started = asyncio.create_task(later())
            await asyncio.sleep(0)
        over.set()
        await started

    asyncio.run(main())
    assert len(app.jobs.list()) == 1


def test_rollback_also_discards_a_job_enqueued_through_a_second_app(app: App, ship: Task[[int], int]) -> None:
    if ":memory:" in app.url:
        pytest.skip("the second app would close what the first one needs")
    with App(app.url) as other:
        run_and_roll_back(app, lambda: other.enqueue_by_name("ship", {"number": 1}))
        assert app.jobs.list() == []


def test_waiting_for_the_result_of_an_uncommitted_job_raises_immediately(app: App, ship: Task[[int], int]) -> None:
    with app.transaction():
        job = ship.enqueue(1)
        with pytest.raises(UsageError, match="after the transaction block"):
            job.result()


def test_enqueue_raises_if_the_enclosing_transaction_was_rolled_back_by_hand(app: App, ship: Task[[int], int]) -> None:
    def go_on(db: object) -> None:
        db.execute("rollback")  # type: ignore[attr-defined]
        ship.enqueue(1)

    with pytest.raises(UsageError, match="committed or rolled back"), app.transaction() as db:
        go_on(db)
    assert app.jobs.list() == []


@pytest.mark.slow
@pytest.mark.parametrize("asynchronous", [False, True])
def test_failed_task_rolls_back_all_writes_in_its_transaction(
    app: App, ship: Task[[int], int], asynchronous: bool
) -> None:
    old = ship.options(queue="other").enqueue(0)

    def act(number: int) -> None:
        ship.enqueue(number)
        old.cancel()
        app.queues["closed"].pause()

    if asynchronous:

        @app.task(name="pay", retry=1)
        async def pay(ctx: Context, fail: bool) -> None:
            async with ctx.transaction():
                act(1)
            await ship.aenqueue(2)  # The transaction stays open until the task returns.
            if fail:
                raise Undo
    else:

        @app.task(name="pay", retry=1)
        def pay(ctx: Context, fail: bool) -> None:
            with ctx.transaction():
                act(1)
            ship.enqueue(2)
            if fail:
                raise Undo

    with app.worker(queues={"pay": 1}):
        with pytest.raises(JobFailed):
            pay.options(queue="pay").enqueue(True).result("45s")
        assert (old.state, len(app.jobs.list(task=ship)), app.queues["closed"].status().paused_at is not None) == (
            "ready",
            1,
            False,
        )
        pay.options(queue="pay").enqueue(False).result("45s")
    assert (old.state, len(app.jobs.list(task=ship)), app.queues["closed"].status().paused_at is not None) == (
        "cancelled",
        3,
        True,
    )


def test_concurrent_nested_transactions_roll_back_only_their_own_jobs(app: App, ship: Task[[int], int]) -> None:
    async def order(number: int) -> None:
        with suppress(Undo):
            async with app.transaction():
                await ship.aenqueue(number)
                await ship.aenqueue(10 + number)
                if number % 2:
                    raise Undo

    async def orders() -> None:
        async with app.transaction():
            await asyncio.gather(*map(order, range(4)))

    asyncio.run(orders())
    assert sorted(job.args["number"] for job in app.jobs.list()) == [0, 2, 10, 12]


def test_nested_rollback_keeps_a_job_enqueued_by_another_coroutine(app: App, ship: Task[[int], int]) -> None:
    is_open, has_asked = asyncio.Event(), asyncio.Event()

    async def fail() -> None:
        with suppress(Undo):
            async with app.transaction():
                is_open.set()
                await has_asked.wait()
                await ship.aenqueue(1)
                raise Undo

    async def beside() -> None:
        await is_open.wait()
        has_asked.set()
        with pytest.raises(UsageError, match="synchronous call would deadlock"):
            app.jobs.list()
        await ship.aenqueue(2)

    async def both() -> None:
        async with app.transaction():
            await asyncio.gather(fail(), beside())

    asyncio.run(both())
    assert [job.args["number"] for job in app.jobs.list()] == [2]


@pytest.mark.parametrize("earlier", [False, True])
def test_job_is_warned_when_a_rollback_also_discards_its_earlier_transaction_blocks(
    app: App, ship: Task[[int], int], earlier: bool
) -> None:
    @app.task(name="pay")
    def pay(ctx: Context) -> None:
        if earlier:
            with ctx.transaction():
                ship.enqueue(1)
        with suppress(Undo), ctx.transaction():
            raise Undo

    job = pay.enqueue()

    assert work_off(app) == 1
    assert ["earlier blocks were rolled back" in line.message for line in job.logs] == [True] * earlier
