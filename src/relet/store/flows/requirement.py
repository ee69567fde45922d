"""Keep workers with an older version of Relet away from flows whose saved steps they would misread."""

from __future__ import annotations

import msgspec

from relet.job.requirements import CURRENT_FLOWS
from relet.store.db.db_connection import Tx


def require_current_workers(tx: Tx, job_id: bytes) -> None:
    """Keep workers with an older version of Relet from running this job.

    The job gets a requirement that only up-to-date workers meet. Calling this twice is harmless. The job may be in any
    state, but the caller must have locked its row in that state's table, such as `ready`.
    """
    for *_, stored in tx.all("stored_arguments", job_id=job_id):
        needs: list[str] = msgspec.json.decode(stored or "[]")
        if CURRENT_FLOWS not in needs:
            params = [{"job_id": job_id, "needs": msgspec.json.encode(sorted([*needs, CURRENT_FLOWS])).decode()}]
            for name in ("flow_requirements", "rekey_waiting", "rekey_scheduled", "rekey_ready"):
                tx.many(name, params)
