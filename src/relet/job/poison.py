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

TOO_MANY_SUSPICIONS = SOLO_SUSPICIONS + 6
"""A job fails permanently after this many workers have died while they had the job.

During most of these deaths, the job was already isolated in a child process of its own. So either the job can kill the
worker even from a child process, or the host has a problem that an operator should investigate.
"""

STAGGER_SUSPICIONS = TOO_MANY_SUSPICIONS - 3
"""After this many worker deaths, the suspected jobs are restarted at different times to find the one at fault."""

MIN_GAP_US = 10_000_000
MAX_GAP_US = 3_600_000_000


class HeldJob(msgspec.Struct, frozen=True):
    """A job that a worker had taken, and had not finished, when the worker died."""

    job_id: bytes
    flags: int
    suspicions: int
    """The number of workers that died earlier while they had this job. The current death is not included."""
    claimed_at: int


class Judgement(NamedTuple):
    """Lists the jobs of a dead worker that get special treatment.

    Normally, the worker's death is counted against each of its jobs, and each job is requeued immediately. Jobs in
    `spared` are not blamed for the death, and jobs in `later` are restarted after a delay.
    """

    spared: list[bytes]
    """The ids of the jobs against which this worker death is not counted."""
    later: dict[bytes, int]
    """The jobs whose next run is delayed, each with its delay in microseconds."""


def assign_blame(held: Iterable[HeldJob], now: int) -> Judgement:
    """Decide how to treat the jobs that a worker had when it died, in order to find the job that kills workers.

    The result lists the jobs that are not blamed for this death, and the jobs whose restart is delayed. The job that
    the worker took last restarts first, because a job that kills its worker usually does so soon after starting.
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
