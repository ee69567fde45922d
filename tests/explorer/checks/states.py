"""Check what must hold between any two transactions."""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from tests.explorer.history import PENDING, History, Job
from tests.store.invariants import check_invariants


class _Capacity(NamedTuple):
    kind: str
    key: object = None
    size: int = 1


def check_admission(history: History) -> None:
    """Check that no key, schedule or limit has let more jobs through than it may."""
    users: dict[_Capacity, list[str]] = defaultdict(list)
    for job in history.jobs_in("scheduled", "ready", "running"):
        for capacity in _capacities_used(history, job):
            users[capacity].append(job.label)
    for capacity, labels in users.items():
        if len(labels) > capacity.size:
            history.report.add_finding(f"safety: too many jobs were admitted under one {capacity.kind}", labels)


def _capacities_used(history: History, job: Job) -> Iterator[_Capacity]:
    if key := job.options.get("unique"):
        yield _Capacity("unique key", (job.task, key))
    if (key := job.options.get("order")) and not history.has_attempted("release line"):
        yield _Capacity("order key", key)
    if job.options.get("fire"):
        yield _Capacity("schedule")
    sizes = {"overall": 2, "customer": 2 if history.has_attempted("raise limit") else 1}
    for limit, key, _units in job.options.get("gates", ()):
        if limit in sizes and job.state != "scheduled":
            yield _Capacity("limit", (limit, key), sizes[limit])
    if job.state == "running" and history.began_with("limit queue"):
        yield _Capacity("queue limit", size=2)


def check_purge(history: History, began: int, skipped: int) -> None:
    """Check that a purge has counted the jobs that it has left where they were. It spares undo jobs and handlers."""
    history.refresh()
    left = [
        job.label for job in history.jobs_in(*PENDING) if job.last_moved < began and not (job.is_undo or job.handles)
    ]
    if len(left) > skipped:
        history.report.add_finding("safety: a purge skipped a job without saying so", left)


def check_rows(history: History) -> None:
    """Check the invariants that all tests of the store share."""
    try:
        check_invariants(history.server)
    except AssertionError as error:
        message = str(error).partition("\n")[0]
        if not _has_explanation(history, message):
            without_values = re.sub(r"[0-9a-f]{32}|\d+|[\[{(].*", "", message)
            history.report.add_finding(f"rows: {' '.join(without_values.split())}", message)


def _has_explanation(history: History, message: str) -> bool:
    """Return whether an invariant fails for a valid reason that the store's other tests never meet."""
    if "ended claims" in message:  # `flow.again` erases the attempts of earlier rounds.
        return any(each.then == "again" for each in history.messages.values())
    if "finished parent" in message:  # The fan-out has yet to reach the child.
        return bool(history.server.rows("select from relet.crowd"))
    if "counts wrong" in message:  # A caller's transaction has replaced a member, and left a note for its batch.
        return bool(history.server.rows("select from relet.adapter_value where starts_with(key, 'deferred-end:')"))
    if "free capacity" in message:  # A caller's transaction has given up a slot, which maintenance has yet to free.
        return bool(history.server.rows("select from relet.slot where epoch < 0"))
    return False
