"""Test the declaration of chunk tasks, and their behaviour in the test harness."""

import asyncio
from dataclasses import dataclass
from datetime import date

import numpy as np
import pytest

from relet import App, Context, Flow, Limit, Reject, Retry, RetryLater, Snooze, State, chain, current
from relet.errors import DefinitionError, PayloadError, UsageError
from relet.job.chunk import ChunkSpec, chunk_key
from relet.job.job import Options
from relet.testing import relet_test


@dataclass
class Row:
    id: int
    customer: str = "ann"


@pytest.fixture
def app():
    return App("sqlite:///:memory:")


@pytest.fixture
def t(app):
    with relet_test(app) as harness:
        yield harness


def declare(app, behave=lambda numbers: numbers, **options):
    """Declare a chunk task for integers, and return it with the list of its calls."""
    calls = []

    @app.chunk_task(**{"size": 4, **options})
    def handle(numbers: list[int]) -> list[int | Exception]:
        calls.append(list(numbers))
        return behave(numbers)

    return handle, calls


def raising(error, number):
    def behave(numbers):
        if number in numbers:
            raise error
        return numbers

    return behave


def states(jobs):
    return [(job.info().state, job.info().attempts) for job in jobs]


def test_limit_that_would_shrink_chunks_is_refused(app):
    def send(numbers: list[int]) -> None: ...

    with pytest.raises(DefinitionError, match='counts="calls"'):
        app.chunk_task(size=3, limits=[Limit("api", concurrency=2)])(send)
    with pytest.raises(UsageError, match="counts"):
        Limit("api", concurrency=2, counts="items")
    with pytest.raises(UsageError, match="second Limit"):
        Limit("api", rate="5/s", units=2, counts="calls")
    app.chunk_task(size=3, limits=[Limit("api", concurrency=3)])(send)


def test_harness_fills_each_call_that_a_limit_of_calls_allows(app):
    calls = []

    @app.chunk_task(size=3, limits=[Limit("api", concurrency=1, rate="2/day", counts="calls")])
    def send(numbers: list[int]) -> None:
        calls.append(numbers)

    with relet_test(app) as t:
        app.enqueue_many(send.call(n) for n in range(9))
        t.run_until_idle()

    assert calls == [[0, 1, 2], [3, 4, 5]]


def test_each_item_gets_its_own_typed_result(app, t):
    sizes = []

    @app.chunk_task(size=2)
    async def days(rows: list[Row]) -> list[date]:
        sizes.append(len(rows))
        return [date(2030, 1, row.id) for row in rows]

    jobs = [days.enqueue(Row(n)) for n in (1, 2, 3)]

    assert t.run_until_idle() == 3
    assert sizes == [2, 1]
    assert [job.result().day for job in jobs] == [1, 2, 3]
    assert asyncio.run(days([Row(4)])) == [date(2030, 1, 4)]
    assert days.run_now(Row(5)).result == date(2030, 1, 5)
    with pytest.raises(PayloadError):
        days.enqueue([Row(1)])


def test_function_without_hints_or_result_succeeds_for_all_items(app, t):
    seen = []

    @app.chunk_task
    def collect(items):
        seen.append(items)

    jobs = [collect.enqueue(item) for item in ("a", {"b": 1})]
    t.run_until_idle()

    assert seen == [["a", {"b": 1}]]
    assert [job.result() for job in jobs] == [None, None]


def test_rows_of_a_returned_array_are_the_results(app, t):
    @app.chunk_task
    def embed(texts: list[str]) -> list[list[float]]:
        return np.eye(len(texts))

    jobs = [embed.enqueue(text) for text in "ab"]
    t.run_until_idle()

    assert [job.result() for job in jobs] == [[1, 0], [0, 1]]


def test_returned_exception_decides_only_its_item(app, t):
    task, calls = declare(app, lambda _: [0, ValueError("bad"), Reject("never"), Snooze("1h")])
    jobs = [task.enqueue(n) for n in range(4)]
    t.run_until_idle()

    assert len(calls) == 1
    assert jobs[0].result() == 0
    assert states(jobs[1:]) == [(State.SCHEDULED, 1), (State.DEAD, 1), (State.SCHEDULED, 0)]


@pytest.mark.parametrize("error", [ValueError("bad"), Reject("bad")])
def test_raising_call_is_split_without_using_attempts(app, t, error):
    task, calls = declare(app, raising(error, 2), retry=Retry(on=()))
    jobs = [task.enqueue(n) for n in range(4)]
    t.run_until_idle()

    assert calls == [[0, 1, 2, 3], [0, 1], [2, 3], [2], [3]]
    assert [job.info().state for job in jobs] == ["succeeded", "succeeded", "dead", "succeeded"]


