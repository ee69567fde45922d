"""Build the sentences in which `relet why` says what a flow is waiting for, and whether its steps have been undone."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from shlex import quote
from uuid import UUID

from relet.errors import NotFound
from relet.formats.ids import id_text
from relet.job.state import State
from relet.job.steps import EarlyEvent, StepKind, StepRow, StepState
from relet.rules.why.words import MAX_LISTED, format_time, in_parentheses, listed


def waiting_for(row: StepRow) -> str:
    """Return a short phrase that describes what an unfinished step of a flow is waiting for."""
    due = "" if row.due_at is None else format_time(row.due_at)
    match row.kind:
        case StepKind.SLEEP:
            return f"sleeps until {due}"
        case StepKind.WAIT if row.early_event == EarlyEvent.HOLDING:
            return "is kept waiting, because the event came before the enqueue"
        case StepKind.WAIT if row.early_event == EarlyEvent.MAYBE_LOST:
            return "is kept waiting, because a restore may have lost the event"
        case StepKind.WAIT:
            return f"waits for the event{f' until {due}' if due else ', without a timeout'}"
        case StepKind.RUN:
            return "waits for its job" if row.child_id else "waits until its job can be enqueued"
        case _:
            return f"runs again at {due}" if due else "was interrupted, and runs again"


def explain_waits(job_id: UUID, rows: Sequence[StepRow]) -> Iterator[str]:
    """Yield sentences that describe what a flow is waiting for.

    The first few unfinished steps get one sentence each. One further sentence lists the unfinished child jobs.
    """
    others = [row for row in rows if row.child_id is None]
    for row in others[:MAX_LISTED]:
        yield _explain_wait(job_id, row)
    if len(others) > MAX_LISTED:
        yield (
            f"Also unfinished: {listed([row.label for row in others[MAX_LISTED:]])}. See them: "
            f"relet flows watch {job_id}"
        )
    if children := {row.label: row.child_id for row in rows if row.child_id}:
        first = id_text(next(iter(children.values())))
        yield f"It waits for its jobs: {listed([*children])}. See why the first has not finished: relet why {first}"


def _explain_wait(job_id: UUID, row: StepRow) -> str:
    if row.kind is not StepKind.WAIT:
        subject = "It" if row.kind is StepKind.SLEEP else f"Its step {row.label}"
        return f"{subject} {waiting_for(row)}{in_parentheses(row.error)}. See its steps: relet flows watch {job_id}"
    if row.early_event == EarlyEvent.HOLDING:
        return explain_early_event(row)
    if row.early_event == EarlyEvent.MAYBE_LOST:
        return explain_lost_event(row)
    until = "without a timeout" if row.due_at is None else f"until {format_time(row.due_at)}"
    refused = f" It rejected a value{in_parentheses(row.error)}." if row.error else ""
    return f"It waits for the event {row.event!r} {until}.{refused} Emit it: {_emit_command(row)}"


def explain_early_event(row: StepRow) -> str:
    """Say why a wait stays open after its timeout, and how to end it."""
    return (
        f"The wait for the event {row.event!r} has run out, but stays open, because such an event came before the flow "
        f"was enqueued. Was it meant for this flow? Emit it again: {_emit_command(row)}. If the flow wants only later "
        f"events, let the wait time out: relet flows skip {id_text(row.job_id)} {quote(row.label)}"
    )


def explain_lost_event(row: StepRow) -> str:
    """Say why a wait stays open after a restore, and how to end it."""
    return (
        f"The wait for the event {row.event!r} has run out, but stays open, because the store was restored and the "
        f"flow has steps to undo. If the event came after the backup, emit it again: {_emit_command(row)}. Otherwise, "
        f"let the wait time out: relet flows skip {id_text(row.job_id)} {quote(row.label)}"
    )


def _emit_command(row: StepRow) -> str:
    return f"relet flows emit {quote(row.event)}{' VALUE' if row.args else ''}"


def find_step(rows: Sequence[StepRow], step: str, noun: str) -> StepRow:
    """Return the flow step with the label `step`, such as `mail[ann]`, or just `mail` if that is unambiguous.

    Raises NotFound with a list of the labels to choose from. `noun` is the word for the steps in that message.
    """
    if row := next((row for row in rows if row.label == step), None):
        return row
    named = [row for row in rows if row.event == step]
    if len(named) == 1:
        return named[0]
    no_step_or_several = f"more than one {noun}" if named else f"no {noun}"
    valid_choices = f" Choose one of: {listed([row.label for row in named or rows])}." if rows else ""
    raise NotFound(f"The flow has {no_step_or_several} named {step!r}. Nothing was changed.{valid_choices}")


def steps_to_undo(rows: Sequence[StepRow]) -> list[StepRow]:
    """Return the steps with an `undo` task that have succeeded, or may have taken effect before an interruption."""
    return [
        row
        for row in rows
        if row.undo and (row.has_succeeded or row.doubt or (row.state is StepState.OPEN and not row.due_at))
    ]


def explain_children(job_id: UUID, rows: Sequence[StepRow]) -> Iterator[str]:
    """Yield a sentence on the unfinished child jobs of a dead flow that can still be retried."""
    if children := [row.label for row in rows if row.child_id and row.state is StepState.OPEN]:
        yield (
            f"These child jobs were not cancelled, and go on: {listed(children)}. To cancel them and undo the flow: "
            f"relet dead undo {job_id}"
        )


def explain_undo(job_id: UUID, undo_id: bytes, state: State, rows: Sequence[StepRow]) -> Iterator[str]:
    """Yield a sentence on whether a failed or cancelled flow has been undone. `state` is the state of its undo job."""
    steps = listed([row.label for row in steps_to_undo(rows)])
    if not steps:
        return
    match state:
        case State.WAITING:
            yield f"Not undone: {steps}. To give the flow up and undo it instead: relet dead undo {job_id}"
        case State.SUCCEEDED:
            yield f"It was undone: {steps}. See the steps: relet flows watch {job_id}"
        case State.DEAD | State.CANCELLED:
            yield f"Its undo job is {state}, so some steps were not undone. See why: relet why {id_text(undo_id)}"
        case State.SCHEDULED:
            yield f"It is being undone, but its undo job is paused or waits. See until when: relet why {id_text(undo_id)}"
        case _:
            yield f"It is being undone. Follow it: relet flows watch {job_id}"
