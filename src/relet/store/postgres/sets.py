"""Derive a SQL statement for many jobs from the statement for one job, so that the SQL need not be written twice.

Each parameter becomes an array with one element per job. There are two forms, and both force an index lookup for each
job, whatever the table statistics say:
- A `select` or an `insert` runs as a lateral subquery for each job. It locks, inserts and returns rows in the given
  order.
- An `update` or a `delete` matches the job ids with `= any(...)`. It finds a job's other parameters by the position of
  its id in the array.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cache

from relet.store.db.backup_rows import backup_statements
from relet.store.db.db_connection import Params
from relet.store.postgres.arrays import of_encoded
from relet.store.postgres.wire import Bound, Prepared

SET_STATEMENTS = frozenset(
    (
        *("insight_job", "job_state", "bulk_job_ties", "bulk_item_put", "flow_one", "stored_arguments"),
        *("lock_running", "lock_waiting", "lock_scheduled", "lock_ready", "lock_finished"),
        *("cancel_request", "cancel_finished", "purge_finished", "uncounted_add", "edge_close_all"),
        *("cancel_unique", "cancel_waiting", "cancel_scheduled", "cancel_ready"),
        *("reorder_job", "reorder_scheduled", "reorder_waiting", "reorder_due", "reorder_bounds"),
        *("recall_ready", "recall_scheduled", "postpone_scheduled", "gate_waiter_leave"),
        *("hold_waits_for_limit", "hold_mark", "bury_again", "outbox_drop_after"),
        *("dead_lock", "dead_lock_epoch", "dead_letter", "dead_resolve", "dead_reopen"),
        *("retry_ready", "retry_waiting", "retry_args", "retry_options", "retry_log"),
        *("fan_out_exists", "edge_awaited", "share_queue", "deletion_blocker", "batch_of_job", "undo_job_exists"),
        *("erase_job", "erase_finished", "erase_dead", "erase_attempts", "erase_logs", "erase_usage"),
        *("erase_control", "erase_edges", "erase_steps", "erase_flow", "erase_idempotency_keys"),
        *("idempotency_take", "idempotency_owner"),
        *("enqueue_job", "enqueue_scheduled", "enqueue_ready", "unique_key_of", "unique_later_runs", "needed_parents"),
        *("dependents_of", "dependent_edges", "dependent_waiting", "dependent_log", "fan_out_lock"),
        *("late_claim", "late_keep_place", "counted_claim", "gate_blocks", "inbox_content"),
        *("adapter_fields", "adapter_key_exists", "jobs_by_external_id", "audit_corrections_of", "audit_request"),
        *("adapter_values", "adapter_value_put", "value_one"),
        *backup_statements(),
    )
)
"""The names of the single-job SQL statements that Relet automatically converts into bulk statements.

Add a statement only if it meets both conditions:
- It treats each job independently. A bulk statement cannot read what it has just written for another job.
- If it is an `update` or a `delete`, it uses `:job_id` exactly once, as `column = :job_id`.
"""

_PARAMETER = re.compile(r"\$(\d+)::(\w+)")
_INSERT = re.compile(r"(insert into \S+ \(.*?\))\s(.*?)(\s(?:on conflict|returning) .*)?", re.DOTALL)


def bind_set(statement: Prepared, rows: Sequence[Params]) -> Bound:
    """Convert a one-row SQL statement to handle all `rows` at once. Return it with one array per parameter."""
    columns = zip(*map(statement.values, rows), strict=True)
    return set_form(statement), list(map(of_encoded, _parameter_types(statement.sql), columns))


@cache
def set_form(statement: Prepared) -> Prepared:
    """Convert a SQL statement for one job into a statement for many jobs, in which each parameter is an array."""
    sql = statement.sql.decode()
    if sql.startswith(("update", "delete")):
        sql = _for_any_id(sql, statement.names.index("job_id") + 1)
    elif insert := _INSERT.fullmatch(sql):
        sql = f"{insert[1]} {_for_each_row(insert[2])}{insert[3] or ''}"
    else:
        sql = _for_each_row(sql)
    return Prepared(statement.name + b"_set", sql.encode(), statement.names, (bytes,) * len(statement.names))


@cache
def _parameter_types(sql: bytes) -> list[str]:
    types = dict(_PARAMETER.findall(sql.decode()))
    return [types[number] for number in sorted(types, key=int)]


def _for_each_row(query: str) -> str:
    types = dict(_PARAMETER.findall(query))
    arrays = ", ".join(f"${number}::{kind}[]" for number, kind in types.items())
    columns = ", ".join(f"p{number}" for number in types)
    body = _PARAMETER.sub(r"given.p\1", query)
    return f"select found.* from unnest({arrays}) as given({columns}) cross join lateral ({body} offset 0) found"


def _for_any_id(sql: str, id_number: int) -> str:
    before, column, after = re.split(rf"([\w.]+) = \${id_number}::uuid", sql)
    ids = f"${id_number}::uuid[]"
    element = rf"($\1::\2[])[array_position({ids}, {column})]"
    return f"{_PARAMETER.sub(element, before)}{column} = any({ids}){_PARAMETER.sub(element, after)}"
