"""Name what this release treats differently than the previous one, although the code may be right as it is.

So that a correct program does not get these notes for ever, they appear only around the upgrade.
"""

from __future__ import annotations

import stat
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any

from relet.job.error_matching import OUTAGE_ATTEMPTS
from relet.operations.doctor.findings import Findings, note
from relet.operations.doctor.tasks import takes_customer_id
from relet.rules.limits.customer import CUSTOMER
from relet.rules.why.words import listed
from relet.runtime.clock import DAY
from relet.runtime.platform.processes import HAS_POSIX_PROCESSES
from relet.store.db.floor import major_and_minor
from relet.store.open import sqlite_file
from relet.store.port.store import Insights

RELEASE = (0, 10)
"""The release whose changes are listed here."""
MAX_LISTED = 20


def has_recent_older_worker(insights: Insights) -> bool:
    """Return whether a worker of an earlier release has run in the last day."""
    return any(row.version and major_and_minor(row.version) < RELEASE for row in insights.sessions(DAY))


def check_upgrade(tasks: Mapping[str, Any], url: str) -> Findings:
    """Name the tasks that each change concerns, and a SQLite file that is more open than a new one."""
    names_by_change = defaultdict[tuple[str, str], list[str]](list)
    for name, task in tasks.items():
        if not task._spec.is_adapted and task._spec.flow != "undo":
            for change in _changes_for(task):
                names_by_change[change].append(name)
    for (effect, advice), names in names_by_change.items():
        yield note("upgrade", f"{effect}: {listed(sorted(names), MAX_LISTED)}", advice)
    file = sqlite_file(url)
    if HAS_POSIX_PROCESSES and file is not None and file.stat().st_mode & stat.S_IROTH:
        yield note("upgrade", "the mode of the store's file lets all users read it", f"chmod o-rwx {file}*")


def _changes_for(task: Any) -> Iterator[tuple[str, str]]:
    """Yield each change that concerns the task, with advice."""
    spec = task._spec
    if spec.has_one_attempt() and not spec.at_most_once:
        yield (
            "a deploy or a crash now makes a running job with one attempt a dead letter",
            "raise grace above the longest run. To rerun such a job but retry no exception, write retry=Retry(on=())",
        )
    if spec.retry._has_attempts_from_list:
        yield (
            "Retry(backoff=[…]) without a number of attempts now uses all its waits",
            "to keep three attempts, write Retry(3, …)",
        )
    if spec.retry._stated_outage == OUTAGE_ATTEMPTS:
        yield (
            "outage=10 is no longer needed, and sends a request that times out ten times",
            "remove it, unless such a request is safe to repeat",
        )
    if spec.on_conflict == "replace" and spec.rerun is None:
        yield (
            'with on_conflict="replace", a call during a run now runs after it',
            "to drop such a call as before, add rerun=False",
        )
    if any(each.limit.per == CUSTOMER for each in spec.limits):
        yield (
            'Limit(per="customer") now counts each customer, and refuses a job without one',
            "to keep one quota for all, remove per",
        )
    if spec.fair_by is None and takes_customer_id(task):
        yield (
            "a job's customer is no longer taken from an argument's name",
            'unless the jobs inherit their customer, add customer="{customer_id}" with the name of the parameter',
        )
