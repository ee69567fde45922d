"""Give a job back to its queue if it has an argument or field that this worker's code does not know.

During a rolling deploy, old workers take jobs that new code has enqueued. Running such a job would drop a value, and
failing it would lose the work. The old worker therefore requeues the job for a worker with newer code.

This uses no attempt, but increases the job's count of requeues (`Counters.releases`). That count limits the wait,
because the newer worker may never come.
"""

from __future__ import annotations

from relet.job.job import Counters
from relet.job.outcome import Ended, Outcome
from relet.job.textsafe import clip, storable
from relet.runtime.clock import SECOND

WAITS_FOR_NEWER_CODE = "it waits for a worker with newer code"
"""The start of the reason that is stored with a job which was requeued to wait for a worker with newer code.

Do not reword it, because `relet why` recognizes such jobs by this text.
"""

_MAX_DELAY_US = 30 * SECOND
_MAX_RELEASES = 124
"""How often a job may be requeued to wait for a worker with newer code.

The delays double from one second to `_MAX_DELAY_US`, and add up to an hour.
"""
_PATH_CHARS = 200


def leave_to_newer_code(counters: Counters, unknown: str, *, started: bool) -> Outcome | None:
    """Return the outcome that requeues a job for a worker with newer code, or None if it has waited long enough.

    `unknown` names what this worker's code lacks, such as "the argument mail.dry_run".
    """
    if counters.releases >= _MAX_RELEASES:
        return None
    reason = (
        f"{WAITS_FOR_NEWER_CODE} for up to an hour, because the last worker did not know {clip(unknown, _PATH_CHARS)}"
    )
    delay_us = min(SECOND << counters.releases, _MAX_DELAY_US)
    return Outcome(Ended.SNOOZE, error=storable(reason), delay_us=delay_us, started=started, is_release=True)
