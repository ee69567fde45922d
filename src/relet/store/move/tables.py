"""Specify how each of Relet's tables is copied to another database. A test fails if a table is not listed."""

from __future__ import annotations

UNFINISHED = ("waiting", "scheduled", "ready", "running", "dead")
"""The tables with the state rows of jobs that may still run. A dead job counts, because it can be retried."""

WHOLE = (
    *UNFINISHED,
    *("unique_key", "control", "crowd", "order_line", "order_arrival", "inbox", "event"),
    *("session", "suspect", "seat", "schedule", "firing"),
    *("limit_rule", "tally", "gate", "slot", "breaker", "probe", "hold", "weight", "share", "queue"),
    *("spend", "budget", "budget_use"),
    *("figure", "event_count", "ran", "uncounted", "depth", "done_last"),
    *("health", "health_change", "watched", "outage", "muted", "cause", "saved_view", "deployment"),
    *("token", "visit", "once", "common_secret", "origin", "alert_channel", "outbox", "webhook"),
)
"""The tables that are copied completely, in this order, before the new store takes over.

`queue` comes after `share`, because a trigger on `share` writes to it. `webhook` comes last, so that copying the other
tables sends no webhooks.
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
"""The tables with the details of finished jobs, such as logs. They may be copied separately, before their jobs."""

JOBS = {"flow": "job_id", "finished": "job_id", "job": "id"}
"""The main tables of a finished job. Its rows in all of them are copied in one commit.

`job` comes last so that no webhook is sent. The webhook triggers ignore rows whose job does not exist yet.
"""

OWNER_COLUMNS = DETAILS | JOBS
"""The tables that hold the history of finished jobs, each with the id column that its primary key starts with.

Only the rows that unfinished jobs need are copied before the new store takes over (see `needed.py`). The other rows are
copied afterwards.
"""

COPIED = (*OWNER_COLUMNS, *WHOLE)

NOT_COPIED = {
    "schema_version": "Each store records its own migrations.",
    "counter": "SQLite's counters are PostgreSQL's sequences. See `Transaction.counters`.",
    "retired": "It lists PostgreSQL's dropped partitions, and is emptied before a move.",
}

ROW_FILTERS = {"done_last": "what <> 'timeline' and substr(what, 1, 6) <> 'steady'"}
"""SQL conditions, by table, that keep rows about the old server or its clock from being copied."""

NOT_FENCED = frozenset({"done_last"})
"""The tables that stay writable while a store is being moved.

After a PostgreSQL failover, every connection writes to `done_last`, including the connection that moves the store.
"""

COUNTERS = ("ready", "event")
"""The counters that both engines have. PostgreSQL keeps each in a sequence with the suffix `_seq`."""
