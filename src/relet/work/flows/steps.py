"""`flow.step`: tries, and the waits between them, until the row is done or failed."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from relet.clock import Rng
from relet.job.outcome import Ended, Outcome
from relet.job.state import State
from relet.job.steps import StepKind, StepRow, StepState
from relet.store.port.step_records import Writing
from relet.work.flows.recorder import Recorder
from relet.work.flows.tries import StepTry
from relet.work.flows.work import StepWork

_KINDS = {
    Ended.TIMEOUT: "TimeoutError",
    Ended.REJECT: "Reject",
    Ended.CANCEL: "Cancel",
    Ended.RETRY_LATER: "RetryLater",
}


async def perform(flow: Recorder, row: StepRow, work: StepWork, rng: Rng) -> StepRow:
    """Bring an open row to its end."""
    while row.state is StepState.OPEN:
        if row.due_at is not None:
            await flow.wait([row])
        await flow.before([row])
        attempt = partial(_try, flow, replace(row, kind=StepKind.STEP, due_at=None), work, rng)
        if work.known.is_async:
            row = await (flow.waiter.to_its_end(attempt(), spared=True) if row.undo else attempt())
        else:  # no cancel stops its thread: without a record, it would be done again at each wake-up
            async with flow.waiter.threads:
                row = await flow.waiter.to_its_end(attempt(), spared=row.undo is not None)
        await flow.go_on()
    return row


async def _try(flow: Recorder, row: StepRow, work: StepWork, rng: Rng) -> StepRow:
    if not flow.may_begin():
        return row
    if row.undo is None:
        flow.journal.tell(row, Writing.SHOW)
    else:  # whoever undoes the flow must know that this may have happened
        await flow.save(row)
        if not flow.may_begin():
            return await flow.save(row, 0)
    step = StepTry(flow.run, flow.journal, work, row, rng)
    flow.journal.trying += 1
    try:
        outcome = await flow.waiter.call(step)
    finally:
        flow.journal.trying -= 1
        step.let_go()
    if step.recorded is not None:
        record, answer = step.recorded
        flow.written(record, [answer])
        return answer.row or row
    if outcome.ended is Ended.SUCCESS:
        return await flow.save(step.done(outcome.result))
    if outcome.ended is Ended.RELEASE or (step.stop is None and step.asked() is not None):
        flow.halt(outcome)  # not the step's own end: it stays under way
        return row
    return await flow.save(*_after(step, outcome, rng))


def _after(step: StepTry, outcome: Outcome, rng: Rng) -> tuple[StepRow, int | None]:
    """The row after a try that did not succeed, and how long it waits for the next."""
    settle = step.settle(outcome, rng)
    again = settle.to is State.SCHEDULED
    # It has not said that it failed: it was cut short, or it returned and its result or its commit was refused.
    doubt = outcome.ended is Ended.TIMEOUT or step.has_returned
    row = replace(
        step.row,
        state=StepState.OPEN if again else StepState.FAILED,
        tries=settle.counters.attempt,
        doubt=int(doubt or step.row.doubt),
        error_kind=_KINDS.get(outcome.ended) or step.error_kind,
        error=settle.error,
        stack=settle.stack,
    )
    return row, settle.delay_us if again else None
