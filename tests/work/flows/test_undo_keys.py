"""Test that an undo job succeeds to the unique key and the order key of its flow."""

from collections.abc import Iterator
from typing import Any

import pytest

from relet import App, Context, Flow, Job, Limit, Reject, Snooze
from relet.errors import UniqueConflict
from relet.store.dependencies.consequences import MAX_CHILDREN_NOTIFIED
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import undo_dead, undo_job

KEYS: dict[str, dict[str, Any]] = {
    "unique": {"unique": "site"},
    "order": {"order": "site"},
    "both": {"unique": "site", "order": "site"},
    "limited": {"unique": "site", "limits": [Limit("sites", concurrency=1)]},
}
each_key = pytest.mark.parametrize("keys", KEYS)


class Sites:
    """A flow that creates a site, and whose undo takes a minute, so that the next flow could overtake it."""

    def __init__(self, app: App, **options: Any) -> None:
        self.effects: list[str] = []
        self.can_delete = True
        done: set[str] = set()
        begun: set[str] = set()

        def once(ctx: Context, effect: str) -> None:
            if ctx.idempotency_key not in done:
                done.add(ctx.idempotency_key)
                self.effects.append(effect)

        @app.task(name="create")
        def create(ctx: Context, name: str) -> str:
            once(ctx, f"create {name}")
            return name

        @app.task(name="delete", order=options.pop("undo_order", None))
        def delete(ctx: Context, name: str) -> None:
            if ctx.idempotency_key not in begun:
                begun.add(ctx.idempotency_key)
                raise Snooze("1m")
            if not self.can_delete:
                raise Reject("locked")
            once(ctx, f"delete {name}")

        @app.task(name="provision", retry=1, **options)
        def provision(flow: Flow, name: str, then: str = "return") -> None:
            flow.step(create.call(name), undo=delete)
            if then == "wait":
                flow.sleep("1h")
            elif then != "return":
                raise Reject if then == "reject" else KeyError

        self.provision = provision


@pytest.fixture(autouse=True)
def consistent_store(t: Harness, bed: Bed) -> Iterator[None]:
    yield
    assert bed.open().verify_waiting(bytes(16), 1_000).repaired == ()
    assert bed.rows("select 1 from relet.unique_key k join relet.finished f on f.job_id = k.job_id") == []
    assert bed.rows("select 1 from relet.order_line l join relet.finished f on f.job_id = l.job_id") == []


@each_key
def test_new_flow_waits_until_its_cancelled_predecessor_is_undone(app: App, t: Harness, keys: str):
    sites = Sites(app, **KEYS[keys])
    old = sites.provision.enqueue("old", "wait")
    t.run_until_idle()
    old.cancel()
    new = sites.provision.enqueue("new")
    t.run_until_idle()
    assert (new.state, sites.effects) == ("waiting", ["create old"])
    assert str(undo_job(app, old).id) in str(app.why(new.id))
    assert keys == "order" or sites.provision.enqueue("duplicate").id == new.id

    t.run_until_idle(skip_ahead=True)
    assert sites.effects == ["create old", "delete old", "create new"]


@pytest.mark.slow
@pytest.mark.parametrize("keys", ["unique", "order"])
def test_duplicate_flow_waits_for_the_undo_wherever_the_original_is_cancelled(
    app: App, t: Harness, keys: str, monkeypatch: pytest.MonkeyPatch
):
    sites = Sites(app, **KEYS[keys])
    cancel = Job[Any].cancel
    successors: list[Job[None]] = []

    def cancel_and_enqueue(job: Job[Any], reason: str) -> None:
        cancel(job, reason)
        successors.append(sites.provision.enqueue("new"))

    def check(job: Job[Any]) -> None:
        t.run_until_idle(skip_ahead=True)
        old = ["create old"] if job.state == "succeeded" else ["create old", "delete old"]
        new = ["create new"] if successors else []
        assert sites.effects in ([*old, *new], new if job.state == "cancelled" else None)
        successors.clear()

    monkeypatch.setattr(Job, "cancel", cancel_and_enqueue)  # This only adds the enqueue at the moment of the cancel.
    assert t.crash_everywhere(sites.provision, "old", "wait", reset=sites.effects.clear, check=check) > 20


@pytest.mark.parametrize("on_dead", ["hold", "continue", "skipped"])
def test_next_ordered_job_waits_until_the_failed_flow_is_undone(app: App, t: Harness, bed: Bed, on_dead: str):
    sites = Sites(app, order="site", order_on_dead="continue" if on_dead == "continue" else "hold")
    old, new = app.enqueue_many([sites.provision.call("old", "reject"), sites.provision.call("new")])
    t.run_until_idle()
    if on_dead == "skipped":
        assert bed.open().skip_dead(old.id.bytes, "ann", "")
    t.run_until_idle(skip_ahead=True)
    if on_dead == "hold":
        assert (new.state, sites.effects) == ("waiting", ["create old", "delete old"])
        assert bed.open().skip_dead(old.id.bytes, "ann", "")
        t.run_until_idle()

    assert sites.effects == ["create old", "delete old", "create new"]


@pytest.mark.parametrize("on_dead", ["hold", "continue"])
def test_failed_undo_can_block_the_next_ordered_job(app: App, t: Harness, on_dead: str):
    """It does so with `order_on_dead="hold"`, and not with "continue"."""
    sites = Sites(app, **KEYS["both"], order_on_dead=on_dead)
    sites.can_delete = False
    old = sites.provision.enqueue("old", "wait")
    t.run_until_idle()
    old.cancel()
    new = sites.provision.enqueue("new")
    t.run_until_idle(skip_ahead=True)
    assert (undo_job(app, old).state, new.state) == ("dead", "waiting" if on_dead == "hold" else "succeeded")

    sites.can_delete = True
    app.dead.retry(undo_job(app, old).id)
    t.run_until_idle(skip_ahead=True)
    assert sites.effects[1:] == ["delete old", "create new"][:: 1 if on_dead == "hold" else -1]


