"""Decide whether a flow that has no step records must keep its version.

A step can have its effect and leave no record, for example if its worker is killed. Newer code could replace that step,
and would then repeat the effect. So each run that ends stores which version may have begun a step in it.

A worker with a later version than the flow's saves its own before it calls the flow. If the flow still has the earlier
version, that worker's run therefore began nothing.
"""

from __future__ import annotations

from relet.job.outcome import Ended
from relet.job.requirements import version_in
from relet.store.db.db_connection import Tx
from relet.store.db.requirements import decode_needs
from relet.store.port.flows import FlowRow

_RAISED = (Ended.FAILURE, Ended.REJECT, Ended.RETRY_LATER)


def record_versions_of_lost_runs(tx: Tx, session_id: bytes) -> None:
    """Store a lost worker's versions with its runs, because its session may be deleted long before those jobs end."""
    for job_id, epoch, task, offers in tx.all("version_of_claims", session_id=session_id):
        if (version := version_in(task, decode_needs(offers))) > 1:
            tx.run("version_record", job_id=job_id, epoch=epoch, flow_version=version)


def may_have_begun(tx: Tx, job_id: bytes, task: str, flow: FlowRow | None, last_epoch: int) -> bool:
    """Return whether the flow's own version may have begun a step of this round, up to the claim `last_epoch`."""
    own_version = flow.version if flow else 1
    round_epoch = flow.round_epoch if flow else 0
    in_doubt = set(range(round_epoch + 1, last_epoch + 1))
    for epoch, version, outcome, offers in tx.all("version_of_runs", job_id=job_id, epoch=round_epoch):
        if version is None:  # The run has not ended, or its version was not recorded.
            version = 0 if outcome in _RAISED else version_in(task, decode_needs(offers))
        if version == 0 or version > own_version:
            in_doubt.discard(epoch)
    return bool(in_doubt)
