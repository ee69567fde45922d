"""An operation on one object never changes a similar object, and undoing the operation leaves no trace."""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from relet.clock import DAY, HOUR, MS
from relet.job.outcome import Ended
from relet.rules.costs.budget import rule_of
from relet.rules.limits.breaker import BreakerRule as Breaker
from relet.rules.limits.limits import QueueRule as Limit
from relet.rules.webhooks.webhook import webhook_of
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, JobUsage
from relet.store.port.webhooks import DeliveryResult
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_schedules import schedule
from tests.store.helpers import IDS, Worker, decide, new, put
from tests.support.purge import purge_queue

SECRET = "whsec_" + "A" * 32
PROBE = b"p" * 16


class ActionArgs(NamedTuple):
    """The arguments of an operator's action."""

    by: str
    reason: str
    until: int | None
    count: int


FIRST, THEN = ActionArgs("ann", "a storm", BEGINNING + HOUR, 3), ActionArgs("bob", "", None, 7)


class ReversibleAction(NamedTuple):
    """A reversible operation on a named object, with functions to read and to create that object."""

    do: Callable[[Store, str, ActionArgs], object]
    undo: Callable[[Store, str, ActionArgs], bool | object]
    look: Callable[[Store, str], object]
    make: Callable[[Store, str], object] = lambda *_: None


def listen(store: Store, name: str, *events: str, **more: Any) -> bool:
    return store.put_webhook(webhook_of(name, f"https://{name}.example.com", events or ("*",), **more), SECRET, "ann")


REVERSIBLE_ACTIONS = {
    "pause a queue": ReversibleAction(
        lambda s, n, args: s.pause_queue(n, args.by, args.reason, args.until),
        lambda s, n, _: s.resume_queue(n),
        lambda s, n: s.insights.queue(n),
    ),
    "close a queue": ReversibleAction(
        lambda s, n, args: s.close_queue(n, args.by, args.reason),
        lambda s, n, _: s.resume_queue(n),
        lambda s, n: s.insights.queue(n),
    ),
    "close an open queue": ReversibleAction(
        lambda s, n, args: s.close_open_queue(n, args.by, args.reason),
        lambda s, n, args: s.reopen_queue(n, args.by),
        lambda s, n: s.insights.queue(n),
    ),
    "limit a queue": ReversibleAction(
        lambda s, n, args: s.limit_queue(n, Limit(args.count), args.by),
        lambda s, n, _: s.forget_queue_limit(n),
        lambda s, n: s.insights.queue(n),
    ),
    "weigh a tenant": ReversibleAction(
        lambda s, n, args: s.set_weight(n, "gold", args.count, args.by),
        lambda s, n, _: s.forget_weight(n, "gold"),
        lambda s, n: s.insights.shares(n),
    ),
    "pause a limit": ReversibleAction(
        lambda s, n, args: s.pause_limit(n, None, args.until, args.by, args.reason),
        lambda s, n, args: s.resume_limit(n, None, args.by),
        lambda s, n: s.insights.limit(n),
        lambda s, n: s.declare_limits({n: Limit(5)}, "code"),
    ),
    "pause a key": ReversibleAction(
        lambda s, n, args: s.pause_limit(n, "gold", args.until, args.by, args.reason),
        lambda s, n, args: s.resume_limit(n, "gold", args.by),
        lambda s, n: s.insights.limit_keys(n, None, 10),
        lambda s, n: s.declare_limits({n: Limit(5)}, "code"),
    ),
    "open a breaker": ReversibleAction(
        lambda s, n, args: s.open_breaker(n, args.by, args.reason, args.until),
        lambda s, n, args: s.close_breaker(n, args.by),
        lambda s, n: s.insights.breaker(n),
        lambda s, n: s.declare_breakers({n: Breaker(failures=2)}, "code"),
    ),
    "pause a schedule": ReversibleAction(
        lambda s, n, args: s.pause_schedule(n, args.by, args.reason),
        lambda s, n, _: s.resume_schedule(n),
        lambda s, n: s.insights.schedule(n),
        lambda s, n: s.declare_schedules([schedule(n)], "code"),
    ),
    "disable a schedule": ReversibleAction(
        lambda s, n, args: s.disable_schedule(n, args.by, args.reason),
        lambda s, n, _: s.enable_schedule(n),
        lambda s, n: s.insights.schedule(n),
        lambda s, n: s.declare_schedules([schedule(n)], "code"),
    ),
    "disable a webhook": ReversibleAction(
        lambda s, n, args: s.disable_webhook(n, args.by, args.reason),
        lambda s, n, args: s.enable_webhook(n, args.by),
        lambda s, n: s.insights.webhook(n),
        listen,
    ),
    "set a budget": ReversibleAction(
        lambda s, n, args: s.set_budget(n, rule_of(n, f"{args.count} USD/day", queue=n), args.by),
        lambda s, n, _: s.forget_budget(n),
        lambda s, n: s.insights.budget(n),
    ),
}


