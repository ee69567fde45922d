"""Test that a flow counts once towards a rate limit, however often it wakes."""

from typing import Any

import pytest

from relet import App, Flow, Limit, Retry
from relet.testing import Harness
from tests.store.beds import Bed

limited_by = pytest.mark.parametrize("kind", ["key", "queue", "both"])


def limit(bed: Bed, kind: str, rate: str, concurrency: int | None = None) -> dict[str, Any]:
    """Return the options of a task whose jobs are under this limit."""
    if kind != "key":
        with App(bed.url, clock=getattr(bed, "clock", None)) as operator:
            operator.queues["limited"].limit(concurrency=concurrency, rate=rate, by="ann")
    limits = [] if kind == "queue" else [Limit("campaigns", rate=rate, concurrency=concurrency)]
    return {"queue": "limited", "limits": limits}


@pytest.mark.slow
@limited_by
@pytest.mark.parametrize("concurrency", [None, 1])
def test_resuming_flow_is_not_held_back_by_the_rate_limit_that_delays_new_jobs(
    app: App, t: Harness, bed: Bed, kind: str, concurrency: int | None
):
    @app.task
    def mail() -> None: ...

    @app.task(**limit(bed, kind, "3/h", concurrency))
    def campaign(flow: Flow) -> None:
        flow.sleep("1s")
        flow.run(mail.call())
        flow.wait_for("never", timeout="1s")

    first = campaign.enqueue()
    t.play("1m")
    others = app.enqueue_many([campaign.call() for _ in range(8)])
    t.play("1m")

    assert first.state == "succeeded"
    assert [job.state == "succeeded" for job in others] == [True] * 2 + [False] * 6
    assert [len(job.attempts) for job in others[2:]] == [0] * 6


@limited_by
@pytest.mark.parametrize("repeats", ["step", "flow", "round"])
def test_flow_retries_and_restarts_count_against_the_rate_limit(
    app: App, t: Harness, bed: Bed, kind: str, repeats: str
):
    runs: list[None] = []
    retry = Retry(10, backoff=["1s"])

    def fail() -> None:
        runs.append(None)
        raise ValueError

    @app.task(retry=retry, **limit(bed, kind, "3/h"))
    def campaign(flow: Flow) -> None:
        flow.sleep("1s")
        if repeats == "round":
            runs.append(None)
            flow.again()
        flow.step(fail, retry=retry) if repeats == "step" else fail()

    campaign.enqueue()
    t.play("10m")

    assert len(runs) == 3


def test_resumed_flow_obeys_the_concurrency_limit_but_skips_the_rate_limit(app: App, t: Harness, bed: Bed):
    options = limit(bed, "key", "2/h", concurrency=1)

    @app.task(**options)
    def campaign(flow: Flow) -> None:
        flow.sleep("1s")

    @app.task(**options)
    def blocker() -> None: ...

    sleeper = campaign.enqueue()
    t.run_until_idle()
    _, too_late = app.enqueue_many([blocker.call(), blocker.call()])
    t.advance("2s")
    t.run_at_most({blocker: 0})
    assert sleeper.state == "waiting"

    t.run_until_idle()
    assert (sleeper.state, too_late.state) == ("succeeded", "waiting")
