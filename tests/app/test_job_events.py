"""Test the events that `job.events()` yields, and how an interrupted stream continues."""

import asyncio
from collections.abc import Iterator
from contextlib import aclosing

import pytest

from relet import App, Context, Flow, Job, Reject
from relet.app.handles import LOG_PAGE, JobEvent
from relet.testing import Harness, relet_test


@pytest.fixture
def t() -> Iterator[Harness]:
    with App("sqlite:///:memory:") as app, relet_test(app) as harness:
        yield harness


def read_events(job: Job, after: str = "") -> list[JobEvent]:
    """Return the job's events up to and including the next one that reports its state."""

    async def read() -> list[JobEvent]:
        events = []
        async with aclosing(job.events(after)) as stream:
            async for event in stream:
                events.append(event)
                if event.kind == "state":
                    break
        return events

    return asyncio.run(read())


def test_job_event_stream_includes_every_line_of_a_long_log(t: Harness) -> None:
    lines = [f"row {n}" for n in range(LOG_PAGE + 1)]

    @t.app.task
    def load(ctx: Context) -> None:
        for line in lines:
            ctx.log(line)

    job = load.enqueue()
    t.run_until_idle()
    assert [event.message for event in read_events(job) if event.kind == "log"] == lines


def test_log_event_has_the_fields_of_its_line(t: Harness) -> None:
    @t.app.task
    def answer(ctx: Context) -> None:
        ctx.log("output", text=" two\nwords", n=1)

    job = answer.enqueue()
    t.run_until_idle()
    assert [event.fields for event in read_events(job)] == [{"text": " two\nwords", "n": 1}, {}]


def test_resumed_job_event_stream_does_not_repeat_a_progress_report(t: Harness) -> None:
    @t.app.task
    def order(flow: Flow) -> None:
        flow.progress(40, "packed")
        flow.sleep("1h")

    job = order.enqueue()
    t.run_until_idle()
    (progress,) = (event for event in read_events(job) if event.kind == "progress")
    assert (progress.percent, progress.message) == (40, "packed")
    assert "progress" not in [event.kind for event in read_events(job, progress.cursor)]


def test_job_event_stream_reports_both_the_failure_and_the_later_success_of_a_retried_step(t: Harness) -> None:
    errors = [Reject("declined")]

    def charge() -> None:
        if errors:
            raise errors.pop()

    @t.app.task
    def order(flow: Flow) -> None:
        flow.step(charge, name="charge")

    job = order.enqueue()
    t.run_until_idle()
    before = read_events(job)
    t.app.dead.retry(job.id)
    t.run_until_idle()
    events = before + read_events(job, before[-1].cursor)
    assert [event.step.state for event in events if event.step] == ["failed", "succeeded"]
