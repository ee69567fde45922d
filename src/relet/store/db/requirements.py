"""Read and change the stored requirements of a job, such as the version of its flow."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from relet.store.db.db_connection import SqlScript, SqlStep


def change_needs(job_id: bytes, change: Callable[[str, list[str]], list[str]]) -> SqlScript[None]:
    """Replace a locked job's requirements with the result of `change`, which gets the job's task and the present ones."""
    for task, stored in (yield SqlStep("flow_needs", [{"job_id": job_id}], fetch=True)):
        needs = sorted(set(change(task, decode_needs(stored))))
        if needs != decode_needs(stored):
            row = {"job_id": job_id, "needs": msgspec.json.encode(needs).decode() if needs else None}
            for name in ("flow_requirements", "rekey_waiting", "rekey_scheduled", "rekey_ready"):
                yield SqlStep(name, [row])


def decode_needs(stored: str | None) -> list[str]:
    """Decode a job's requirements, or a worker's offers, which are stored as a JSON array."""
    return msgspec.json.decode(stored) if stored else []
