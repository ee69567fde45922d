"""With no worker left, the scale hint asks for one exactly when a worker would find something to run."""

import pytest
from starlette.testclient import TestClient

from relet import App, Flow, Limit, Retry
from relet.maintain.declarations import declare
from relet.maintain.schedules import FireSchedules
from relet.operations.demand import DemandSnapshot
from relet.runtime.events import silent
from relet.testing.manual_worker import ManualWorker
from tests.problems.incidents import LEASE_US, Shop
from tests.support.units import DAY, HOUR, MINUTE


class Mailer:
    """An application whose worker comes and goes, as under an autoscaler."""

    def __init__(self, shop: Shop) -> None:
        self.shop = shop
        self.app = app = shop.app
        shop.stop_worker()

        @app.task(
            name="send", queue="mail", retry=Retry(2, backoff="fixed", first="1h", jitter=0), customer="{customer}"
        )
        def send(customer: str = "ann", fails: bool = False) -> None:
            assert not fails

        @app.task(name="metered", queue="mail", limits=[Limit("provider", rate="1/h")])
        def metered() -> None: ...

        @app.task(name="remind", queue="mail")
        def remind(flow: Flow) -> None:
            flow.sleep("1h")

        @app.task(name="approve", queue="mail")
        def approve(flow: Flow) -> None:
            flow.wait_for("approved", timeout=None)

        self.send, self.metered, self.remind, self.approve = send, metered, remind, approve
        declare(shop.store, app, app.settings)

    def work(self) -> int:
        """Start a worker, let it do all that is due, and stop it. Return the number of its runs."""
        shop, runs = self.shop, 0
        worker = ManualWorker(shop.bed.open, shop.ids.session(), self.app.tasks, shop.clock, LEASE_US, ())
        FireSchedules(shop.ids, lambda **_: None, silent).run(shop.store)
        shop.store.deliver(100)
        shop.store.wake_held(100)
        shop.store.promote(100)
        while claim := worker.claim(tuple(self.app.tasks)):
            worker.settle(*worker.run(claim))
            runs += 1
        shop.store.deliver(100)
        shop.stop_worker(worker.session_id)
        worker.close()
        return runs

    def wanted(self) -> dict[str | None, int]:
        """Return the hints that are not zero: those of the metric, for all queues, and for a queue without work."""
        snapshot = DemandSnapshot.of(self.shop.store)
        hints = (*snapshot.hints(), snapshot.hint(), snapshot.hint("reports"))
        return {hint.queue: hint.wanted for hint in hints if hint.wanted}


WOKEN = {"mail": 1, None: 1}
DUE_IN_AN_HOUR = {
    "delayed job": lambda mailer: mailer.send.options(delay="1h").enqueue(),
    "retry": lambda mailer: mailer.send.enqueue(fails=True),
    "schedule": lambda mailer: mailer.app.schedules.upsert("hourly", mailer.send.call(), every="1h"),
    "sleeping flow": lambda mailer: mailer.remind.enqueue(),
    "rate limit": lambda mailer: [mailer.metered.enqueue() for _ in range(2)],
}


@pytest.fixture
def mailer(shop: Shop) -> Mailer:
    return Mailer(shop)


@pytest.mark.parametrize("kind", DUE_IN_AN_HOUR)
def test_work_wakes_a_worker_once_it_is_due_and_its_queue_is_not_paused(mailer: Mailer, kind: str):
    DUE_IN_AN_HOUR[kind](mailer)
    mailer.work()
    assert mailer.wanted() == {}

    mailer.shop.advance(HOUR + 10 * MINUTE)
    assert mailer.wanted() == WOKEN
    mailer.app.queues["mail"].pause("maintenance", until="1m")
    assert mailer.wanted() == {}
    mailer.shop.advance(2 * MINUTE)
    assert mailer.wanted() == WOKEN

    assert mailer.work() == 1
    assert mailer.wanted() == {}


def test_event_wakes_a_worker_only_for_the_flow_that_waits_for_it(mailer: Mailer):
    mailer.approve.enqueue()
    mailer.work()
    mailer.app.emit("unrelated")
    assert mailer.wanted() == {}

    mailer.app.emit("approved")
    assert mailer.wanted() == WOKEN
    assert mailer.work() == 1
    assert mailer.wanted() == {}


def test_job_behind_a_newly_deployed_limit_wakes_a_worker(mailer: Mailer):
    @mailer.app.task(name="sync", queue="mail", limits=[Limit("crm", rate="1/s")])
    def sync() -> None: ...

    sync.enqueue()
    assert mailer.wanted() == WOKEN

    declare(mailer.shop.store, mailer.app, mailer.app.settings)
    assert mailer.work() == 1
    assert mailer.wanted() == {}


def test_newly_deployed_or_changed_routine_wakes_a_worker_until_one_has_stored_it(mailer: Mailer):
    for timing in ({"cron": "0 3 1 1 *", "tz": "Europe/Paris"}, {"every": "1d", "jitter": "1m"}):
        with App(mailer.shop.bed.url, clock=mailer.shop.clock) as app:
            app.routine(name="digest", queue="mail", **timing)(lambda: None)
            client = TestClient(app.dashboard(open_to_all=True))
            assert client.get("/api/v1/scale?queue=mail").json()["wanted"] == 1

            declare(mailer.shop.store, app, app.settings)
            app.routines["digest"].pause()  # The first run of an interval is due at once.
            assert DemandSnapshot.of(mailer.shop.store, app._declared_schedules.values()).hint().wanted == 0


@pytest.mark.parametrize("paused", ["schedule", "limit", "customer"])
def test_paused_work_wakes_a_worker_only_when_it_is_resumed(mailer: Mailer, paused: str):
    app = mailer.app
    if paused == "schedule":
        schedule = app.schedules.upsert("hourly", mailer.send.call(), every="1h")
        schedule.pause()
        resume = schedule.resume
    elif paused == "limit":
        app.limits["provider"].pause()
        mailer.metered.enqueue()
        resume = app.limits["provider"].resume
    else:
        mailer.send.enqueue("globex")
        app.customers.hold("globex")
        resume = lambda: app.customers.resume("globex")  # noqa: E731  like the other branches
    mailer.work()
    mailer.shop.advance(40 * DAY)
    assert mailer.wanted() == {}

    resume()
    mailer.shop.advance(HOUR)
    assert mailer.wanted() == WOKEN
    assert mailer.work() == 1
