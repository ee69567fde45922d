"""Undo the retry or the deletion of a job.

The job had already finished once, so webhooks and schedules are not notified of its outcome again.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain, repeat
from typing import Any

import msgspec

from relet.job.job import Flag
from relet.job.state import State
from relet.store.db.arguments import set_arguments
from relet.store.db.backup_rows import COLUMNS
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.db.options import options_of
from relet.store.db.script import run_script
from relet.store.dependencies.consequences import Moved, consequences
from relet.store.jobs.reorder import CANCEL_STATEMENTS, PENDING_STATES, job_params
from relet.store.port.admin import DeadLetterFacts

_NOTIFICATION_FLAGS = int(Flag.NOTIFY | Flag.FIRED)


class UndoMethods(StoreMethods):
    """Store methods that undo retries, and back up and restore deleted jobs."""

    def undo_retries(self, letters: Sequence[tuple[bytes, DeadLetterFacts]]) -> list[bytes]:
        remaining = dict(letters)
        moves = list[Moved]()
        fired = list[bytes]()
        with self._db.write() as tx, _without_webhook_events(tx, list(remaining)):
            # Search all states twice. A job with per-key limits moves back to `waiting` when it becomes due, so one
            # pass could miss it.
            for state in PENDING_STATES * 2:
                locked = tx.each(f"lock_{state}", job_params(sorted(remaining)))
                rows = [{"job_id": job_id, **remaining.pop(job_id)._asdict()} for job_id, _ in locked]
                buried = {job_id for (job_id,) in tx.each("bury_again", rows)}
                fired += [job_id for job_id, flags in locked if job_id in buried and flags & Flag.FIRED]
                dead_again = [
                    Moved(job_id, flags & ~_NOTIFICATION_FLAGS, State.DEAD)
                    for job_id, flags in locked
                    if job_id in buried
                ]
                for name in CANCEL_STATEMENTS[state] if dead_again else ():
                    tx.many(name, [{"job_id": moved.job_id} for moved in dead_again])
                moves += dead_again
            if moves:
                tx.each("firing_end", [{"job_id": job_id, "outcome": State.DEAD.value} for job_id in fired])
                run_script(tx, consequences(moves))
        return [moved.job_id for moved in moves]

    def back_up(self, job_ids: Sequence[bytes]) -> dict[bytes, str]:
        backups = {job_id: {table: list[Row]() for table in COLUMNS} for job_id in job_ids}
        with self._db.read() as tx:
            for table in COLUMNS:
                for row in tx.each(f"backup_{table}", job_params(backups)):
                    backups[row[0]][table].append(row)
        return {job_id: msgspec.json.encode(tables).decode() for job_id, tables in backups.items()}

    def restore(self, backups: Mapping[bytes, str]) -> list[bytes]:
        tables = {job_id: msgspec.json.decode(backup) for job_id, backup in backups.items()}
        jobs = {job_id: _restore_params("job", *tables[job_id].pop("job")) for job_id in sorted(backups)}
        with self._db.write() as tx, _without_webhook_events(tx, list(jobs)):
            if tx.cipher is not None:
                for job in jobs.values():
                    job["args"] = tx.cipher.encrypt_arguments(job["args"], options_of(job["options"]))
            restored = [job_id for (job_id,) in tx.each("restore_job", list(jobs.values()))]
            for table in COLUMNS:
                rows = [_restore_params(table, cells) for job_id in restored for cells in tables[job_id].get(table, ())]
                tx.many(f"restore_{table}", rows)
            # The restored arguments may use a newer encryption key, so update which key the job's worker must have.
            run_script(tx, set_arguments({job_id: jobs[job_id]["args"] for job_id in restored}))
            return restored


def _restore_params(table: str, cells: list[Any]) -> dict[str, Any]:
    named = zip(COLUMNS[table].split(), chain(cells, repeat(None)), strict=False)
    return {name: msgspec.convert(cell, bytes) if cell and name.endswith("id") else cell for name, cell in named}


@contextmanager
def _without_webhook_events(tx: Tx, job_ids: Sequence[bytes]) -> Generator[None]:
    """Send no webhooks for the changes that the `with` block makes to these jobs.

    Database triggers record the webhook events regardless, so they are deleted again at the end of the block.
    """
    ((last,),) = tx.all("outbox_last_id")
    yield
    tx.many("outbox_drop_after", [{"job_id": job_id, "n": last} for job_id in job_ids])
