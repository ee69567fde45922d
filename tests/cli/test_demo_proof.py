"""Test how the demo judges the jobs that have not succeeded."""

from contextlib import closing

import pytest

from relet.cli.demo.scenario import ExpectedResults, Submitted, prove
from tests.cli.conftest import SampleStore

NO_FAULTS = {"late_writes_refused": 0, "processes_killed": 0, "processes_paused": 0, "seconds_to_rerun": None}


def proof_of(shop: SampleStore, submitted: list[Submitted]):
    with closing(ExpectedResults([job.path for job in submitted if job.path])) as direct:
        return prove(shop.store.insights, submitted, [], direct, {**NO_FAULTS, "drained": True})


@pytest.mark.slow
def test_jobs_that_are_left_when_the_time_is_up_are_unfinished(shop: SampleStore) -> None:
    running = shop.run()[0].job_id
    proof = proof_of(shop, [Submitted(running, "poison"), Submitted(shop.add()[0], "measure", __file__)])
    assert (proof.unfinished, proof.lost, proof.faults, proof.holds) == (2, 0, [], False)
    assert "2 unfinished" in proof.lines()[0]
    assert "lost" not in " ".join(proof.lines())


def test_missing_job_is_lost_even_if_others_are_unfinished(shop: SampleStore) -> None:
    proof = proof_of(shop, [Submitted(shop.ids.job(), "flaky"), Submitted(shop.add()[0], "flaky")])
    assert proof.faults == ["1 jobs were lost"]
