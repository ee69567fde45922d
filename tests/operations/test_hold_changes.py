"""A customer's pause or throttle while it is replaced, ended, expired or pruned."""

import pytest

from relet import App, Limit
from relet.errors import NotFound
from relet.maintain.admin import PruneAdminRecords
from relet.rules.limits.customer import hold_name
from relet.store.port.store import Store
from relet.testing import Harness
from tests.operations.shop import charges, make_shop, states
from tests.store.beds import Bed
from tests.store.helpers import Worker
from tests.store.overtaking import before_next_write
from tests.support.units import DAY, HOUR, SECOND

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


@pytest.fixture
def store(bed: Bed) -> Store:
    return bed.open()


def may_start(store: Store) -> list[bool]:
    """Claim all due jobs, and return for each whether a worker would start it."""
    store.promote(100)
    return [claim.hold is None for claim in Worker(store, tasks=["charge"]).claim()]


@pytest.mark.parametrize("rate", [None, "1/d"], ids=["pause", "slower throttle"])
def test_tightening_a_throttle_also_stops_jobs_that_it_had_let_through(
    app: App, t: Harness, store: Store, rate: str | None
):
    """Pausing the customer has the same effect."""
    charges(app, "acme")
    app.customers.hold("acme", rate="1/h")
    assert store.wake_held(100) == 1
    t.advance("1s")
    app.customers.hold("acme", rate=rate)
    assert may_start(store) == [False]


def test_throttle_does_not_block_the_same_job_twice(app: App, t: Harness, store: Store):
    """The first job was let through and may start. A second job of that customer must wait."""
    charges(app, "acme")
    app.customers.hold("acme", rate="1/h")
    assert store.wake_held(100) == 1
    store.promote(100)
    t.advance("1s")
    charges(app, "acme")
    charges(app, "globex")
    assert sorted(may_start(store)) == [False, True, True]


def test_pause_takes_precedence_over_a_customer_rate_limit(app: App, store: Store):
    charges(app, "acme")
    app.customers.hold("acme", rate="1/h")
    assert store.wake_held(100) == 1
    app.customers.hold("0", field="args.n")
    assert may_start(store) == [False]


def test_job_still_runs_when_two_customer_throttles_apply_to_it(app: App, t: Harness):
    app.customers.hold("acme", rate="1/h")
    app.customers.hold("0", field="args.n", rate="1/h")
    charges(app, "acme")
    t.play("10s")
    assert states(app, "acme") == ["succeeded"]


def test_pause_outlasts_the_customers_throttle(app: App, t: Harness):
    charges(app, "acme", 2)
    app.customers.hold("acme", rate="1/s", until="1h")
    app.customers.hold("acme")
    t.advance("2h")
    t.run_until_idle()
    assert states(app, "acme") == ["scheduled", "scheduled"]
    assert [(hold.rate, hold.until) for hold in app.customers.holds()] == [(None, None)]


@pytest.mark.parametrize(("rate", "rates"), [(None, {None, "1/hour"}), ("1/d", {"1/day"})], ids=["pause", "throttle"])
def test_throttle_from_0_9_stays_beside_a_pause_and_yields_to_a_throttle(app: App, bed: Bed, rate: str | None, rates):
    """Relet 0.9 stored a throttle under the name that a pause has now."""
    app.customers.hold("acme", rate="1/h")
    bed.rows(f"update relet.hold set name = '{hold_name('tenant', 'acme')}'")
    app.customers.hold("acme", rate=rate)
    assert {hold.rate for hold in app.customers.holds()} == rates


def test_raising_the_rate_of_a_customer_throttle_lets_the_next_job_through_immediately(
    app: App, t: Harness, store: Store
):
    charges(app, "acme", 3)
    app.customers.hold("acme", rate="2/s")
    assert store.wake_held(100) == 1
    t.advance(0.1)
    app.customers.hold("acme", rate="4/s")
    assert store.wake_held(100) == 1


def test_a_customer_throttle_with_two_rates_lets_jobs_through_at_the_slower_rate(app: App, t: Harness, store: Store):
    charges(app, "acme", 3)
    app.customers.hold("acme", rate="10/s, 1/min")
    woken = [store.wake_held(100)]
    for seconds in (59, 1):
        t.advance(seconds)
        woken.append(store.wake_held(100))
    assert woken == [1, 0, 1]


