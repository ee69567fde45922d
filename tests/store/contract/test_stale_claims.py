"""Every store method that takes a claim does nothing for a stale one.

The methods are found from their annotations, so a new one fails here until it has an entry in `CALLS`.
"""

import importlib
import inspect
import pkgutil
import re
from collections.abc import Callable
from functools import cache, partial
from typing import Any, NamedTuple

import pytest

import relet.job
import relet.store.port
from relet.clock import HOUR, SECOND
from relet.job.chunk import ChunkSpec, chunk_key
from relet.job.job import Claim, NewJob, Options, options_of
from relet.job.outcome import Ended
from relet.job.steps import StepKind, StepRow, StepState
from relet.store.db.tables import table_names
from relet.store.port.flows import NextRound, StepRecord, WriteMode
from relet.store.port.store import Store
from relet.store.port.values import (
    BreakerReport,
    ItemGroup,
    JobProgress,
    JobUpdates,
    JobUsage,
    LogLine,
    Passes,
    ProbeOutcome,
    QueuePause,
    SessionStats,
)
from relet.store.postgres.store import PostgresStore
from relet.store.relational.store import RelationalStore
from relet.store.sqlite.store import SqliteStore
from tests.store.beds import Bed
from tests.store.contract.test_breakers import TASK, probe
from tests.store.contract.test_keyed_limits import limit
from tests.store.contract.test_overtaken_runs import half_open
from tests.store.helpers import Worker, decide, new, put
from tests.support.sqlite import BEGINNING

PLAIN = Options()
LIMITED = Options(gates=(("stripe", "", 1),))
JOBS = {
    "plain": PLAIN,
    "unique": Options(unique="k"),
    "limited": Options(unique="k", gates=LIMITED.gates),
    "ordered": Options(order="k"),
}
"""The kinds of job whose success takes different statements."""


class Call(NamedTuple):
    """A call with a claim. It has taken effect if it has changed a row, or returned True."""

    run: Callable[[Worker, Claim], object]
    options: Options = PLAIN
    names_session: bool = True
    """False if the method cannot know which worker calls, and checks only the claim number."""
    outlives_claim: bool = False
    """True if the call still counts after a reclaim, because it reports what the run has really done."""
    ignored_tables: tuple[str, ...] = ()
    is_trial: bool = False
    """Whether the job is the trial of a half-open circuit breaker."""


def step_row(claim: Claim, kind: StepKind = StepKind.STEP, state: StepState = StepState.DONE) -> StepRow:
    return StepRow(claim.job_id, 1, "charge", "", 1, kind, state, value="1")


def step_record(claim: Claim, mode: WriteMode = WriteMode.SAVE) -> StepRecord:
    return StepRecord(claim.epoch, step_row(claim), mode, first=True)


def log_line(claim: Claim) -> LogLine:
    return LogLine(claim.job_id, claim.epoch, 1, BEGINNING, "info", "hello", None)


UPDATES: dict[str, Callable[[Claim], Any]] = {
    "progress": lambda claim: JobProgress(claim.job_id, claim.epoch, 50, "half"),
    "logs": log_line,
    "usage": lambda claim: JobUsage(claim.job_id, claim.epoch, 0, "cost", "1", "USD", None),
    "pauses": lambda claim: QueuePause(claim.job_id, claim.epoch, HOUR, None, "t", "rate limited"),
    "records": step_record,
}


def send_update(field: str, worker: Worker, claim: Claim) -> None:
    worker.turn(updates=JobUpdates(**{field: [UPDATES[field](claim)]}))


def end(ended: Ended, worker: Worker, claim: Claim) -> bool:
    return worker.end(claim, ended) == "accepted"


def end_in_own_transaction(worker: Worker, claim: Claim) -> bool:
    updates = JobUpdates(logs=[log_line(claim)])
    return worker.store.begin_effects(worker.id).settle(decide(claim, Ended.SUCCESS), updates) == "accepted"


def record_step(mode: WriteMode, worker: Worker, claim: Claim) -> None:
    children: list[NewJob] = [new("child")] if mode in (WriteMode.SAVE, WriteMode.START, WriteMode.ENQUEUE) else []
    worker.store.record_steps(worker.id, [step_record(claim, mode)], children)


def gather(size: int, worker: Worker, claim: Claim) -> bool:
    spec = ChunkSpec(print, size, 60 * SECOND)
    group = ItemGroup(spec, chunk_key(spec, options_of(claim.options), 0), size, [claim], worker.want())
    gathered = worker.store.gather(worker.id, [group])
    return bool(gathered.chunks)


def keep_earliest_event(worker: Worker, claim: Claim) -> None:
    wait = step_row(claim, StepKind.WAIT, StepState.OPEN)
    worker.store.keep_earliest_event(worker.id, StepRecord(claim.epoch, wait, first=True), [wait])


def report_trial(worker: Worker, claim: Claim) -> None:
    worker.store.report_outcomes([BreakerReport(TASK, verdicts=(ProbeOutcome(claim.job_id, claim.epoch, True),))])


def key_of(claim: Claim) -> tuple[bytes, int]:
    return claim.job_id, claim.epoch