def test_half_gets_items_that_the_failed_call_has_not_changed(app, t):
    @app.chunk_task
    def count(rows: list[Row]) -> list[int]:
        rows[0].id += 100
        (row,) = rows
        return [row.id]

    jobs = [count.enqueue(Row(n)) for n in (1, 2)]
    t.run_until_idle()

    assert [job.result() for job in jobs] == [101, 102]


@pytest.mark.parametrize(("error", "attempt"), [(RetryLater("1h"), 1), (Snooze("1h"), 0), (ConnectionError(), 1)])
def test_outage_and_postponement_apply_to_all_items(app, t, error, attempt):
    task, calls = declare(app, raising(error, 0))
    jobs = [task.enqueue(n) for n in range(3)]
    t.run_until_idle()

    assert len(calls) == 1
    assert states(jobs) == [(State.SCHEDULED, attempt)] * 3


@pytest.mark.parametrize("returned", [[1], 2])
def test_results_that_do_not_match_the_items_are_given_to_none_of_them(app, t, returned):
    task, calls = declare(app, lambda _: returned)
    jobs = [task.enqueue(n) for n in range(2)]
    t.run_until_idle(skip_ahead=True)

    assert len(calls) == 1
    assert all("one result for each item" in job.info().error for job in jobs)


def test_items_get_smaller_chunks_after_a_timeout_and_run_alone_after_another(app, t):
    def behave(numbers):
        t.advance(6 if 1 in numbers else 0)
        return numbers

    task, calls = declare(app, behave, size=16, timeout=5, max_attempts=2)
    jobs = [task.enqueue(n) for n in range(16)]
    t.run_until_idle(skip_ahead=True)

    assert sorted(map(len, calls)) == [1, 1, 1, 1, 1, 4, 4, 4, 4, 16]
    assert jobs.pop(1).info().state is State.DEAD
    assert {job.info().state for job in jobs} == {State.SUCCEEDED}


def test_item_of_a_crashed_worker_is_kept_apart_from_other_items(app, t):
    task, calls = declare(app)
    app.enqueue_many(task.call(n) for n in range(3))
    t.crash(task, at="claim")
    t.run_until_idle()

    assert sorted(calls) == [[0], [1, 2]]


@pytest.mark.parametrize(("suspicions", "size"), [(0, 100), (1, 25), (2, None)])
def test_crashes_make_chunks_smaller_and_then_single(suspicions, size):
    key = chunk_key(ChunkSpec(print, 100, 0), Options(), suspicions)

    assert (key and key.size) == size


def test_named_headers_and_tags_do_not_separate_items(app, t):
    task, calls = declare(app, may_differ=["request_id", "row"])
    requests = iter(range(4))
    seen = []

    @app.around_enqueue
    def send(enqueue):
        enqueue.headers["request_id"] = str(next(requests))
        yield

    @app.around_run
    def receive(ctx):
        seen.append(ctx.headers["request_id"])
        yield

    for n in range(4):
        task.options(tags={"row": str(n), "tenant": "ab"[n % 2]}).enqueue(n)
    t.run_until_idle()

    assert calls == [[0, 2], [1, 3]]
    assert seen == ["0", "1"]


