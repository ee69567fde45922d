"""Replace the arguments of existing jobs. This module yields SQL statements and does no I/O itself."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from relet.formats.envelope import needs_for
from relet.store.db.db_connection import SqlScript, SqlStep


def set_arguments(arguments: Mapping[bytes, str]) -> SqlScript[None]:
    """Replace the arguments of jobs, which the caller must have locked.

    `arguments` maps each job id to its new arguments, already serialized and possibly encrypted. A job also records
    which encryption key a worker needs to read its arguments, and that record is updated too.
    """
    rows = list[dict[str, Any]]()
    rekeyed = list[dict[str, Any]]()
    for job_id, _, _, old_needs in (
        yield SqlStep("stored_arguments", [{"job_id": job_id} for job_id in arguments], fetch=True)
    ):
        needs = needs_for(arguments[job_id], msgspec.json.decode(old_needs or "[]"))
        new_needs = msgspec.json.encode(needs).decode() if needs else None
        rows.append({"job_id": job_id, "args": arguments[job_id], "needs": new_needs})
        rekeyed += rows[-1:] if new_needs != old_needs else []
    yield SqlStep("retry_args", rows)
    for name in ("rekey_waiting", "rekey_scheduled", "rekey_ready") if rekeyed else ():
        yield SqlStep(name, rekeyed)
