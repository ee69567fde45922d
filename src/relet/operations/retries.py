"""The results of retries, which tell how many of the jobs that depend on the retried ones stay cancelled."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import asdict

from relet.formats.ids import as_uuid
from relet.logs import get_logger
from relet.operations.bulk import BATCH_SIZE
from relet.operations.operation import Invocation
from relet.operations.repeats import Repeats
from relet.records.jobs import Change
from relet.store.port.store import Store


class Retried(Change, frozen=True):
    """The result of retrying one dead job."""

    still_cancelled: int
    """The number of jobs that depend on the retried job, and stay cancelled."""


class Retries(Repeats, frozen=True):
    """The result of retrying many dead jobs."""

    still_cancelled: int = 0
    """The number of jobs that depend on the selected jobs, and stay cancelled. A dry run does not count them."""


def count_cancelled(store: Store, job_ids: Sequence[bytes]) -> int:
    """Count the jobs that depend on these jobs, and are cancelled because a dependency failed."""
    cancelled: set[bytes] = set()
    for start in range(0, len(job_ids), BATCH_SIZE):
        cancelled |= store.insights.skipped_dependents(job_ids[start : start + BATCH_SIZE])
    return len(cancelled)


def report_cancelled(call: Invocation, job_ids: Sequence[bytes]) -> int:
    """Count the dependents that a retry has left cancelled. In Python, also warn, because a result is easy to miss."""
    count = count_cancelled(call.store, job_ids)
    if count and call.visitor.via == "python":
        get_logger("relet").warning(
            "After this retry, %s. To restore those that can run, call job.retry(dependents=True).",
            still_cancelled_text(count),
        )
    return count


def report_retry(call: Invocation, change: Change) -> Retried:
    """Add the number of dependents that stay cancelled to the result of a retry."""
    return Retried(**asdict(change), still_cancelled=report_cancelled(call, [as_uuid(change.id).bytes]))


def report_retries(call: Invocation, changes: Repeats, job_ids: Sequence[bytes]) -> Retries:
    """Add the number of dependents that stay cancelled to the result of retrying these jobs."""
    return Retries(**asdict(changes), still_cancelled=report_cancelled(call, job_ids))


def still_cancelled_text(count: int) -> str:
    """Return a clause such as "2 dependent jobs stay cancelled"."""
    return "1 dependent job stays cancelled" if count == 1 else f"{count:,} dependent jobs stay cancelled"
