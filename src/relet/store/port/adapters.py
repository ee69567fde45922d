"""The store's protocol for adapters, which run the tasks of another library. See `relet.app.adapter`."""

from __future__ import annotations

from collections.abc import Callable, Container, Generator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from relet.job.job import ClaimKey

T = TypeVar("T")


class Relative(NamedTuple):
    """A job that another library has linked to others."""

    id: bytes
    options: str | None
    end_state: str | None
    """The job's state if it has ended, or else None."""


class AdapterPort(Protocol):
    """The store methods for an adapter's values, and for the jobs whose end it must report to its library."""

    def write_values(self, script: Callable[[], Generator[Any, Any, T]]) -> T:
        """Run a script of `relet.store.jobs.adapters` in a transaction, and return its result."""
        ...

    def put_value(self, key: str, field: str, value: str, keep_us: int) -> None:
        """Set one field of a key, in one round trip. It expires after `keep_us`."""
        ...

    def add_value(self, key: str, value: str, keep_us: int) -> bool:
        """Store a value in one round trip, unless its key has one, even an expired one. Return whether it was stored."""
        ...

    def mark_claims(self, claims: Mapping[str, ClaimKey], keep_us: int) -> set[str]:
        """Give an empty value to each key whose claim still holds its job, in one round trip. Return those keys."""
        ...

    def read_values(self, keys: Sequence[str]) -> list[tuple[str, str]]:
        """Return the key and the value of each unexpired field of these keys."""
        ...

    def take_end_notice(self, tasks: Container[str], hold_us: int) -> bytes | None:
        """Return a cancelled or dead job of these tasks whose end has not been reported, or None.

        The job is returned again after `hold_us`, unless `delete_end_notice` is called.
        """
        ...

    def delete_end_notice(self, job_id: bytes) -> None:
        """Record that the end of this job has been reported."""
        ...

    def cancel_unless_running(self, job_id: bytes, reason: str, by: str) -> bool:
        """Cancel a job that waits for its next run, and return whether it did."""
        ...

    def prune_adapter_rows(self, limit: int) -> bool:
        """Delete a batch of expired values, and of notices about deleted jobs. Return whether more may remain."""
        ...


def related_key(external_id: str) -> str:
    """Return the key whose fields are the jobs that are related to this id."""
    return f"related-{external_id}"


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
