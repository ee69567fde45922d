"""Work out which of a dead worker's jobs killed it (the poison job).

A worker runs several jobs at once, so one death does not identify the job. Each job therefore counts the workers that
died while they had it (its `suspicions`). A job whose count gets too high is considered poison.

However, an innocent job that always ran beside the poison job has the same count. So from the fifth death on, the
suspected jobs are restarted at different times: one immediately and the others later, one by one. A job is blamed only
if its count is higher than that of every job that ran beside it. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from relet.job.job import SOLO_SUSPICIONS
from relet.runtime.clock import Rng

TOO_MANY_SUSPICIONS = SOLO_SUSPICIONS + 6
"""A job fails permanently once this many workers have crashed after claiming it.

After the first few crashes, Relet already runs the job in a separate child process, to protect the worker. If workers
keep crashing despite that, an operator should investigate: either the job kills them from its child process, or the
host has a problem.
"""

STAGGER_SUSPICIONS = TOO_MANY_SUSPICIONS - 3
"""The number of worker crashes after which the suspects are restarted at different times."""

MIN_GAP_US = 10_000_000
MAX_GAP_US = 3_600_000_000
FIRST_HOLD_BACK_US = 30_000_000


class HeldJob(msgspec.Struct, frozen=True):
    """A job that a worker had taken, and had not finished, when the worker died."""

    job_id: bytes
    flags: int
    suspicions: int
    """The number of workers that died earlier while they had this job. The current death is not included."""
    claimed_at: int


class Judgement(NamedTuple):
    """Relet's decision about the jobs of a crashed worker: which are not to blame, and which restart after a delay.

    A job that is not listed here is requeued immediately, and the crash counts against it.
    """

    spared: list[bytes]
    """The ids of the dead worker's jobs that are not blamed for its death."""
    later: dict[bytes, int]
    """The jobs that are suspected of killing a worker and will restart later, each with its delay in microseconds."""


def assign_blame(held: Iterable[HeldJob], now: int) -> Judgement:
    """Narrow down which of a dead worker's jobs crashed it.

    The most recently claimed suspect restarts first, because a bad job usually crashes its worker soon after starting.
    """
    suspects = [job for job in held if job.suspicions + 1 >= STAGGER_SUSPICIONS]
    if len(suspects) < 2:
        return Judgement([], {})
    first, second, *_ = sorted((job.suspicions + 1 for job in suspects), reverse=True)
    if first >= TOO_MANY_SUSPICIONS and first > second:
        return Judgement([job.job_id for job in suspects if job.suspicions + 1 < first], {})
    suspects.sort(key=lambda job: (job.claimed_at, job.job_id), reverse=True)
    gap = min(max(MIN_GAP_US, 2 * (now - suspects[0].claimed_at)), MAX_GAP_US) << (first - STAGGER_SUSPICIONS)
    spared = [job.job_id for job in suspects if job.suspicions + 1 >= TOO_MANY_SUSPICIONS]
    return Judgement(spared, {job.job_id: position * gap for position, job in enumerate(suspects) if position})


def hold_back_us(suspicions: int, rng: Rng) -> int:
    """Return how long a suspect waits before it runs again in a worker that cannot isolate it, such as Celery's own.

    That is 30 to 60 seconds after the second death, four times as long after each further one, and at most an hour. The
    suspects of one death wait for different times, so that a harmless one can finish before the next death.
    """
    if suspicions < SOLO_SUSPICIONS:
        return 0
    shortest_us = min(FIRST_HOLD_BACK_US * 4 ** (suspicions - SOLO_SUSPICIONS), MAX_GAP_US // 2)
    return round(shortest_us * (1 + rng.random()))