def of_two(bed: Bed) -> list[str]:
    """Return every row that belongs to the object named "two"."""
    ids = {row[0] for row in bed.rows("select id from relet.job where queue = 'two'")}
    ids |= {row[0] for row in bed.rows("select id from relet.session where worker = 'two'")}
    ids |= {row[0] for row in bed.rows("select id from relet.delivery where webhook = 'two'")}
    found = bed.all_rows([f"select * from relet.{table}" for table in bed.tables])
    return sorted(
        f"{table}: {row}"
        for table, rows in zip(bed.tables, found, strict=True)
        for row in rows
        if any(value in ids if isinstance(value, bytes) else "two" in str(value) for value in row)
    )


@pytest.mark.slow
@pytest.mark.parametrize("action", REVERSIBLE_ACTIONS.values(), ids=REVERSIBLE_ACTIONS)
def test_admin_action_and_its_undo_change_only_the_object_they_target(
    bed: Bed, store: Store, action: ReversibleAction
) -> None:
    for name in ("one", "two"):
        action.make(store, name)
    before = of_two(bed)
    action.do(store, "one", FIRST)
    assert of_two(bed) == before
    action.do(store, "two", FIRST)
    store.promote(10)  # Promotion updates all objects, so run it before the snapshot.
    before = of_two(bed)
    assert before
    assert action.undo(store, "one", FIRST)
    assert of_two(bed) == before


@pytest.mark.parametrize("action", REVERSIBLE_ACTIONS.values(), ids=REVERSIBLE_ACTIONS)
def test_admin_action_can_be_applied_again_after_being_undone(store: Store, action: ReversibleAction) -> None:
    for name in ("one", "two"):
        action.make(store, name)
    action.do(store, "one", FIRST)
    assert action.undo(store, "one", FIRST)
    assert not action.undo(store, "one", FIRST) or action is REVERSIBLE_ACTIONS["open a breaker"], (
        "there was nothing left to take back"
    )
    action.do(store, "one", THEN)
    action.do(store, "two", THEN)
    assert _plain(action.look(store, "one")) == _plain(action.look(store, "two"))


def _plain(found: object) -> str:
    """Return the repr without the name, the revision and the next due time, which differs because an
    interval restarts.
    """
    return re.sub(r"(revision|settled_until|next_at)=\d+", "", repr(found)).replace("one", "two")


