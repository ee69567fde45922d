"""What a bulk action can do to jobs, and how each is undone.

A step that was cut off is done again, so every change here is safe to repeat.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from relet.errors import NotFound, Refused, UsageError
from relet.job.envelope import readable
from relet.job.ids import id_text
from relet.job.job import NewJob
from relet.job.state import State
from relet.operations.matching import JobQuery
from relet.records.record import words_of
from relet.store.engine.options import options_of
from relet.store.port.rows import JobRow
from relet.store.port.store import Store

VerbName = Literal["cancel", "snooze", "prioritize", "retry", "resolve", "reopen", "again", "delete"]
WAITS = (State.WAITING, State.SCHEDULED, State.READY)
FINISHED = (State.SUCCEEDED, State.CANCELLED)


class Request(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a bulk action was asked to do, as it is stored."""

    verb: str
    query: JobQuery
    ids: list[bytes] | None = None
    note: str = ""
    run_at: int | None = None
    priority: int = 0
    grace_us: int = 0
    hold: str = ""
    keys: tuple[str, ...] = ()
    """The encryption keys of whoever started it."""
    decrypts: bool = False
    """Whether they saw encrypted values. Whoever goes on selects with the same sight, or it would not be what was previewed."""


class Was(msgspec.Struct, frozen=True, array_like=True):
    """A job when it was selected."""

    epoch: int
    priority: int
    run_at: int | None
    copy_id: bytes
    """The id of its copy, if one is ever enqueued: chosen beforehand, so that there is never a second one."""
    provisional: bool = False
    """The job has an order key, and `copy_id` is still to be replaced by one that sorts as the line does."""


class Doing(NamedTuple):
    """A bulk action at work."""

    store: Store
    id: bytes
    request: Request
    by: str

    @property
    def reason(self) -> str:
        """What cancelled jobs are told. A repeated step knows its own work by it."""
        return f"{self.request.note or 'cancelled'} (bulk action {id_text(self.id)})"


Jobs = Sequence[tuple[JobRow, Was]]
Change = Callable[[Doing, Jobs], list[str]]
"""Changes jobs; returns for each why it was not changed, or an empty text."""


def _each(change: Callable[[Doing, JobRow, Was], str]) -> Change:
    def tried(doing: Doing, row: JobRow, was: Was) -> str:
        try:
            return change(doing, row, was)
        except (Refused, NotFound, UsageError) as error:
            return str(error)

    return lambda doing, jobs: [tried(doing, row, was) for row, was in jobs]


def _unless(state: State | None, *fitting: State) -> str:
    return "" if state in fitting else f"it is {state or 'deleted'}"


def _cancel(doing: Doing, jobs: Jobs) -> list[str]:
    met = doing.store.cancel_many([row.id for row, _ in jobs], doing.reason, doing.by, doing.request.grace_us)

    def why_not(row: JobRow, was: Was) -> str:
        if _was_cancelled(doing, row, was):
            return ""
        if row.cancel_asked is not None:  # or two undos would bring it back twice
            return "it was being cancelled already"
        return _unless(met[row.id], *WAITS, State.RUNNING)

    return [why_not(row, was) for row, was in jobs]


def _was_cancelled(doing: Doing, row: JobRow, _was: Was) -> bool:
    return any(doing.reason in (text or "") for text in (row.error, row.cancel_asked))


def _restore(doing: Doing, row: JobRow, was: Was) -> str:
    """An end is final, for others have been told of it: the job comes back as a copy."""
    if doing.store.insights.steps(row.id):
        return "it is a flow that had started, and a copy would repeat its steps"
    return _unless(row.state, State.CANCELLED) or _copy(doing, row, was)


def _again(doing: Doing, row: JobRow, was: Was) -> str:
    return _unless(row.state, *FINISHED) or _copy(doing, row, was)


def _copy(doing: Doing, row: JobRow, was: Was) -> str:
    if doing.store.insights.parents(row.id, 1):
        return "it depends on other jobs, which a copy would not wait for"
    if options_of(row.options).flow is not None:
        return "it is part of a flow, which would not wait for a copy"
    options = replace(options_of(row.options), batch=None, fire=None, admitted=(), lifted_us=None)
    needs = tuple(words_of(row.needs))
    job = NewJob(
        was.copy_id,
        row.task,
        row.queue,
        row.priority,
        readable(row.args, "The arguments"),
        options,
        needs,
        run_at=was.run_at,
    )
    ((made, _),) = doing.store.enqueue([job])
    return "" if made == job.id else f"job {id_text(made)} has its unique key"


def _cancel_copy(doing: Doing, _row: JobRow, was: Was) -> str:
    met = doing.store.cancel(was.copy_id, doing.reason, doing.by, doing.request.grace_us)
    return _unless(met, *WAITS, State.RUNNING, State.CANCELLED)


def _snooze(doing: Doing, row: JobRow, _was: Was) -> str:
    return _unless(doing.store.snooze(row.id, doing.request.run_at), *WAITS)


def _former_due(doing: Doing, row: JobRow, was: Was) -> str:
    """A flow is woken, and finds out itself how long to wait: what it waited for then may have come since."""
    run_at = None if doing.store.insights.steps(row.id) else was.run_at
    return _unless(doing.store.snooze(row.id, run_at), *WAITS)