CALLS = {
    **{f"turn: success of a job that is {kind}": Call(partial(end, Ended.SUCCESS), JOBS[kind]) for kind in JOBS},
    **{
        f"turn: {ended.value}": Call(partial(end, ended), JOBS["limited"])
        for ended in (Ended.FAILURE, Ended.REJECT, Ended.CANCEL, Ended.RELEASE, Ended.SNOOZE)
    },
    **{f"turn: {field}": Call(partial(send_update, field)) for field in UPDATES},
    **{f"record_steps: {mode.value}": Call(partial(record_step, mode)) for mode in WriteMode},
    "begin_effects": Call(end_in_own_transaction),
    "begin_round": Call(lambda w, claim: w.store.begin_round(w.id, step_record(claim), NextRound("{}", (), ()))),
    "gather: a full chunk": Call(partial(gather, 1)),
    "gather: an item to park": Call(partial(gather, 3), LIMITED),
    "inherit_cursors": Call(lambda w, claim: w.store.inherit_cursors(w.id, step_record(claim), [(claim.job_id, "a")])),
    "keep_earliest_event": Call(keep_earliest_event),
    "mark_claims": Call(lambda w, claim: bool(w.store.mark_claims({"k": key_of(claim)}, HOUR)), names_session=False),
    "poll_session": Call(lambda w, claim: key_of(claim) in w.store.poll_session(w.id, [key_of(claim)]).held),
    "record_passes": Call(lambda w, claim: w.store.record_passes([Passes(w.id, *key_of(claim), "loop", 1)])),
    "renew": Call(lambda w, claim: key_of(claim) in w.store.renew(w.id, HOUR, SessionStats(), [key_of(claim)]).held),
    "report_outcomes": Call(report_trial, names_session=False, outlives_claim=True, is_trial=True),
    "rerun_if_unread": Call(lambda w, claim: w.store.rerun_if_unread(w.id, step_record(claim), {}, new())),
    "save_stream": Call(lambda w, claim: w.store.save_stream(w.id, [log_line(claim)])),
    # The request counts in any case, because the run will make it. Only the refund of the start is fenced.
    "take_units": Call(
        lambda w, claim: w.store.take_units([key_of(claim)], ("stripe", ""), 1),
        LIMITED,
        names_session=False,
        outlives_claim=True,
        ignored_tables=("tally", "gate"),
    ),
}

NOT_CALLED = {
    "report_blocked_run": "It only leaves a report for operators, which expires.",
    "turn_in": "It is the body of `turn` and of the settle in `begin_effects`.",
    "undo_retries": "An operator calls it, with the claim number of a dead letter.",
}


@cache
def port_types() -> dict[str, type]:
    """Return the classes that a store method can take, by name."""
    modules = [
        importlib.import_module(found.name)
        for package in (relet.job, relet.store.port)
        for found in pkgutil.iter_modules(package.__path__, f"{package.__name__}.")
    ]
    return {name: kind for module in modules for name, kind in vars(module).items() if inspect.isclass(kind)}


def holds_claim(name: str, annotation: object, outer: frozenset[str] = frozenset()) -> bool:
    """Return whether a parameter or a field is a claim number, or contains one at any depth."""
    words = set(re.findall(r"\w+", str(annotation))) - outer
    return (
        name == "epoch"
        or not words.isdisjoint({"ClaimKey", "KnownClaims"})
        or any(
            holds_claim(field, inner, outer | {word})
            for word in words & port_types().keys()
            for field, inner in inspect.get_annotations(port_types()[word]).items()
        )
    )


def test_every_method_and_update_that_takes_a_claim_is_called():
    methods = {
        name
        for store in (RelationalStore, SqliteStore, PostgresStore)
        for name, method in inspect.getmembers(store, inspect.isfunction)
        for parameter in inspect.signature(method).parameters.values()
        if not name.startswith("_") and holds_claim(parameter.name, parameter.annotation)
    }
    updates = {field for field, kind in inspect.get_annotations(JobUpdates).items() if holds_claim(field, kind)}

    assert methods == {name.partition(":")[0] for name in CALLS} | NOT_CALLED.keys()
    assert updates == UPDATES.keys()


def takes_effect(bed: Bed, call: Call, worker: Worker, claim: Claim) -> bool:
    tables = (table_names("sqlite") & table_names("postgres")) - {"session", *call.ignored_tables}
    queries = [f"select * from relet.{table}" for table in sorted(tables)]
    before = bed.all_rows(queries)
    return call.run(worker, claim) is True or bed.all_rows(queries) != before


@pytest.mark.parametrize("name", CALLS)
def test_call_takes_effect_only_with_the_current_claim(store: Store, bed: Bed, name: str):
    call = CALLS[name]
    limit(store, concurrency=1, rate="100/hour")
    if call.is_trial:
        half_open(store, bed, TASK)
    take = (lambda worker: probe(worker)[0]) if call.is_trial else Worker.take
    put(store, new(options=call.options))
    owner, stranger = Worker(store), Worker(store)
    earlier = take(owner)
    owner.fail(earlier)
    bed.advance(11 * SECOND)
    store.promote(10)
    latest = take(owner)

    assert not takes_effect(bed, call, owner, earlier), "with the worker's earlier claim"
    if call.names_session:
        assert not takes_effect(bed, call, stranger, latest), "with another worker's claim"
    if call.outlives_claim:
        assert takes_effect(bed, call, owner, latest)
        return
    store.reclaim(owner.id, "killed")
    assert not takes_effect(bed, call, owner, latest), "after the job was taken back"
    current = take(stranger)
    assert not takes_effect(bed, call, owner, latest), "after another worker has claimed the job"
    assert takes_effect(bed, call, stranger, current)
