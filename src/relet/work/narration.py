"""The events of runs: what became of one is said once it is true, and what is usual only to those who want to see each job."""

from __future__ import annotations

from collections.abc import Iterable
from uuid import UUID

from relet.job.duration import format_us
from relet.job.job import Claim, ClaimKey
from relet.job.outcome import Ended
from relet.job.settlement import Ran, Settle, SettleAnswer
from relet.job.state import State
from relet.runtime.events import Emitter
from relet.work.actions import Taken
from relet.work.figures import DONE, STARTED

_EVENTS = {State.DEAD: "job.dead", State.CANCELLED: "job.cancelled", State.READY: "job.released"}


def tell_unusual(taken: Taken, emit: Emitter) -> None:
    """Emit the events of a turn's settles that were refused, or are no success."""
    for settle, _ in taken.refused:
        job = str(UUID(bytes=settle.job_id))
        emit("job.fenced", job=job, task=settle.task, epoch=settle.epoch, ended=settle.ended.value)
    for settle in taken.others:
        tell_end(settle, emit)


def tell_end(settle: Settle, emit: Emitter) -> None:
    """Emit the event of an accepted settle that is no success."""
    emit(
        _EVENTS.get(settle.to, "job.snoozed" if settle.ended in (Ended.SNOOZE, Ended.WAIT) else "job.failed"),
        job=str(UUID(bytes=settle.job_id)),
        task=settle.task,
        attempt=settle.counters.attempt,
        epoch=settle.epoch,
        ended=settle.ended.value,
        error=settle.error,
        reason=settle.error if settle.to is State.CANCELLED else "",
    )


def tell_usual(claims: Iterable[Claim], settles: Iterable[tuple[Settle, SettleAnswer]], emit: Emitter) -> None:
    """Emit the events of claims, and of accepted successes."""
    for claim in claims:
        emit(STARTED, job=str(UUID(bytes=claim.job_id)), task=claim.task, queue=claim.queue, epoch=claim.epoch)
    for settle, answer in settles:
        if settle.to is State.SUCCEEDED and answer is SettleAnswer.ACCEPTED and settle.ran:
            tell_done((settle.job_id, settle.epoch), settle.ran, emit)


def tell_done(key: ClaimKey, ran: Ran, emit: Emitter) -> None:
    """Emit the event of an accepted success."""
    _, task, _, took_us = ran
    emit(DONE, job=str(UUID(bytes=key[0])), task=task, epoch=key[1], took=format_us(took_us) if took_us >= 0 else "")
