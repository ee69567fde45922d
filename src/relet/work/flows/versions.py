"""Record which version of its code begins a flow. `relet.job.flow_versions` explains how it is stored."""

from __future__ import annotations

from msgspec.structs import replace

from relet.job.flow_versions import version_need
from relet.work.flows.recorder import Recorder


async def adopt_version(flow: Recorder, version: int) -> None:
    """Give a flow the version of this worker's code, unless older code may have begun its current round.

    The version is saved before any of the flow's code runs, because a step can have its effect and leave no record.
    """
    journal = flow.journal
    need = version_need(flow.run.claim.task, version)
    if journal.rows or await _may_have_run_older_code(flow, need):
        return
    await flow.write(replace(journal.fence(), version_need=need))
    journal.version = version


async def _may_have_run_older_code(flow: Recorder, need: str) -> bool:
    """Return whether a worker with an older version may have run this round, which has no records.

    That worker may have died in the first step. Newer code could replace that step, and would then repeat its effect.
    """
    claim = flow.run.claim
    round_epoch = flow.journal.flow.round_epoch if flow.journal.flow else 0
    earlier_runs = claim.epoch - 1 - round_epoch
    if not (earlier_runs and flow.run.options.starts(claim.epoch - 1)):
        return False

    def read_offers() -> list[list[str]]:
        with flow.step_factory.app._shared_store.use() as store:
            return store.insights.offers_of_runs(claim.job_id, round_epoch)

    # A run on a worker with this version ended before the flow's code, or it would have saved the version.
    return sum(need in offers for offers in await flow.waiter.blocking(read_offers)) < earlier_runs
