"""Job counts by customer, pausing and throttling of customers, and the history of failure causes."""

from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path

import pytest

from relet import App
from relet.clock import ManualClock
from relet.errors import NotFound, UsageError
from relet.job.job import After
from relet.maintain.admin import TrackCauses
from relet.operations import bulk_actions, customers
from relet.rules.limits.customer import field_values
from relet.testing import Harness
from tests.app.work import work_off
from tests.operations.shop import charges, make_shop, states
from tests.store.helpers import put_new
from tests.support.customers import options_for_customer
from tests.support.units import HOUR, SECOND
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def to_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the call that starts a bulk action run it to completion, even on a busy machine."""
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 10**9)
    monkeypatch.setattr(bulk_actions, "PREVIEW_TIME_LIMIT_US", 10**9)


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with make_shop(shared_url) as app:
        yield app


def test_job_counts_can_be_grouped_by_customer_or_by_a_task_argument(app: App):
    charges(app, "acme", 2, "declined")
    work_off(app)
    charges(app, "globex", 3)
    globex, acme = app.customers.list()
    assert (globex.value, globex.waiting, globex.dead) == ("globex", 3, 0)
    assert (acme.dead, acme.cause, acme.costs[0].amount) == (2, app.dead.causes()[0].key, Decimal("0.5"))
    assert [(one.value, one.waiting, one.dead) for one in app.customers.list("args.n")] == [
        ("0", 1, 1),
        ("1", 1, 1),
        ("2", 1, 0),
    ]
    for field in ("args.password", "args.", "colour"):
        with pytest.raises(UsageError, match="cannot be grouped"):
            app.customers.list(field)


@pytest.mark.slow
def test_pausing_a_customer_holds_back_their_existing_and_new_jobs_but_not_those_of_other_customers(app: App):
    charges(app, "globex", 2)
    app.customers.hold("globex", reason="a flood")
    assert states(app, "globex") == ["scheduled"] * 2
    charges(app, "globex")
    charges(app, "acme")
    with app.worker():
        until(lambda: states(app, "acme") == ["succeeded"] and states(app, "globex") == ["scheduled"] * 3)
        app.customers.resume("globex")
        until(lambda: states(app, "globex") == ["succeeded"] * 3)
    assert {job.attempts for job in app.jobs.list()} == {0}
    with pytest.raises(NotFound):
        app.customers.resume("globex")


@pytest.mark.slow
def test_worker_runs_only_one_job_of_a_customer_who_is_throttled_to_one_job_per_hour(app: App):
    charges(app, "globex", 3)
    app.customers.hold("globex", rate="1/h")
    with app.worker():
        until(lambda: states(app, "globex") == ["succeeded", "scheduled", "scheduled"])


@pytest.mark.slow
def test_customer_throttle_lets_jobs_through_at_a_steady_rate_until_it_expires(tmp_path: Path):
    clock = ManualClock()
    with make_shop(f"sqlite:///{tmp_path}/jobs.db", clock) as app:
        charges(app, "globex", 20)
        app.customers.hold("globex", rate="6/min", until="2h")

        def woken(after_us: int) -> int:
            clock.jump(after_us)
            with app._shared_store.use() as store:
                return store.wake_held(100)

        assert sum(woken(SECOND) for _ in range(59)) == 6
        assert [woken(HOUR), woken(0), woken(-HOUR), woken(2 * HOUR)] == [1, 0, 1, 12]
        assert app.customers.holds() == []


def test_pausing_a_customer_by_an_invalid_field_name_is_refused_and_changes_nothing(app: App):
    with pytest.raises(UsageError, match="cannot be grouped"):
        app.customers.hold("globex", field="args.=shop")
    assert (app.customers.holds(), app.bulk.list()) == ([], [])


def test_restored_job_is_not_held_back_by_a_customer_pause_that_has_ended(app: App):
    charges(app, "globex")
    app.customers.hold("globex")
    action = app.bulk.start("cancel", customer="globex")
    app.customers.resume("globex")
    app.bulk.undo(action.id)
    assert states(app, "globex") == ["cancelled", "ready"]


def test_webhook_fires_once_for_each_new_or_regressed_kind_of_failure(app: App):
    app.webhooks.add("https://hooks.example.com/in", ["cause.new", "cause.returned"], name="ops")
    app.webhooks.add("https://hooks.example.com/in", ["cause.new"], name="others", queues=["other"])

    def alerts_after_a_failure() -> list[str]:
        charges(app, "acme", 1, "declined")
        work_off(app)
        with app._shared_store.use() as store:
            for _worker in range(2):
                TrackCauses().run(store)
            store.create_deliveries(app.ids.jobs, 10)
        return [one.event for one in app.webhooks.deliveries()]

    assert alerts_after_a_failure() == alerts_after_a_failure() == ["cause.new"]
    (first,) = app.dead.causes()
    assert first.returned_at is None
    app.dead.note(first.key, "ask the bank", by="ann")
    app.bulk.start("resolve", causes=[first.key])
    assert alerts_after_a_failure() == ["cause.returned", "cause.new"]
    (back,) = app.dead.causes()
    assert (back.first_seen_at, back.returned_at, back.note) == (first.first_at, back.first_at, "ask the bank")


def test_customer_lookup_tolerates_a_job_with_corrupt_arguments():
    args = ['{"shop":{"id":7},"org":"a"}', "{", '{"shop":3,"client_id":1.5}', "[]"]
    assert field_values("args.shop.id", args, [None] * 4) == ["7", "", "", ""]
    assert field_values("customer", args, [None, '{"fair":"gold"}', None, None]) == ["", "gold", "", ""]


@pytest.mark.parametrize("rate", ["", "1/hour"])
def test_hold_that_an_older_release_has_stored_guesses_until_it_is_resumed(app: App, t: Harness, rate: str):
    ran = []

    @app.task
    def push(org: str) -> None:
        ran.append(org)

    t._store.put_hold("customer", "acme", rate, None, "ann", "")
    app.enqueue_many(push.call(org) for org in ("acme", "acme", "bolt"))
    t.play("1m")
    assert sorted(ran) == ["acme"] * bool(rate) + ["bolt"]
    app.customers.resume("acme")
    t.play("1m")
    assert len(ran) == 3


@pytest.mark.parametrize("state", ["scheduled", "waiting"])
def test_customer_with_many_waiting_jobs_does_not_hide_others_from_the_customer_list(
    app: App, monkeypatch: pytest.MonkeyPatch, state: str
):
    monkeypatch.setattr(customers, "MAX_COUNTED", 2)
    with closing(app.open_store()) as store:
        parent = put_new(store)
        blocked = {"delay_us": HOUR} if state == "scheduled" else {"after": (After(parent),)}
        for name in ("acme", "flood", "acme", "flood", "flood"):
            put_new(store, options=options_for_customer(name), **blocked)
    assert {customer.value: customer.waiting for customer in app.customers.list()} == {"acme": 2, "flood": 2}
