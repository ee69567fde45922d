"""The full scans that the tests of query plans allow, each with its reason.

Every other table and statement is covered, so a new one needs no entry. Prefer mending a statement to listing it here.
`postgres/DESIGN.md` in the store's package shows how.
"""

import re
from collections.abc import Iterable, Mapping

Scan = tuple[str, str]
"""A statement, and a table that it reads from one end without a bound from an index."""

SMALL_TABLES = {
    "An operator or the code declares each row.": (
        "alert_channel breaker budget hold limit_rule muted saved_view silence token webhook"
    ),
    "There is a row for each queue, task, worker, deploy or sign-in.": (
        "deployment health probe queue seat session visit watched"
    ),
    "The set of rows is fixed.": "done_last event_count origin schema_version",
    "The workers' slots bound the rows.": "running suspect",
    "Workers remove each row soon after it was written.": "control crowd order_arrival outbox ran uncounted",
}
SMALL_INDEXES = {
    "The index holds only the rows that workers have yet to process.": (
        "budget_untold bulk_action_open event_undelivered schedule_pending schedule_untold slot_marked step_pending"
        " waiting_untold end_notice_new"
    ),
    "The index has at most a row for each queue or continuous routine.": "firing_kept_up outage_open",
}

STATES = "waiting scheduled ready dead"
DELIBERATE_SCANS = {
    "It runs once, when a webhook is created.": {"webhook_orphan_deliveries": "delivery"},
    "It runs when a customer is erased, which is too rare for an index.": {
        "erase_budget_use": "budget_use",
        "erase_shares": "share",
        "erase_spend": "spend",
        "erase_weights": "weight",
    },
    "A bulk cancel asks once whether it has to search for flows. The scan stops at the first undo job.": {
        "undo_any_waiting": "waiting",
    },
    "It reads only the first or last entry of an index, or one for each queue.": {
        "dead_latest_below": "dead",
        "health_check_confirm": "ready",
        "inbox_rows": "inbox",
        "lane_ranks": "ready",
        "next_admission": "gate",
        "next_start": "gate ready scheduled",
        "order_rejoined": "order_line",
        "outbox_news": "delivery",
        "pending_work": "batch delivery inbox order_line ready scheduled slot waiting",
        "problem_dead_jobs": "dead",
        "problem_times": "dead",
        "promote_next": "gate scheduled",
        "unused_features": "batch bulk_action delivery flow gate order_line schedule spend usage",
    },
    "It serves a report, and stops at a cap.": {
        "count_finished": "finished",
        "count_pointers": STATES,
        "count_standby_undos": "waiting",
        "customer_jobs": STATES,
        "customer_usage": "usage",
        "dead_failures": "dead",
        "dead_stats": "dead",
        "dead_unresolved": "dead",
        "failure_count_retrying": "scheduled",
        "health_facts": "dead scheduled",
        "inbox_groups": "inbox",
        "muted_failures": "dead",
        "muted_resolved": "dead",
        "problem_ready_was_claimed": "ready",
        "problem_released_jobs": "ready waiting",
        "problem_retrying_flows": "scheduled",
        "problem_retrying_jobs": "ready scheduled waiting",
        "problem_unreleased_jobs": "waiting",
        "problem_versioned_flows": "scheduled",
        "queue_dead": "dead",
        "queue_scheduled": "scheduled",
        "queue_waiting": "waiting",
    },
    "It serves a report or a command, which has to consider every row.": {
        "count_unfinished": "ready scheduled waiting",
        "flow_page": "step",
        "insight_search": "attempt dead",
        "outages_since": "outage",
        "problem_paused_schedules": "schedule",
        "problem_schedules": "schedule",
        "schedule_counts": "schedule",
        "schedule_rows": "schedule",
        "schedules_unlike_code": "schedule",
        "stuck_dead_parent": "batch dead waiting",
        "stuck_early_event": "step",
        "stuck_event_wait": "step",
        "stuck_explained_pause": "gate waiting",
        "stuck_failed_undo": "dead flow",
        "stuck_lost_event": "step",
        "restored_waits": "step",
        "stuck_held_flow": "dead flow",
        "stuck_held_for_code": "dead",
        "stuck_paused_customer": "scheduled",
        "stuck_paused_limit": "gate waiting",
        "stuck_undeclared_limit": "gate",
        "unfinished_tasks": "ready scheduled waiting",
        "version_unrecorded_flows": STATES,
        "work_by_host": "finished",
    },
    "It is background work, and no index has the column that it searches by.": {
        "bulk_old": "bulk_action",
        "cause_prune": "cause",
        "end_notice_prune": "end_notice",
        "end_notice_tasks": "end_notice",
        "firing_before_change": "firing",
        "handler_prune": "handler",
        "outages_move": "outage",
        "outages_prune": "outage",
        "prune_firings": "firing",
        "prune_gates": "gate",
        "prune_shares": "share",
        "queues_disused": "depth",
        "queues_with_jobs": STATES,
    },
    "It is a repair, for which PostgreSQL scans a table only while its statistics say that it is small.": {
        "repair_count_members": "ready scheduled waiting",
        "repair_find_stuck": "edge",
        "retries_ahead": "scheduled",
    },
    "Only PostgreSQL's plan has the scan, and only SQLite runs the statement.": {
        "promote_clear": "ready scheduled waiting"
    },
}


def listed(scans: Mapping[str, Mapping[str, str]]) -> set[Scan]:
    """Return the scans of a mapping like `DELIBERATE_SCANS`."""
    return {(name, table) for group in scans.values() for name, tables in group.items() for table in tables.split()}


def unexplained(name: str, scanned: Iterable[tuple[str, str]]) -> set[Scan]:
    """Return those of a statement's full scans, given as (table, index), for which this module has no reason."""
    small_tables = " ".join(SMALL_TABLES.values()).split()
    small_indexes = " ".join(SMALL_INDEXES.values()).split()
    return {
        (name, re.sub(r"_(?:other|\d{8})$", "", table))
        for table, index in scanned
        if table not in small_tables and index not in small_indexes
    } - listed(DELIBERATE_SCANS)
