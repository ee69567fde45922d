"""Keep workers with an older version of Relet away from flows whose saved steps they would misread."""

from __future__ import annotations

import msgspec

from relet.job.requirements import CURRENT_FLOWS
from relet.store.db.db_connection import Tx


def require_current_workers(tx: Tx, job_id: bytes, need: str = CURRENT_FLOWS) -> None:
    """Keep workers with an older version of Relet from running this job.

    The job gets the requirement `need`, which only up-to-date workers meet. Calling this twice is harmless.
    The job may be in any state, but the caller must have locked its row in that state's table, such as `ready`.
    """
    for *_, stored in tx.all("stored_arguments", job_id=job_id):
        if (needs := with_need(stored, need)) != stored:
            for name in ("flow_requirements", "rekey_waiting", "rekey_scheduled", "rekey_ready"):
                tx.many(name, [{"job_id": job_id, "needs": needs}])


def with_need(stored: str | None, need: str) -> str:
    """Add a requirement to a job's requirements, which are stored as a JSON array."""
    needs: list[str] = msgspec.json.decode(stored or "[]")
    return stored if stored and need in needs else msgspec.json.encode(sorted([*needs, need])).decode()
