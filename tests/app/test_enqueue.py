"""Test enqueueing through the app, on every database engine."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from relet import App, Context, State, chain
from relet.errors import DefinitionError, PayloadError, Refused, ReletWarning, UniqueConflict, UsageError
from tests.app.work import work_off


def declare(app: App) -> tuple:
    @app.task(name="add")
    def add(a: int, b: int = 1) -> int:
        return a + b

    @app.task(name="charge", queue="billing", priority="high", unique="order:{order_id}")
    async def charge(ctx: Context, order_id: int) -> str:
        return f"charged {order_id}"

    return add, charge


def test_enqueued_job_records_its_task_name_queue_priority_and_arguments(app: App) -> None:
    _, charge = declare(app)
    info = charge.enqueue(7).info()
    assert (info.task, info.queue, info.priority, info.args) == ("charge", "billing", 2, {"order_id": 7})
    assert info.state is State.READY


def test_caller_gets_the_return_value_of_the_task_after_the_job_has_run(app: App) -> None:
    add, charge = declare(app)
    jobs = add.enqueue(2, 3), charge.enqueue(7)
    assert work_off(app) == 2
    assert [job.result("45s") for job in jobs] == [5, "charged 7"]


def test_async_caller_can_enqueue_wait_and_cancel(app: App) -> None:
    add, charge = declare(app)

    async def main() -> tuple[int, bool, bool]:
        job, other = await add.aenqueue(2, 3), await charge.aenqueue(8)
        cancelled = await other.acancel("not wanted"), await app.acancel(other.id)
        await asyncio.to_thread(work_off, app)
        return (await job.aresult("5s"), *cancelled)

    assert asyncio.run(main()) == (5, True, False)


def test_delayed_job_does_not_run_before_due_time(app: App) -> None:
    add, _ = declare(app)
    later = datetime.now(UTC) + timedelta(days=1)
    at, delayed = add.options(at=later).enqueue(1).info(), add.options(delay="1h").enqueue(1).info()
    assert (at.state, delayed.state) == (State.SCHEDULED, State.SCHEDULED)
    assert at.run_at == later
    assert work_off(app) == 0


def test_options_given_at_enqueue_time_override_the_options_of_the_task(app: App) -> None:
    _, charge = declare(app)
    info = charge.options(queue="other", priority=-3, tags={"tenant": "x"}).enqueue(7).info()
    assert (info.queue, info.priority, info.tags) == ("other", -3, {"tenant": "x"})
    assert charge.enqueue(8).info().queue == "billing"


def test_duplicate_unique_key_returns_existing_job(app: App) -> None:
    _, charge = declare(app)
    first, second = charge.enqueue(7), charge.enqueue(7)
    assert second == first
    assert (first.created, second.created) == (True, False)
    assert charge.options(unique=False).enqueue(7) != first


def test_unique_key_conflict_error_identifies_the_existing_job(app: App) -> None:
    _, charge = declare(app)
    first = charge.enqueue(7)
    with pytest.raises(UniqueConflict) as caught:
        charge.options(on_conflict="raise").enqueue(7)
    assert (caught.value.holder, caught.value.key) == (first.id, "order:7")


def test_duplicate_unique_key_in_replace_mode_cancels_the_existing_job_and_creates_a_new_one(app: App) -> None:
    _, charge = declare(app)
    first = charge.enqueue(7)
    second = charge.options(on_conflict="replace").enqueue(7)
    assert second.created
    assert (first.state, second.state) == (State.CANCELLED, State.READY)


def test_debounced_enqueue_postpones_the_existing_job_with_the_same_unique_key(app: App) -> None:
    _, charge = declare(app)
    debounced = charge.options(debounce="1h")
    first = debounced.enqueue(7)
    due = first.info().run_at
    second = debounced.enqueue(7)
    assert (second, second.created, second.state) == (first, False, State.SCHEDULED)
    assert due is not None
    assert (second.info().run_at or due) > due


def test_bulk_enqueue_returns_jobs_in_the_order_of_the_calls(app: App) -> None:
    add, _ = declare(app)
    jobs = app.enqueue_many(add.call(n) for n in range(50))
    assert [job.info().args["a"] for job in jobs] == list(range(50))
    assert app.enqueue_many([]) == []
    assert asyncio.run(app.aenqueue_many([])) == []


def test_bulk_enqueue_with_one_invalid_call_reports_its_index_and_enqueues_nothing(app: App) -> None:
    add, _ = declare(app)
    calls = [add.call(n) for n in range(20)]
    calls[17] = add.call("x")
    with pytest.raises(PayloadError, match=r"^call 17: .*'add', at a: expected int, got str"):
        app.enqueue_many(calls)
    with pytest.raises(UsageError, match=r"^call 3: expected a call of a task, got a Task"):
        app.enqueue_many([*calls[:3], add])
    assert app.jobs.list() == []


def test_bulk_enqueue_rejects_a_task_that_belongs_to_another_app(app: App) -> None:
    add, _ = declare(app)
    other, _ = declare(App("sqlite:///:memory:"))
    with pytest.raises(UsageError, match=r"^call 1: add is a task of another app"):
        app.enqueue_many([add.call(1), other.call(2)])


def test_bulk_enqueue_with_one_duplicate_unique_key_reports_its_index_and_enqueues_nothing(app: App) -> None:
    add, charge = declare(app)
    holder = charge.enqueue(7)
    strict = charge.options(on_conflict="raise")
    with pytest.raises(UniqueConflict, match=r"^call 2: ") as caught:
        app.enqueue_many([add.call(1), strict.call(8), strict.call(7)])
    assert caught.value.holder == holder.id
    assert [job.id for job in app.jobs.list()] == [holder.id]


def test_async_bulk_enqueue_creates_a_job_for_every_call(app: App) -> None:
    add, _ = declare(app)
    assert len(asyncio.run(app.aenqueue_many(add.call(n) for n in range(5)))) == 5


def test_concurrent_async_enqueues_each_get_their_own_job_or_error(app: App) -> None:
    add, charge = declare(app)
    strict = charge.options(on_conflict="raise")

    async def main() -> list:
        calls = [add.aenqueue(n) for n in range(40)] + [strict.aenqueue(1) for _ in range(3)]
        return await asyncio.gather(*calls, return_exceptions=True)

    answers = asyncio.run(main())
    assert [job.info().args["a"] for job in answers[:40]] == list(range(40))
    assert sorted(type(answer).__name__ for answer in answers[40:]) == ["Job", "UniqueConflict", "UniqueConflict"]


def test_closed_queue_rejects_enqueue(app: App) -> None:
    _, charge = declare(app)
    app.queues["billing"].close("moving", by="ann")
    with pytest.raises(Refused, match=r"'billing' was closed by ann \(moving\)"):
        charge.enqueue(7)


def test_enqueue_by_name_validates_arguments_of_declared_task(app: App) -> None:
    declare(app)
    assert app.enqueue_by_name("charge", {"order_id": 7}).info().queue == "billing"
    with pytest.raises(PayloadError, match="no parameter order"):
        app.enqueue_by_name("charge", {"order": 7})
    with pytest.raises(PayloadError):
        app.enqueue_by_name("charge", {"order_id": "seven"})


def test_enqueuing_an_undeclared_task_by_name_accepts_only_json_arguments(app: App) -> None:
    job = app.enqueue_by_name("elsewhere.send", {"to": "x"}, queue="mail", unique="mail:{to}")
    assert not app.enqueue_by_name("elsewhere.send", {"to": "x"}, unique="mail:{to}").created
    assert job.info().args == {"to": "x"}
    with pytest.raises(PayloadError):
        app.enqueue_by_name("elsewhere.send", {"to": object()})
    with pytest.raises(TypeError, match="did you mean 'queue'"):
        app.enqueue_by_name("elsewhere.send", {}, queu="mail")  # type: ignore[call-arg]


def test_blocking_enqueue_in_event_loop_warns_once(app: App) -> None:
    add, _ = declare(app)

    async def main() -> None:
        add.enqueue(1)
        add.enqueue(2)
        app.enqueue_many([add.call(3)])

    with pytest.warns(ReletWarning, match=r"await add\.aenqueue") as seen:
        asyncio.run(main())
    assert [warning.filename for warning in seen] == [__file__]


@pytest.mark.parametrize("option", ["unique", "fair_by"])
def test_key_that_is_not_text_is_refused_with_an_example(app: App, option: str) -> None:
    with pytest.raises(DefinitionError, match=r"must be text, not True.*order:\{order_id\}"):
        app.task(name="ship", **{option: True})(lambda order_id: None)


def test_chain_that_is_added_to_a_batch_as_one_call_is_refused_with_advice(app: App) -> None:
    add, _ = declare(app)
    with pytest.raises(UsageError, match=r"got a Chain.*batch\.add_many\(chain"), app.batch() as batch:
        batch.add(chain(add.call(1), add.call(2)))
    assert app.jobs.list() == []
