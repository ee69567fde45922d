"""The tables and columns to copy before a finished job is deleted, so that an operator can undo the deletion."""

from __future__ import annotations

COLUMNS = {
    "job": "id task queue priority args options needs created_at trace event_mark event_tx",
    "finished": "job_id outcome session_id epoch attempt started_at finished_at result error ready_at",
    "dead": "job_id epoch session_id reason error stack attempt crashes failed_at resolved resolved_at resolved_by notes "
    "task queue error_kind hold_cause remedy",
    "attempt": "job_id epoch session_id started_at ended_at outcome error stack ready_at flow_version error_kind",
    "log_line": "job_id epoch n at level message fields",
    "usage": "job_id epoch n at kind amount unit details",
    "edge": "child_id parent_id place need hold outcome",
    "step": "job_id round name key seq kind state started_at tries doubt pending error_kind error stack generation value",
}
"""The columns of a job's backup by table, starting with the job id. Add new ones last, as older backups lack them."""

BATCH_COLUMNS = {
    "batch": "id created_at ended_at total open succeeded dead cancelled label abandoned",
    "member": "batch_id job_id",
}
"""The columns that the backup of a batch contains, by table, starting with the batch id."""


def backup_statements() -> dict[str, str]:
    """Generate two statements per table: `backup_TABLE` selects a job's rows, and `restore_TABLE` inserts one row."""
    statements: dict[str, str] = {}
    for table, columns in (COLUMNS | BATCH_COLUMNS).items():
        names = columns.split()
        column_list = ", ".join(names)
        values = ", ".join(f":{name}" for name in names)
        statements[f"backup_{table}"] = f"select {column_list} from relet.{table} where {names[0]} = :job_id"
        statements[f"restore_{table}"] = (
            f"insert into relet.{table} ({column_list}) values ({values}) on conflict do nothing"
        )
    statements["backup_step"] += " and round = relet.value_round()"  # A flow's records have no backup.
    statements["restore_job"] += " returning id"
    statements["restore_batch"] += " returning id"
    return statements
