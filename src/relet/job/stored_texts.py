"""The English texts that Relet stores, and later recognizes to decide what to do.

They are a storage format: existing rows hold them, and workers of other releases read them. Never reword one. Do not
add one either, but store a new fact in a column or a field.
"""

from __future__ import annotations

import re

# ── who made a change ─────────────────────────────────────────────────────────────────────────────────────────────
AUTOMATIC = "relet"
"""The user name of the changes that Relet makes by itself. SQL statements use it too."""
DECLARED_BY_WEB = "relet web"
"""The user name of the limits and routines that a web server has declared for remote workers."""

# ── why a schedule created a job, skipped one, or was disabled ────────────────────────────────────────────────────
DUE = "due"
KEPT_UP = "kept up"
"""The job keeps an endless task (`continuous=True`) running. SQL statements use this text too."""
TRIAL = "trial after failures"
"""The job tests whether a schedule that was disabled after failures works again."""
BACKFILL_PREFIX = "made up for by "
"""A user, whose name follows, requested the job to make up for a missed run."""
QUEUE_CLOSED = "its queue was closed"
FAILED_RUNS_PREFIX = "its last "
"""The schedule was disabled after too many failures in a row. `store/sql/schedules.sql` writes this reason."""

# ── why a queue had an outage ─────────────────────────────────────────────────────────────────────────────────────
PAUSED = "it is paused by "
UNEXPLAINED = ", who did not say why, nor until when"
IDLE = "no worker is there, and no job waits"

# ── the errors and tracebacks of jobs and steps ───────────────────────────────────────────────────────────────────
NEWER_CODE_PREFIX = "it waits for a worker with newer code"
UNSERIALISABLE_PREFIX = "result not serialisable"
"""The function did its work, but its result could not be encoded. A flow must therefore undo such a step."""
RESULT_PREFIX = "It returned:\n"
"""The heading above such a result, which is stored in place of a traceback."""
SENTRY_NOTE = "Handed to Sentry"
"""Marks the traceback of an error that must not be reported again."""
PROVIDER_ERROR_NOTE = "Provider error: "
"""Precedes the details from which a model provider's error is rebuilt when an agent resumes."""

BREAKER_OPEN = "breaker {name} is open"
KEY_HELD = "unique key {key!r} is held by job {holder}"
"""Relet 0.9.0 reads the breaker's name and the holder's id from these two errors of a step."""
DEPENDENCY_SKIPPED = "skipped: its dependency {parent} {outcome}"
DEPENDENCY_IS_DEAD = "is dead"
DEAD_DEPENDENCY_PATTERN = re.compile(
    DEPENDENCY_SKIPPED.format(parent="(?P<id>[0-9a-f-]{36})", outcome=DEPENDENCY_IS_DEAD)
)
"""Matches the error of a job that was cancelled because its dependency failed. That may have been retried since."""

# ── the state of a store ──────────────────────────────────────────────────────────────────────────────────────────
STORE_MOVED_PREFIX = "This store was closed by relet move"
NODE_STARTING = "has not compared its clock with another node yet"
"""The status of a cluster node that is still starting. Writes wait for it, whereas any other obstacle fails them."""
