"""Specify how each of Relet's tables is copied to another database. A test fails if a table is not listed."""

from __future__ import annotations

UNFINISHED = ("waiting", "scheduled", "ready", "running", "dead")
"""The tables that list jobs which may still run, one table per job state. Dead jobs count, as they can be retried."""

WHOLE = (
    *UNFINISHED,
    *("unique_key", "control", "crowd", "order_line", "order_arrival", "inbox", "event"),
    *("end_notice", "adapter_value", "idempotency_key"),
    *("session", "task_fingerprint", "suspect", "seat", "schedule", "firing"),
    *("limit_rule", "tally", "gate", "slot", "breaker", "probe", "hold", "weight", "share", "queue"),
    *("spend", "budget", "budget_use"),
    *("figure", "event_count", "ran", "uncounted", "depth", "done_last"),
    *("health", "health_change", "watched", "outage", "muted", "cause", "saved_view", "deployment"),
    *("token", "visit", "once", "common_secret", "origin", "alert_channel", "silence", "outbox", "webhook"),
)
"""The tables that `relet move` copies completely, in this order, before the new database is put to use.

The table `queue` comes after the table `share`, because a trigger on `share` writes to `queue`. The table `webhook`
comes last, so that copying the other tables sends no webhooks.
"""

DETAILS = {
    "attempt": "job_id",
    "log_line": "job_id",
    "usage": "job_id",
    "edge": "child_id",
    "step": "job_id",
    "member": "batch_id",
    "batch": "id",
    "delivery_attempt": "delivery_id",
    "delivery": "id",
    "bulk_item": "action_id",
    "bulk_action": "id",
    "audit": "id",
}
"""The tables with the details of finished jobs, such as logs. `relet move` may copy them before the jobs themselves."""

JOBS = {"flow": "job_id", "finished": "job_id", "job": "id"}
"""The main tables that store a finished job, in the order in which one transaction copies the job's rows.

`job` comes last so that copying sends no webhooks. The database triggers that send webhooks do nothing while the job
has no row in `job`.
"""

OWNER_COLUMNS = DETAILS | JOBS
"""The tables of job history, each with the column that says which job, batch or other record a row belongs to.

That column is the first of the primary key. `relet move` copies these tables in two phases. The rows that unfinished
jobs need go first (see `needed.py`). The rest follow once the new database is in use.
"""

COPIED = (*OWNER_COLUMNS, *WHOLE)

NOT_COPIED = {
    "schema_version": "Each store records its own migrations.",
    "counter": "SQLite's counters are PostgreSQL's sequences. See `Transaction.counters`.",
    "retired": "It lists PostgreSQL's dropped partitions, and is emptied before a move.",
}

ROW_FILTERS = {"done_last": "what <> 'timeline' and substr(what, 1, 6) <> 'steady'"}
"""For each listed table, a SQL condition that selects the rows to copy when a store is moved.

The other rows describe the old database server or its clock, and do not apply to the new one.
"""

NOT_FENCED = frozenset({"done_last"})
"""The tables that stay writable while `relet move` blocks all other writes.

After a PostgreSQL failover, every new connection writes to `done_last`, the table that records when background work
last ran. If that write were blocked, `relet move` itself could not reconnect.
"""

COUNTERS = ("ready", "event")
"""The counters that number ready jobs and events. They exist in both SQLite and PostgreSQL, so their values are copied.

PostgreSQL keeps each in a sequence with the suffix `_seq`.
"""
