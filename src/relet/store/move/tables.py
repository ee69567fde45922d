"""What a move does with each of Relet's tables. A test fails if a table is missing here."""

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
"""The tables that are copied completely before the switch, in this order.

`queue` follows `share`, whose trigger writes to it. `webhook` is last, so that no copied row causes a webhook event.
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
"""The history that may arrive before its job, in pages of its own."""

JOBS = {"flow": "job_id", "finished": "job_id", "job": "id"}
"""The history that arrives in one commit.

`job` is last, because the triggers of webhooks ignore the rows of a job that does not exist yet.
"""

OWNER_COLUMNS = DETAILS | JOBS
"""The tables that hold history, each with the id column that starts its primary key.

A row is copied before the switch if unfinished work needs that id (see `needed.py`), and otherwise after it.
"""

COPIED = (*OWNER_COLUMNS, *WHOLE)

NOT_COPIED = {
    "schema_version": "Each store records its own migrations.",
    "counter": "SQLite's counters are PostgreSQL's sequences. See `Transaction.counters`.",
    "retired": "It lists PostgreSQL's dropped partitions, and is emptied before a move.",
}

ROW_FILTERS = {"done_last": "what <> 'timeline' and substr(what, 1, 6) <> 'steady'"}
"""The condition for a row to be copied, for tables that also describe the server or its clock."""

NOT_FENCED = frozenset({"done_last"})
"""After a failover of PostgreSQL, every connection writes to this table, including the connection of the move."""

COUNTERS = ("ready", "event")
"""The counters that both engines have. PostgreSQL keeps each in a sequence with the suffix `_seq`."""
