"""The store's types and keys for adapters, which run the tasks of another library. See `relet.app.adapter`."""

from __future__ import annotations

from typing import NamedTuple


class Relative(NamedTuple):
    """A job that another library has linked to others."""

    id: bytes
    options: str | None
    end_state: str | None
    """The job's state if it has ended, or else None."""


def related_key(external_id: str) -> str:
    """Return the key whose fields are the jobs that are related to this id."""
    return f"related-{external_id}"


def claims_ahead_key(session_id: bytes) -> str:
    """Return the key that a session stores before it claims more jobs than it has slots."""
    return f"claims-ahead-{session_id.hex()}"


def counter_key(key: str) -> str:
    """Return the key of the counter that `count_fields` keeps for a key. Delete the two together."""
    return f"count-of-{key}"


# The store erases the following values with their job, and the process that deletes a job need not have Celery.


def celery_run_key(job_id: bytes) -> str:
    """Return the key of the latest run that Celery has seen of this job. It holds the arguments of a retry."""
    return f"celery-run-{job_id.hex()}"


def celery_chord_key(group: str, part: str) -> str:
    """Return the key of one part of a chord's state, such as its size or its ended members."""
    return f"celery-chord-{part}-{group}"