def test_two_racing_workers_do_not_exceed_the_rate_limit_of_a_customer(app: App, bed: Bed, store: Store):
    charges(app, "acme", 2)
    app.customers.hold("acme", rate="1/h")
    other = bed.open()
    woken: list[int] = []

    def admit_first() -> None:
        woken.append(other.wake_held(100))
        other.promote(100)

    before_next_write(store, admit_first)
    assert (store.wake_held(100), woken) == (0, [1])


def test_customer_pause_ends_exactly_at_its_end_time(app: App, t: Harness, store: Store):
    charges(app, "acme")
    app.customers.hold("acme", until="1h")
    t.clock.advance(HOUR - 1)
    assert (len(app.customers.holds()), store.wake_held(100)) == (1, 0)
    t.clock.advance(1)
    assert (app.customers.holds(), store.wake_held(100)) == ([], 1)
    assert not store.end_hold(hold_name("tenant", "acme"))
    with pytest.raises(NotFound):
        app.customers.resume("acme")


def test_resuming_one_customer_leaves_the_jobs_of_another_paused_customer_blocked(app: App, store: Store):
    for customer in ("acme", "globex"):
        charges(app, customer)
        app.customers.hold(customer, until="1h")
    app.customers.resume("acme")
    store.promote(100)
    assert [hold.value for hold in app.customers.holds()] == ["globex"]
    assert (states(app, "acme"), states(app, "globex")) == (["ready"], ["scheduled"])


def test_job_keeps_waiting_for_its_parent_when_its_customer_is_paused(app: App):
    parent = app.enqueue_by_name("charge", {"customer": "globex"})
    app.enqueue_by_name("charge", {"customer": "acme"}, after=[parent.id])
    app.customers.hold("acme")
    assert states(app, "acme") == ["waiting"]


@pytest.mark.parametrize("rate", [None, "1/h"], ids=["pause", "throttle"])
@pytest.mark.parametrize("until", [None, "30d"])
def test_cleanup_keeps_a_customer_pause_or_throttle_that_is_still_active(
    app: App, t: Harness, store: Store, rate: str | None, until: str | None
):
    app.customers.hold("acme", rate=rate, until=until)
    t.advance("3d")
    PruneAdminRecords(DAY).run(store)
    assert [hold.value for hold in app.customers.holds()] == ["acme"]


@pytest.mark.parametrize("resumed", [False, True], ids=["expired", "resumed"])
def test_cleanup_deletes_a_customer_pause_one_day_after_it_ended(
    app: App, t: Harness, bed: Bed, store: Store, resumed: bool
):
    app.customers.hold("acme", until=None if resumed else "3d")
    t.advance("3d")
    if resumed:
        app.customers.resume("acme")
    for us, remaining in ((DAY - SECOND, 1), (2 * SECOND, 0)):
        t.clock.advance(us)
        PruneAdminRecords(DAY).run(store)
        assert bed.rows("select count(*) from relet.hold") == [(remaining,)]


@pytest.mark.parametrize(("retention_us", "kept_us"), [(HOUR, DAY), (3 * DAY, 3 * DAY)])
def test_cleanup_keeps_a_finished_bulk_action_for_at_least_one_day(
    app: App, t: Harness, store: Store, retention_us: int, kept_us: int
):
    app.bulk.start("cancel", customer="acme")
    for us, remaining in ((kept_us - SECOND, 1), (2 * SECOND, 0)):
        t.clock.advance(us)
        PruneAdminRecords(retention_us).run(store)
        assert len(app.bulk.list()) == remaining


@pytest.mark.slow
def test_paused_customer_does_not_block_other_customers_on_a_shared_rate_limit(app: App, t: Harness):
    @app.task(limits=[Limit("api", rate="1/h")])
    def call_api(customer: str) -> None: ...

    jobs = [call_api.enqueue(customer) for customer in ("globex", "acme", "acme", "globex")]
    t.run_until_idle()

    app.customers.hold("acme", field="args.customer")

    assert [job.state for job in jobs[:3]] == ["succeeded", "scheduled", "scheduled"]
    t.play("90m")
    assert [job.state for job in jobs] == ["succeeded", "scheduled", "scheduled", "succeeded"]
