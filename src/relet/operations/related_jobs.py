"""Find the jobs that another task library has linked by its own ids, such as the members of a Celery chord."""

from __future__ import annotations

from relet.job.job import options_of
from relet.store.port.page import next_id
from relet.store.port.rows import DeadFilter, JobRow
from relet.store.port.store import Insights

MAX_MEMBERS = 10_000
MAX_DEAD_LETTERS = 100


def members_of(insights: Insights, external_id: str, limit: int) -> list[bytes]:
    """Return up to `limit` jobs that belong to a group with this id, or that precede a task with it.

    If there are more, the dead letters come first, because they are what holds the rest up.
    """
    members = insights.jobs_related_to(external_id, MAX_MEMBERS)
    if len(members) > limit:
        letters = insights.dead(DeadFilter(resolved=None, before=next_id(members[-1]), limit=MAX_DEAD_LETTERS))
        dead = {letter.job_id for letter in letters}
        members.sort(key=lambda member: member not in dead)
    return members[:limit]


def external_ids_of(job: JobRow) -> list[str]:
    """Return the ids by which a job is linked to others."""
    options = options_of(job.options)
    return [*options.related_ids, options.external_id] if options.external_id else []