def test_tenants_take_turns_with_full_chunks(app, t):
    task, calls = declare(app)
    app.enqueue_many(task.options(fair_by=f"tenant-{n // 8}").call(n) for n in range(24))
    t.run_until_idle()

    assert list(map(len, calls)) == [4] * 6
    assert {call[0] // 8 for call in calls[:3]} == {0, 1, 2}


@pytest.mark.parametrize(("counts", "sizes"), [("jobs", [2]), ("calls", [4, 4])])
def test_queue_rate_counts_jobs_or_calls(app, counts, sizes):
    app.queue("default", rate="2/min", counts=counts)
    task, calls = declare(app)
    with relet_test(app) as t:
        app.enqueue_many(task.call(n) for n in range(20))
        t.run_until_idle()

    assert list(map(len, calls)) == sizes


def test_halves_of_a_failed_call_pass_a_limit_that_counts_calls(app):
    app.queue("default", rate="2/min", counts="calls")
    task, calls = declare(app, raising(ValueError("bad"), 2), retry=Retry(on=()))
    with relet_test(app) as t:
        jobs = app.enqueue_many(task.call(n) for n in range(4))
        t.run_until_idle()
        assert calls == [[0, 1, 2, 3], [0, 1]]
        t.run_until_idle(skip_ahead=True)

        assert calls[2:] == [[2, 3], [2], [3]]
        assert [job.info().state for job in jobs] == ["succeeded", "succeeded", "dead", "succeeded"]


def test_unknown_unit_of_a_queue_limit_is_refused(app):
    with pytest.raises(UsageError, match='"jobs" or "calls"'):
        app.queue("default", rate="2/min", counts="items")


def test_expired_item_is_left_out(app, t):
    task, calls = declare(app)
    app.enqueue_many([task.options(expires=1).call(0), task.call(1), task.call(2)])
    t.advance(2)
    t.run_until_idle()

    assert calls == [[1, 2]]


@pytest.mark.parametrize("options", [{"fair_by": "bob"}, {"tags": {"tenant": "bob"}}, {"queue": "b"}, {"timeout": 9}])
def test_items_with_another_context_get_their_own_chunk(app, t, options):
    task, calls = declare(app)
    app.enqueue_many((task.options(**options) if n % 2 else task).call(n) for n in range(4))
    t.run_until_idle()

    assert sorted(calls) == [[0, 2], [1, 3]]


def test_hook_wraps_a_chunk_once_with_the_headers_of_all_its_items(app, t):
    task, calls = declare(app)
    headers = iter({"tenant": "ab"[n % 2], "traceparent": str(n)} for n in range(4))
    seen = []

    @app.around_enqueue
    def send(enqueue):
        enqueue.headers.update(next(headers))
        enqueue.trace["traceparent"] = enqueue.headers["traceparent"]
        yield

    @app.around_run
    def receive(ctx):
        seen.append((dict(ctx.headers), ctx.trace))
        yield

    for n in range(4):
        task.enqueue(n)
    t.run_until_idle()

    assert calls == [[0, 2], [1, 3]]
    assert seen == [({"tenant": "a"}, None), ({"tenant": "b"}, None)]


def test_each_call_has_its_own_idempotency_key_and_only_the_last_error_is_final(app, t):
    seen = {}

    def behave(numbers):
        seen[current().idempotency_key] = current().is_final(ValueError())
        raise ValueError

    task, _ = declare(app, behave, retry=Retry(on=()))
    app.enqueue_many(task.call(n) for n in range(2))
    t.run_until_idle()

    assert list(seen.values()) == [False, True, True]


def test_every_unique_item_can_enqueue_its_next_page(app, t):
    @app.chunk_task(unique="{rows.customer}")
    def fetch(rows: list[Row]) -> None:
        app.enqueue_many([fetch.call(Row(2, row.customer)) for row in rows if row.id == 1])

    app.enqueue_many(fetch.call(Row(1, customer)) for customer in ("ann", "bob"))

    assert t.run_until_idle() == 4


def test_items_can_come_from_chains_and_flows(app, t):
    task, calls = declare(app, lambda numbers: [2 * n for n in numbers])

    @app.task
    def total(flow: Flow) -> int:
        return sum(flow.run_all({str(n): task.call(n) for n in (1, 2)}).values())

    job = total.enqueue()
    t.run_until_idle()
    for n in (10, 11):
        chain(task.call(n), task.partial()).enqueue()
    t.run_until_idle()

    assert job.result(0) == 6
    assert list(map(sorted, calls)) == [[1, 2], [10, 11], [20, 22]]


def takes_context(ctx: Context, rows: list[int]) -> None: ...
def takes_flow(flow: Flow) -> None: ...
def takes_two(rows: list[int], mode: str) -> None: ...
def takes_one_item(row: int) -> None: ...
def returns_one_result(rows: list[int]) -> int: ...
def is_fine(rows: list[int]) -> None: ...


@pytest.mark.parametrize(
    ("function", "options", "message"),
    [
        (takes_context, {}, "cannot take a Context"),
        (takes_flow, {}, "be a flow"),
        (takes_two, {}, "exactly one parameter"),
        (takes_one_item, {}, "'row' of a chunk task must be a list"),
        (returns_one_result, {}, "result of a chunk task must be a list"),
        (is_fine, {"order": "a"}, "order key"),
        (is_fine, {"executor": "process"}, "child process"),
        (is_fine, {"executor": "remote"}, "remote worker"),
        (is_fine, {"size": 0}, "size=0"),
        (is_fine, {"wait": "soon"}, "wait"),
        (is_fine, {"may_differ": True}, "may_differ"),
    ],
)
def test_what_does_not_combine_with_chunks_is_refused(app, function, options, message):
    with pytest.raises(DefinitionError, match=message):
        app.chunk_task(**options)(function)


def test_order_key_and_job_transaction_are_refused(app, t):
    task, _ = declare(app, lambda _: current().transaction().__enter__())
    job = task.enqueue(1)
    t.run_until_idle(skip_ahead=True)

    assert "not available in a chunk task" in job.info().error
    with pytest.raises(UsageError, match="order key"):
        task.options(order="a")
