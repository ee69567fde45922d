"""Sort the settings and options into groups for the reference, with the everyday ones first."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase

SETTINGS = {
    "Everyday settings": "url app queues slots grace keep_finished log_level log_format",
    "Database connections": "listen_url max_connections password_function call_timeout copy_name",
    "Workers and their processes": "worker jobs_per_child fork_children *_grace poll turn_size claims",
    "Leases and outages": "lease heartbeat outage_grace hold_lease lock_dir",
    "Routing and standby workers": "offers tier* seat*",
    "Limits": "queue_limits max_*",
    "Retention": "keep_*",
    "Alerts and monitoring": "alert_after health_* release trace_url",
    "Webhooks": "webhook_*",
    "Encryption": "keys hash_key decrypt_role",
}
TASK_OPTIONS = {
    "Everyday options": "queue priority retry max_attempts timeout unique atomic",
    "Deadlines and failures": "expires deadline on_failure on_cancel at_most_once max_crashes breaker",
    "Duplicates and order": "on_conflict debounce max_wait rerun order order_on_dead",
    "Limits and routing": "limits fair_by requires",
    "Child processes": "executor memory cpu",
    "Flows": "version",
    "Encryption": "searchable",
}
CALL_OPTIONS = {
    "Everyday options of a call": "delay at queue priority max_attempts tags tx",
    "Duplicates and order of calls": "idempotency_key unique on_conflict debounce max_wait rerun order",
    "Dependencies": "after on_dep_failure",
}


def grouped(names: Collection[str], groups: Mapping[str, str], *, rest: str) -> dict[str, list[str]]:
    """Return the names by the title of their group. Those in no group come last, under the title `rest`.

    A group lists names and patterns such as `keep_*`. A name that any group spells out matches no pattern.
    Raises ValueError if an entry matches nothing, as after a rename.
    """
    spelled_out = {entry for entries in groups.values() for entry in entries.split()}
    result: dict[str, list[str]] = {title: [] for title in groups}
    for title, entries in groups.items():
        for entry in entries.split():
            found = [name for name in names if name == entry or (name not in spelled_out and fnmatchcase(name, entry))]
            if not found:
                raise ValueError(f"The group {title!r} lists {entry}, which does not exist.")
            result[title] += found
    others = [name for name in names if not any(name in members for members in result.values())]
    return result | {rest: others} if others else result
