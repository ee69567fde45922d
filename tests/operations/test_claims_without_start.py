"""A claim that is given back before the job's function is called does not count as a start."""

import pytest

from relet import App, Retry
from relet.testing import Harness
from tests.support.units import HOUR


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


@pytest.mark.parametrize("rate", [None, "1/h"], ids=["pause", "throttle"])
def test_job_can_expire_while_its_customer_is_paused_or_throttled(app: App, t: Harness, rate: str | None):
    @app.task(name="send", expires="1m", customer="{customer}")
    def send(customer: str) -> None: ...

    app.customers.hold("acme", rate=rate)
    _, job = send.enqueue("acme"), send.enqueue("acme")
    t.run_until_idle()
    assert (job.state, job.info().claims) == ("scheduled", 1)
    t.advance("2m")
    app.customers.resume("acme")
    t.run_until_idle()

    assert (job.state, job.info().error) == ("cancelled", "it was not started before it expired")


def test_expired_job_of_a_paused_customer_frees_its_unique_key(app: App, t: Harness):
    @app.task(name="send", expires="1m", unique="send", customer="{customer}")
    def send(customer: str) -> None: ...

    app.customers.hold("acme")
    old = send.enqueue("acme")
    t.run_until_idle()
    t.advance("2m")

    assert send.enqueue("acme").created
    assert old.state == "cancelled"


def test_job_that_started_in_time_is_still_retried_after_its_expiry_time(app: App, t: Harness):
    runs: list[str] = []

    @app.task(name="send", expires="1m", retry=Retry(2, backoff="fixed", first="1h"), customer="{customer}")
    def send(customer: str) -> None:
        runs.append(customer)
        raise OSError("down")

    app.customers.hold("acme", until="10s")
    send.enqueue("acme")
    t.play("2h")

    assert len(runs) == 2


@pytest.mark.parametrize("paused", ["queue", "customer"])
def test_harness_runs_a_paused_job_as_soon_as_the_pause_ends(app: App, t: Harness, paused: str):
    times: list[int] = []

    @app.task(name="send", customer="{customer}")
    def send(customer: str) -> None:
        times.append(t.clock.now())

    began = t.clock.now()
    _ = app.queues["default"].pause(until="1h") if paused == "queue" else app.customers.hold("acme", until="1h")
    send.enqueue("acme")

    assert t.play("3h") == 1
    assert times == [began + HOUR]


def test_fake_clock_is_not_advanced_for_jobs_of_a_paused_customer(app: App, t: Harness):
    @app.task(name="send", customer="{customer}")
    def send(customer: str) -> None: ...

    app.customers.hold("acme")
    job, began = send.enqueue("acme"), t.clock.now()

    assert t.run_until_idle(skip_ahead=True) == 0
    assert (job.state, t.clock.now()) == ("scheduled", began)
