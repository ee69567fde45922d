"""A preview changes nothing, and tells what the action then does."""

import random
from contextlib import suppress

import pytest

from relet import App, Flow, Reject, StepFailed
from relet.errors import Refused, ReletError
from relet.store.db.ledger import Effect, Ledger, note, tentative_notes
from tests.support.actions import act, start_running

TABLES = "job ready scheduled waiting running finished dead edge control unique_key order_line batch step flow outbox"


@pytest.fixture
def app():
    return App("sqlite:///:memory:")


def fill(app, t, seed):
    """Create jobs in every state, with dependencies, batches, keys and flows."""
    rng = random.Random(seed)

    @app.task(name="work", retry=1)
    def work(n: int, fails: bool = False) -> None:
        if fails:
            raise Reject("no")

    @app.task(name="refund")
    def refund(_result: None) -> None: ...

    @app.task(name="order", retry=1)
    def order(flow: Flow, end: str) -> None:
        flow.step(work.call(0), undo=refund if end != "cleanup" else None)
        if end == "wait":
            flow.run(work.options(queue="held").call(1))
        elif end == "bug":
            raise KeyError(end)
        try:
            flow.step(work.call(2, fails=end != "success"), name="ship")
        except StepFailed:
            flow.step(work.call(3), name="release")
            raise

    app.queues["held"].pause()
    made = []
    for n in range(45):
        options = {"queue": rng.choice(["default", "default", "held"])}
        if made and rng.random() < 0.45:
            options |= {"after": rng.sample(made, min(len(made), rng.choice([1, 1, 2])))}
            options |= {"on_dep_failure": rng.choice(["skip", "skip", "run", "hold"])}
        options |= rng.choice(
            [{}, {}, {}, {"delay": "1d"}, {"order": "a"}, {"unique": f"k{n % 2}"}, {"unique": "r", "rerun": True}]
        )
        with suppress(ReletError):  # For example, the keys and dependencies would form a cycle.
            made.append(work.options(**options).enqueue(n, fails=rng.random() < 0.35))
        if rng.random() < 0.25:
            order.enqueue(rng.choice(["wait", "bug", "undone", "cleanup", "success"]))
        if rng.random() < 0.3:
            t.run_until_idle()
    for letter in app.dead.list()[::4]:
        app.dead.resolve(letter.id)
    t.run_until_idle()
    app.task(name="busy")(lambda: None).enqueue()
    start_running(t, "busy")


def contents(bed):
    return {table: sorted(map(repr, bed.rows(f"select * from relet.{table}"))) for table in TABLES.split()}


DIRECT = {
    "cancel": ("jobs.cancel-matching", {"queue": "held", "spare_flows": True}),
    "cancel and undo": ("jobs.cancel-matching", {"queue": "held", "undo_steps": True}),
    "cancel and keep": ("jobs.cancel-matching", {"queue": "held", "keep_steps": True}),
    "cancel all": ("jobs.cancel-matching", {"all": True, "spare_flows": True}),
    "purge": ("queues.purge", {"name": "held", "spare_flows": True}),
    "purge and undo": ("queues.purge", {"name": "default", "undo_steps": True}),
    "snooze": ("jobs.snooze-matching", {"all": True, "due": "1h"}),
    "prioritize": ("jobs.prioritize-matching", {"all": True, "priority": "high"}),
    "release": ("jobs.release-matching", {"all": True}),
    "retry": ("jobs.retry-matching", {"all": True}),
    "retry with dependents": ("dead.retry-matching", {"all": True, "dependents": True}),
    "retry with arguments": ("dead.retry-matching", {"task": "work", "patch": {"fails": False}}),
    "resolve": ("dead.resolve-matching", {"all": True}),
    "reopen": ("dead.resolve-matching", {"all": True, "reopen": True}),
    "again": ("jobs.run-again-matching", {"all": True}),
    "delete": ("jobs.delete-matching", {"all": True}),
    "delete dead": ("dead.delete-matching", {"all": True}),
}


def outcomes(changes):
    """Return whether each job is changed. A job that is changed can appear again, in the second pass of a purge."""
    return {change.id: not change.why for change in reversed(changes)}


def without_reasons(effects):
    """Drop the reasons for refusals, which can name the id of a copy."""
    return [sentence.partition(" unchanged.")[0] for sentence in effects]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("verb", DIRECT)
def test_dry_run_agrees_with_the_action(app, t, bed, verb, seed):
    fill(app, t, f"{verb} {seed}")
    operation, params = DIRECT[verb]
    before = contents(bed)
    predicted, preview = act(app, operation, **params, dry_run=True)
    assert contents(bed) == before
    assert predicted

    states = {str(job.id): job.state for job in app.jobs.walk()}
    changes, result = act(app, operation, **params)
    assert outcomes(changes) == outcomes(predicted)
    assert without_reasons(result.effects) == without_reasons(preview.effects)
    ended = {str(job.id) for job in app.jobs.walk(state="cancelled") if states.get(str(job.id)) != "cancelled"}
    dependents = len(ended - {change.id for change in changes if change.done})
    said = [sentence for sentence in preview.effects if "also cancels" in sentence]
    assert said == ([f"This also cancels {dependents} dependent job{'s' * (dependents > 1)}."] if dependents else [])


def test_preview_does_not_show_the_effects_of_the_undo_that_it_rehearses(app, t):
    @app.task(name="work")
    def work(fails: bool) -> None:
        if fails:
            raise Reject("no")

    work.options(after=[work.enqueue(True)]).enqueue(False)
    t.run_until_idle()

    effects = app.bulk.preview("retry", state="dead", dependents=True).effects

    assert effects
    assert not [sentence for sentence in effects if "cancels" in sentence]


def test_notes_of_a_refused_transaction_are_dropped():
    ledger = Ledger()
    with ledger.open():
        with suppress(Refused), tentative_notes():
            note(Effect.PLACE_LOST, [b"refused"])
            raise Refused("no")
        with tentative_notes():
            note(Effect.PLACE_LOST, [b"retried"])

    assert ledger.jobs == {Effect.PLACE_LOST: {b"retried"}}


BULK = {
    "cancel": {"queue": "held"},
    "cancel and undo": {"queue": "held", "undo_steps": True},
    "cancel and keep": {"queue": "held", "keep_steps": True},
    "snooze": {"task": "work"},
    "prioritize": {"task": "work"},
    "retry": {"state": "dead"},
    "retry with dependents": {"state": "dead", "dependents": True},
    "resolve": {"state": "dead"},
    "reopen": {"state": "dead"},
    "again": {"queue": "default"},
    "delete": {"queue": "default"},
    "delete dead": {"state": "dead"},
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("name", BULK)
def test_bulk_preview_agrees_with_the_action_and_its_undo(app, t, bed, name, seed):
    fill(app, t, f"{name} {seed}")
    verb, params = name.split()[0], BULK[name]
    before = contents(bed)
    preview = app.bulk.preview(verb, **params)
    assert contents(bed) == before

    action = app.bulk.start(verb, **params, due="now", priority=0, spare_flows=name == "cancel")
    assert (action.selected, action.skipped) == (preview.matched, preview.skipped)
    assert action.selected
    kept = app.bulk.undo(action.id).kept
    said = [sentence.partition(".")[0] for sentence in preview.effects if "cannot bring back" in sentence]
    assert said == ([f"An undo cannot bring back {kept} job{'s' * (kept > 1)}"] if kept else [])