def test_flow_cannot_be_undone_while_another_job_holds_its_unique_key(app: App, t: Harness):
    sites = Sites(app, unique="site")
    old = sites.provision.enqueue("old", "bug")
    t.run_until_idle()
    new = sites.provision.enqueue("new", "wait")
    t.run_until_idle()
    assert sites.effects == ["create old", "create new"]

    with pytest.raises(UniqueConflict, match=f"cannot be undone now.* held by job {new.id}"):
        undo_dead(app, old)
    new.cancel()
    for action in (lambda: undo_dead(app, old), lambda: app.dead.retry(old.id)):
        with pytest.raises(UniqueConflict, match=f"held by job {undo_job(app, new).id}"):
            action()
    t.run_until_idle(skip_ahead=True)

    undo_dead(app, old)
    sites.provision.enqueue("last")
    t.run_until_idle(skip_ahead=True)
    assert sites.effects[2:] == ["delete new", "delete old", "create last"]


def test_undo_cannot_be_retried_while_a_new_flow_holds_the_unique_key(app: App, t: Harness):
    sites = Sites(app, unique="site")
    sites.can_delete = False
    old = sites.provision.enqueue("old", "reject")
    t.run_until_idle(skip_ahead=True)
    new = sites.provision.enqueue("new", "wait")
    t.run_until_idle()

    with pytest.raises(UniqueConflict, match=f"held by job {new.id}"):
        app.dead.retry(undo_job(app, old).id)
    assert sites.effects == ["create old", "create new"]


@pytest.mark.parametrize(("keys", "on_dead"), [("both", "hold"), ("order", "continue")])
def test_undo_runs_before_the_jobs_that_wait_behind_its_failed_flow(
    app: App, t: Harness, bed: Bed, keys: str, on_dead: str
):
    """If the flow does not block its order key, its undo job waits behind those jobs."""
    sites = Sites(app, **KEYS[keys], order_on_dead=on_dead)
    old = sites.provision.enqueue("old", "bug")
    t.run_until_idle()
    new = sites.provision.enqueue("new", "wait")
    t.run_until_idle()
    undo_dead(app, old)
    bed.open().skip_dead(old.id.bytes, "ann", "")
    t.play("10m")
    assert (new.state, undo_job(app, old).state) == ("scheduled", "succeeded" if on_dead == "hold" else "waiting")

    t.run_until_idle(skip_ahead=True)
    assert sites.effects[1:] == ["delete old", "create new"][:: 1 if on_dead == "hold" else -1]


def test_undo_action_runs_before_the_next_job_with_the_same_order_key(app: App, t: Harness):
    sites = Sites(app, order="site", undo_order="site")
    old, _ = app.enqueue_many([sites.provision.call("old", "wait"), sites.provision.call("new")])
    t.run_until_idle()
    old.cancel()
    t.run_until_idle(skip_ahead=True)

    assert sites.effects == ["create old", "delete old", "create new"]


@one_engine
@pytest.mark.slow
def test_many_dependent_jobs_do_not_let_a_duplicate_flow_start_before_the_undo(app: App, t: Harness):
    sites = Sites(app, **KEYS["both"])

    @app.task
    def report() -> None: ...

    old = sites.provision.enqueue("old", "wait")
    app.enqueue_many([report.options(after=old).call() for _ in range(MAX_CHILDREN_NOTIFIED + 1)])
    t.run_until_idle()
    old.cancel()
    sites.provision.enqueue("new")
    t.run_until_idle(skip_ahead=True)

    assert sites.effects == ["create old", "delete old", "create new"]


def test_undoing_a_cancelled_flow_does_not_deadlock_with_a_new_flow(app: App, t: Harness):
    sites = Sites(app, unique="site", undo_order="dns")
    old = sites.provision.enqueue("old", "wait")
    t.run_until_idle()
    old.cancel()
    sites.provision.options(order="dns").enqueue("new")
    t.run_at_most({sites.provision: 0})
    t.run_until_idle(skip_ahead=True)

    assert sites.effects == ["create old", "create new", "delete old"]


@pytest.mark.slow
@pytest.mark.parametrize("keys", ["unique", "order"])
def test_new_flow_waits_until_the_nested_flows_of_the_cancelled_one_are_undone(app: App, t: Harness, keys: str):
    sites = Sites(app)

    @app.task(**KEYS[keys])
    def outer(flow: Flow, name: str, then: str) -> None:
        flow.run(inner.call(name, then))

    @app.task
    def inner(flow: Flow, name: str, then: str) -> None:
        flow.run(sites.provision.call(name, then))

    old = outer.enqueue("old", "wait")
    t.run_until_idle()
    old.cancel()
    outer.enqueue("new", "return")
    t.run_until_idle(skip_ahead=True)

    assert sites.effects == ["create old", "delete old", "create new"]


def test_undoing_a_child_flow_does_not_deadlock_with_its_parent_flow(app: App, t: Harness):
    sites = Sites(app, undo_order="site")

    @app.task(order="site")
    def outer(flow: Flow) -> None:
        flow.run(sites.provision.call("old", "wait"))

    old = outer.enqueue()
    t.run_until_idle()
    old.cancel()
    t.run_until_idle(skip_ahead=True)

    assert (undo_job(app, old).state, sites.effects) == ("succeeded", ["create old", "delete old"])
