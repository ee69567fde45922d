"""Operations on groups of dead letters that have the same task and a similar error. Such a group is called a cause.

A cause can be muted, so that its dead letters are marked as resolved automatically.
"""

from __future__ import annotations

from collections import Counter
from typing import Annotated

import msgspec

from relet.errors import NotFound
from relet.operations.matching import error_contains
from relet.operations.operation import Input, Invocation, Name, Note, TaskFilter, act, query
from relet.records.dead import CauseInfo, MutedCause
from relet.records.formatting import parse_past_time
from relet.records.record import Record, RedactedText
from relet.rules.monitoring.cause import Cause, group_by_cause, update_history
from relet.runtime.clock import HOUR

MOST_FAILURES = 10_000

Keys = Annotated[list[Name], msgspec.Meta(min_length=1, max_length=100)]


class ListCauses(TaskFilter):
    """Filters that select the dead letters to group by task and error."""

    task: Name | None = None
    queue: Name | None = None
    error: Name | None = None
    """Match dead letters with this text near the beginning of their error, ignoring case."""
    since: str | float | None = None
    """Match jobs that died at or after this time: an ISO 8601 time, or a duration before now."""
    limit: Annotated[int, msgspec.Meta(ge=1, le=MOST_FAILURES)] = 200
    """The maximum number of groups of similar failures to list."""


class CauseList(Record, frozen=True):
    """Groups of dead letters with the same task and error, the largest group first."""

    causes: list[CauseInfo]
    total: int
    """The total number of groups of similar failures, including any beyond `limit`."""
    looked_at: int
    """The number of dead letters that were grouped."""
    all: bool
    """Whether all unresolved dead letters were grouped. If false, only the newest were, and there may be older ones."""


class MutedList(Record, frozen=True):
    """The known errors that operators have muted, most recent first.

    A new dead letter with the same task and error as one of these is marked as resolved automatically.
    """

    muted: list[MutedCause]


class MuteCauses(Input):
    """The errors to mute. The dead letters of a muted error are marked as resolved automatically.

    Each error is identified by its key from `GET /dead/causes`, which groups similar failures.
    """

    causes: Keys
    note: Note = ""


class SomeCauses(Input):
    """The errors to unmute. While an error is muted, its dead letters are marked as resolved automatically."""

    causes: Keys
    reopen: bool = False
    """Also reopen the dead letters that were marked as resolved automatically while their error was muted."""


class MuteOut(Record, frozen=True):
    """The result of silencing (muting) known errors, or of reversing that. `causes` counts the errors affected."""

    causes: int
    jobs: int
    """The number of dead letters that changed. Muting an error resolves its dead letters, and unmuting reopens them."""


@query("dead.causes", "/dead/causes")
def ls(call: Invocation, params: ListCauses) -> CauseList:
    """List the causes of dead letters.

    The newest 10,000 unresolved dead letters are grouped by task and by the first line of the error.
    """
    failures = call.store.insights.failures(params.task or "", params.queue or "", MOST_FAILURES)
    now = call.store.now()
    scanned_all = len(failures) < MOST_FAILURES
    since = parse_past_time(params.since, now, name="since") or 0
    matching = [
        failure
        for failure in failures
        if failure[3] >= since and (params.error is None or error_contains(failure[2], params.error))
    ]
    causes = group_by_cause(matching)
    histories = call.store.insights.cause_histories([cause.key for cause in causes[: params.limit]])
    complete = scanned_all and not params.queue and len(matching) == len(failures)

    def record(cause: Cause) -> CauseInfo:
        counts = Counter([(now - at) // HOUR if at < now else 0 for at in cause.times])
        info = CauseInfo.of(cause, update_history(histories.get(cause.key), cause, complete=complete))
        return msgspec.structs.replace(info, trend=tuple(counts[hour] for hour in reversed(range(24))))

    return CauseList(list(map(record, causes[: params.limit])), len(causes), len(matching), scanned_all)


class NoteCause(Input):
    """A note to attach to a group of dead letters with the same task and error."""

    cause: Name
    note: Annotated[str, msgspec.Meta(max_length=2_000)] = ""
    """The text of the note. An empty text removes the note."""


class CauseNote(Record, frozen=True):
    """The current note on a group of dead letters with the same task and error."""

    cause: str
    note: RedactedText


@act("dead.note", "/dead/causes/{cause}/note")
def note(call: Invocation, params: NoteCause) -> CauseNote:
    """Attach a note to a group of dead letters with the same task and error.

    The note is kept after the dead letters are gone, so it is still there if the error recurs.
    """
    call.store.track_causes()
    if not call.store.note_cause(params.cause, params.note, call.by):
        raise NotFound(
            f"There is no cause {params.cause!r} (a group of dead letters with the same error). Nothing was changed."
        )
    call.audit.done = 1
    return CauseNote(params.cause, params.note)


@query("dead.muted", "/dead/muted")
def muted(call: Invocation, _params: Input) -> MutedList:
    """List the known errors that were silenced (muted), so that their dead letters are resolved automatically."""
    return MutedList([MutedCause.of(row) for row in call.store.insights.muted()])


@act("dead.mute", "/dead/mute")
def mute(call: Invocation, params: MuteCauses) -> MuteOut:
    """Silence known errors: resolve all existing and future dead letters with the same task and error."""
    done = jobs = 0
    for cause in dict.fromkeys(params.causes):
        resolved = call.store.mute(cause, call.by, params.note)
        if resolved is None:
            raise NotFound(
                f"The cause {cause!r} (a group of similar failures) cannot be muted, because no unresolved dead letter "
                f"belongs to it. The request stopped there. It had already muted {done} of the other causes, and those "
                "stay muted."
            )
        call.audit.done = done = done + 1
        jobs += resolved
        call.yield_connection()
    return MuteOut(done, jobs)


@act("dead.unmute", "/dead/unmute")
def unmute(call: Invocation, params: SomeCauses) -> MuteOut:
    """Stop automatically resolving new dead letters of errors that were silenced (muted).

    With `reopen`, the dead letters that were resolved automatically become unresolved again.
    """
    reopened = [call.store.unmute(cause, reopen=params.reopen) for cause in dict.fromkeys(params.causes)]
    call.audit.done = len(reopened) - reopened.count(None)
    return MuteOut(call.audit.done, sum(filter(None, reopened)))
