"""Test that a direct call in a flow runs where its task says: as a child job, if only a job can honour its options."""

import asyncio
from contextlib import suppress

import pytest

from relet import App, AsyncFlow, Breaker, Cancel, Context, Flow, Limit, Reject
from relet.errors import StepFailed
from relet.testing import Harness
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import row
from tests.work.flows.test_newer_code import deploy

JOB_OPTIONS = {
    "queue": {"queue": "gpu"},
    "requires": {"requires": {"gpu": True}},
    "limits": {"limits": [Limit("model", concurrency=1)]},
    "breaker": {"breaker": Breaker()},
    "at_most_once": {"at_most_once": True},
    "process": {"executor": "process"},
}
STEP_OPTIONS = {"none": {}, "unique": {"unique": "one"}, "order": {"order": "line"}, "priority": {"priority": "high"}}


@pytest.fixture
def app():
    app = App("sqlite:///:memory:")
    app.task(name="offer", requires={"gpu": True})(
        lambda: None
    )  # The harness offers what its app requires at its start.
    return app


@one_engine
@pytest.mark.parametrize("option", [*JOB_OPTIONS, *STEP_OPTIONS])
def test_direct_call_becomes_a_job_only_for_options_that_need_one(app: App, t: Harness, option: str):
    @app.task(name="parse", **(JOB_OPTIONS | STEP_OPTIONS)[option])
    def parse(page: int) -> int:
        return page * 2

    @app.task
    def ingest(flow: Flow) -> list[int]:
        return [parse(1), parse(1), parse(2)]

    job = ingest.enqueue()
    t.run_until_idle()
    assert job.result(0) == [2, 2, 4]
    assert len(app.jobs.list(task="parse")) == (3 if option in JOB_OPTIONS else 0)


def test_concurrent_direct_calls_obey_a_rate(app: App, t: Harness):
    calls = []

    @app.task(limits=[Limit("model", rate="1/h")])
    async def embed(page: int) -> int:
        calls.append(page)
        return page

    @app.task
    async def ingest(flow: AsyncFlow) -> list[int]:
        return list(await asyncio.gather(*map(embed, range(3))))

    job = ingest.enqueue()
    t.run_until_idle()
    assert len(calls) == 1
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), sorted(calls)) == ([0, 1, 2], [0, 1, 2])


@pytest.mark.parametrize("queue", ["default", "gpu"])
@pytest.mark.parametrize(
    ("error", "state", "refunds", "caught"),
    [
        (ValueError(), "dead", 0, ("ValueError", True)),
        (Reject(), "dead", 1, ("Reject", False)),
        (Cancel(), "cancelled", 1, None),
    ],
)
def test_direct_call_fails_alike_as_step_and_as_job(app: App, t: Harness, queue, error, state, refunds, caught):
    seen = {"refunds": 0, "caught": None}

    @app.task
    def charge() -> int:
        return 1

    @app.task
    def refund(_receipt: int) -> None:
        seen["refunds"] += 1

    @app.task(queue=queue, retry=1)
    def parse() -> None:
        raise error

    @app.task
    def ingest(flow: Flow) -> None:
        flow.step(charge.call(), undo=refund)
        try:
            parse()
        except StepFailed as failed:
            seen["caught"] = failed.kind, failed.defect
            raise

    job = ingest.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.state, seen) == (state, {"refunds": refunds, "caught": caught})


@one_engine
def test_caught_failure_of_a_direct_call_leaves_no_open_dead_letter(app: App, t: Harness):
    @app.task(queue="gpu", retry=1)
    def parse() -> None:
        raise ValueError

    @app.task
    def ingest(flow: Flow) -> None:
        with suppress(StepFailed):
            parse()

    job = ingest.enqueue()
    t.run_until_idle()
    assert (job.state, app.dead.list()) == ("succeeded", [])


@one_engine
def test_direct_call_takes_none_of_its_tasks_keys(app: App, t: Harness):
    @app.task(queue="gpu", order="line", unique="one")
    def parse() -> int:
        return 1

    @app.task(order="line")
    def ingest(flow: Flow) -> int:
        return parse()

    parse.options(order=False, delay="1d").enqueue()
    job = ingest.enqueue()
    t.run_until_idle()
    assert job.result(0) == 1


def test_retried_step_becomes_a_job_with_the_same_key_and_a_finished_one_stays_finished(app: App, t: Harness):
    keys = []

    def parse(ctx: Context, page: int) -> int:
        keys.append((page, ctx.idempotency_key))
        if page == 2 and ctx.queue == "default":
            raise MemoryError
        return page

    @app.task
    def ingest(flow: Flow) -> int:
        return app.tasks["parse"](1) + app.tasks["parse"](2)

    deploy(app, "parse", parse)
    job = ingest.enqueue()
    t.run_until_idle()
    deploy(app, "parse", parse, queue="large")
    app.dead.retry(job.id)
    t.run_until_idle()
    assert job.result(0) == 3
    assert [page for page, _ in keys] == [1, 2, 2]
    assert keys[1] == keys[2]


@one_engine
@pytest.mark.parametrize("how", ["blocking", "thread", "chunk"])
def test_call_that_would_ignore_an_option_holds_the_flow_before_it_runs(app: App, t: Harness, how: str):
    ran = []

    @app.task(queue="gpu")
    def parse() -> None:
        ran.append("parse")

    @app.chunk_task(size=10, queue="gpu")
    async def embed(pages: list[int]) -> None:
        ran.append("embed")

    calls = {"blocking": parse, "thread": lambda: asyncio.to_thread(parse), "chunk": lambda: embed([1])}

    @app.task
    async def ingest(flow: AsyncFlow) -> None:
        await calls[how]()

    job = ingest.enqueue()
    t.run_until_idle()
    assert (job.state, ran) == ("dead", [])
    assert "its option queue would be ignored" in row(app, job).error


@one_engine
def test_marked_call_and_call_inside_a_step_stay_plain(app: App, t: Harness):
    @app.task(name="parse", queue="gpu")
    def parse() -> int:
        return 1

    @app.task
    def ingest(flow: Flow) -> int:
        plain = parse()  # relet: ok
        return plain + flow.step(lambda: parse() + 1, name="twice")

    job = ingest.enqueue()
    t.run_until_idle()
    assert (job.result(0), app.jobs.list(task="parse")) == (3, [])
