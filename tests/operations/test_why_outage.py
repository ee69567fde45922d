"""Test what `relet why` says about a job or step that an outage has killed."""

import re
from contextlib import suppress

import pytest

from relet import Flow, Reject, Retry, StepFailed
from tests.work.flows.conftest import app, bed, flows_postgres, one_engine, t  # noqa: F401  fixtures

# ruff: noqa: F811  the imported fixtures


def advice(app, job) -> list[str]:
    return [sentence for sentence in app.why(job.id) if "without outage" in sentence]


def failing(app, error=ConnectionRefusedError, **options):
    def charge() -> None:
        raise error("the provider is down")

    return app.task(name="shop.charge", **options)(charge)


@pytest.mark.parametrize(
    ("options", "written"),
    [
        ({"retry": Retry(give_up_on=(KeyError,))}, "add outage=10, retry_after=True to that policy"),
        ({"max_attempts": 2}, "or max_attempts, write retry=Retry(2, outage=10, retry_after=True)"),
        ({"retry": 12}, "Retry(12, outage=24, retry_after=True)"),
    ],
)
def test_dead_job_gets_a_policy_to_write(app, t, options, written):
    job = failing(app, **options).enqueue()
    t.run_until_idle(skip_ahead=True)
    (sentence,) = advice(app, job)
    assert sentence.startswith("It gave up while a service was down")
    assert written in sentence


@one_engine
@pytest.mark.parametrize(
    ("error", "options"),
    [
        (ConnectionRefusedError, {}),
        (ConnectionRefusedError, {"retry": Retry(outage=4)}),
        (ConnectionRefusedError, {"retry": Retry(give_up_on=(OSError,))}),
        (ConnectionRefusedError, {"at_most_once": True}),
        (ValueError, {"retry": 2}),
    ],
)
def test_other_deaths_get_no_advice(app, t, error, options):
    job = failing(app, error, **options).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.state, advice(app, job)) == ("dead", [])


@pytest.mark.parametrize("method", ["step", "run"])
@pytest.mark.parametrize("reaction", ["none", "reject", "return"])
def test_flow_names_the_step(app, t, method, reaction):
    charge = failing(app, retry=2)

    @app.task
    def order(flow: Flow) -> None:
        with suppress(*() if reaction == "none" else (Exception,)):
            getattr(flow, method)(charge.call())
        if reaction == "reject":
            raise Reject("not paid")

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    (sentence,) = advice(app, job)
    assert sentence.startswith("Step charge gave up while a service was down")


@pytest.mark.parametrize("is_flow", [False, True])
def test_advice_ends_when_a_retry_fails_for_another_reason(app, t, is_flow):
    errors = [ConnectionRefusedError]

    @app.task(retry=2)
    def charge() -> None:
        raise errors[-1]

    @app.task
    def order(flow: Flow) -> None:
        flow.step(charge.call())

    job = (order if is_flow else charge).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert advice(app, job)
    errors.append(ValueError)
    app.dead.retry(job.id)
    t.run_until_idle(skip_ahead=True)
    assert (job.state, advice(app, job)) == ("dead", [])


@one_engine
def test_advised_policy_outlasts_the_outage(app, t):
    policies = [Retry(2)]

    @app.task
    def order(flow: Flow) -> str:
        def charge() -> None:
            if (t.clock.now() - flow.enqueued_at.timestamp() * 1e6) < 30e6:
                raise ConnectionRefusedError

        try:
            flow.step(charge, retry=policies[-1])
        except StepFailed:
            return "unpaid"
        return "paid"

    first = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    policies.append(eval(re.search(r"Retry\(.*\)", advice(app, first)[0])[0]))  # noqa: S307  the printed policy
    second = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (first.result(0), second.result(0)) == ("unpaid", "paid")