# ── Operations that are not undone ──
class TwinObjects:
    """Two objects of every kind, named "one" and "two", each with jobs in a queue of the same name."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.jobs: dict[str, bytes] = {}
        self.dead: dict[str, bytes] = {}
        self.workers: dict[str, Worker] = {}
        self.sent: dict[str, bytes] = {}
        for name in ("one", "two"):
            self._make(name)

    def _make(self, name: str) -> None:
        self.workers[name] = worker = Worker(self.store, name, queues=(name,))
        (self.dead[name],) = put(self.store, new(queue=name))
        self.store.set_budget(name, rule_of(name, "1 USD/day", queue=name), "ann")
        claim = worker.take()
        cost = JobUpdates(usage=[JobUsage(claim.job_id, claim.epoch, 0, "cost", "1", "USD", None)])
        worker.turn([decide(claim, Ended.REJECT, error="broken")], cost)
        self.store.declare_breakers({name: Breaker(failures=2)}, "code")
        self.store.open_breaker(name, "ann", "a storm", BEGINNING)
        assert self.store.request_probe(name, PROBE, HOUR)[0], "one job may be the probe of two breakers"
        (self.jobs[name],) = put(self.store, new(queue=name, unique="k" + name))
        self.store.add_token(name, name, "token", f"hash of {name}", "operator", ["*"], "ann", None)
        self.store.open_visit(f"visit of {name}", name, "csrf", DAY)
        self.store.add_token(f"link {name}", name, "link", f"link of {name}", "operator", ["*"], "ann", None)
        self.store.begin_once(name, "1", "request", IDS.job())
        self.store.declare_schedules([schedule(name)], "code")
        listen(self.store, name, "queue.paused", queues=[name])
        self.store.send_webhook(name, "webhook.test", sent := IDS.job())
        self.store.finish_delivery_attempt(
            sent, self.store.begin_delivery_attempt(sent), DeliveryResult(MS, 500, "", "500")
        )
        self.sent[name] = sent


ACTIONS: dict[str, Callable[[TwinObjects], object]] = {
    "cancel": lambda two: two.store.cancel(two.jobs["one"], "no", "ann", 0),
    "prioritize": lambda two: two.store.prioritize(two.jobs["one"], 3),
    "snooze": lambda two: two.store.snooze(two.jobs["one"], BEGINNING + HOUR),
    "purge": lambda two: purge_queue(two.store, "one", "ann", 10),
    "retry": lambda two: two.store.retry_dead(two.dead["one"], None, "ann"),
    "resolve": lambda two: two.store.resolve_dead(two.dead["one"], True, "ann", "known"),
    "delete a dead letter": lambda two: two.store.delete_dead(two.dead["one"]),
    "drain a worker": lambda two: two.store.request_worker_exit(two.workers["one"].id, "drain"),
    "end a session": lambda two: two.workers["one"].leave(),
    "revoke a token": lambda two: two.store.revoke_token("one", "ann"),
    "use a token": lambda two: two.store.find_token("hash of one"),
    "use a link": lambda two: two.store.redeem_link("link of one", "new visit", "csrf", DAY),
    "end a request": lambda two: two.store.end_once("one", "1", 200, "done") is None,
    "leave a request": lambda two: two.store.leave_once("one", "1") is None,
    "end a visit": lambda two: two.store.end_visit("visit of one"),
    "change a schedule": lambda two: two.store.declare_schedules([schedule("one", every=90)], "code"),
    "change a breaker": lambda two: two.store.declare_breakers({"one": Breaker(failures=9)}, "code"),
    "close a breaker": lambda two: two.store.close_breaker("one", "ann"),
    "return a probe": lambda two: two.store.return_probe("one", PROBE) is None,
    "lift a budget": lambda two: two.store.lift_budget("one", "", "ann"),
    "forget a budget": lambda two: two.store.forget_budget("one"),
    "raise a budget": lambda two: two.store.set_budget("one", rule_of("one", "9 USD/day", queue="one"), "ann") is None,
    "delete a webhook": lambda two: two.store.delete_webhook("one"),
    "change a webhook": lambda two: listen(two.store, "one", "job.dead", queues=["one"], form="cloudevents") is False,
    "rotate a secret": lambda two: two.store.rotate_webhook("one", "whsec_" + "B" * 32, HOUR, "ann"),
    "fail to send": lambda two: two.store.finish_delivery_attempt(
        two.sent["one"], 1, DeliveryResult(MS, 503, "", "503")
    ),
    "send": lambda two: two.store.finish_delivery_attempt(two.sent["one"], 1, DeliveryResult(MS, 200)) is None,
}


@pytest.mark.slow
@pytest.mark.parametrize("act", ACTIONS.values(), ids=ACTIONS)
def test_store_operation_leaves_unrelated_rows_unchanged(
    bed: Bed, store: Store, act: Callable[[TwinObjects], object]
) -> None:
    two = TwinObjects(store)
    before = of_two(bed)
    assert len(before) > 8
    assert act(two)
    assert of_two(bed) == before


@pytest.mark.parametrize("on_exceeded", ["pause", "reject"])
def test_queue_is_unblocked_when_an_operator_allows_it_to_exceed_its_budget(store: Store, on_exceeded: str) -> None:
    store.set_budget("claude", rule_of("claude", "1 USD/day", queue="q", on_exceeded=on_exceeded), "ann")
    put(store, new(queue="q"), new(queue="q"))
    before = store.insights.queue("q")
    worker = Worker(store, queues=("q",))
    claim = worker.take()
    for n in range(2):
        worker.turn(updates=JobUpdates(usage=[JobUsage(claim.job_id, claim.epoch, n, "cost", "1", "USD", None)]))
        shut = store.insights.queue("q")
        assert (shut.paused_at is None, shut.closed_at is None) == (on_exceeded == "reject", on_exceeded == "pause")
        if n == 0:  # Raise the budget, so that the next cost exhausts it again.
            store.set_budget("claude", rule_of("claude", "2 USD/day", queue="q", on_exceeded=on_exceeded), "ann")
    assert store.lift_budget("claude", "", "ann")
    worker.end(claim, Ended.RELEASE)
    after = store.insights.queue("q")
    assert after._replace(oldest_ready_at=before.oldest_ready_at) == before


def test_updating_webhook_replaces_whole_definition(store: Store) -> None:
    listen(store, "w")
    changed = webhook_of("w", "https://other.example.com/in", ("job.dead",), ["mail"], ["t"], "cloudevents")
    assert store.put_webhook(changed, SECRET, "bob") is False
    row = store.insights.webhook("w")
    assert row is not None
    assert (row.definition, row.changed_by) == (changed, "bob")