def _prioritize(doing: Doing, row: JobRow, _was: Was) -> str:
    return _unless(doing.store.prioritize(row.id, doing.request.priority), *WAITS)


def _former_priority(doing: Doing, row: JobRow, was: Was) -> str:
    return _unless(doing.store.prioritize(row.id, was.priority), *WAITS)


def _retry(doing: Doing, jobs: Jobs) -> list[str]:
    together = frozenset(doing.store.retry_many_dead([row.id for row, was in jobs if row.epoch == was.epoch], doing.by))

    def alone(_doing: Doing, row: JobRow, was: Was) -> str:
        if row.epoch != was.epoch:
            return "it has run again meanwhile"
        return "" if row.id in together or doing.store.retry_dead(row.id, None, doing.by) else "it is not dead"

    return _each(alone)(doing, jobs)


def _resolve(doing: Doing, row: JobRow, was: Was) -> str:
    if row.epoch != was.epoch:
        return "it has run again meanwhile"
    letter = doing.store.insights.dead_letter(row.id)
    note = doing.request.note or (letter and letter.notes) or ""
    return "" if doing.store.resolve_dead(row.id, True, doing.by, note) else "it is not dead"


def _reopen(doing: Doing, row: JobRow, _was: Was) -> str:
    return "" if doing.store.resolve_dead(row.id, False, doing.by, "") else "it is not dead"


def _is_resolved(doing: Doing, row: JobRow) -> bool:
    letter = doing.store.insights.dead_letter(row.id)
    return letter is not None and letter.resolved


def _delete(doing: Doing, row: JobRow, was: Was) -> str:
    if row.epoch != was.epoch:
        return "it has run again meanwhile"
    if row.state is State.DEAD:
        return "" if doing.store.delete_dead(row.id) else "it is not dead"
    return _unless(doing.store.delete_job(row.id), *FINISHED)


def _hold(doing: Doing, jobs: Jobs) -> list[str]:
    hold = next((one for one in doing.store.insights.holds() if one.name == doing.request.hold), None)
    if hold is None:
        return ["the customer was resumed"] * len(jobs)
    parked = (hold.stops(row.args, row.options) and doing.store.park(row.id, hold.name) for row, _ in jobs)
    return ["" if done else "it was not about to start" for done in parked]


class Verb(NamedTuple):
    """One kind of bulk action."""

    past: str
    """As in "12 jobs cancelled"."""
    scope: str
    """The operation that one must be allowed to use."""
    states: Sequence[State]
    """The jobs that it can change, in the order in which jobs move, so that a selection misses none that moves on."""
    do: Change
    undo: Change | None = None
    resolved: bool | None = None
    """Of dead jobs, unless the query says: only those that are resolved, or are not."""


_DEAD = (State.DEAD,)
VERBS: Mapping[str, Verb] = {
    "cancel": Verb("cancelled", "jobs.cancel-matching", (*WAITS, State.RUNNING), _cancel, _each(_restore)),
    "snooze": Verb("rescheduled", "jobs.snooze-matching", WAITS, _each(_snooze), _each(_former_due)),
    "prioritize": Verb("reprioritized", "jobs.prioritize-matching", WAITS, _each(_prioritize), _each(_former_priority)),
    "retry": Verb("retried", "dead.retry-matching", _DEAD, _retry, resolved=False),
    "resolve": Verb("resolved", "dead.resolve-matching", _DEAD, _each(_resolve), _each(_reopen), resolved=False),
    "reopen": Verb("reopened", "dead.resolve-matching", _DEAD, _each(_reopen), _each(_resolve), resolved=True),
    "again": Verb("enqueued again", "jobs.run-again-matching", FINISHED, _each(_again), _each(_cancel_copy)),
    "delete": Verb("deleted", "jobs.delete-matching", FINISHED, _each(_delete)),
    "hold": Verb("put on hold", "customers.hold", (State.WAITING, State.READY), _hold),
}
WAS_DONE: Mapping[str, Callable[[Doing, JobRow, Was], bool]] = {
    "cancel": _was_cancelled,
    "snooze": lambda doing, row, was: row.run_at != was.run_at and row.run_at in (None, doing.request.run_at),
    "prioritize": lambda doing, row, _was: row.priority == doing.request.priority,
    "resolve": lambda doing, row, _was: _is_resolved(doing, row),
    "reopen": lambda doing, row, _was: not _is_resolved(doing, row),
    "again": lambda doing, _row, was: doing.store.insights.job(was.copy_id) is not None,
}
"""For each verb with an undo: whether a job shows its change. Asked only about the jobs of a step that was cut off."""
_DELETE_DEAD = VERBS["delete"]._replace(scope="dead.delete-matching", states=_DEAD)


def verb_of(request: Request) -> Verb:
    """Its kind. Dead letters are deleted only if the query asks for dead jobs."""
    query = request.query
    dead = query.state is State.DEAD or query.causes is not None or query.resolved is not None
    return _DELETE_DEAD if request.verb == "delete" and dead else VERBS[request.verb]
