"""A generated test: an async flow observes the same results in the same order in every replay.

`RELET_TEST_SCALE=200` runs 5,000 flows on each event loop. A failure names its seed.
"""

# The harness has no public method for killing a worker at random.
# pyright: reportPrivateUsage=false

import asyncio
from itertools import pairwise
from typing import Any

import pytest

from relet import App, Job
from relet.job.steps import StepKind, StepRow, StepState
from relet.testing import Harness
from relet.work.flows import branches
from relet.work.flows.check import check as check_deploy
from tests.support.tiers import SCALE
from tests.support.units import HOUR
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import row, steps
from tests.work.flows.random_flows import RandomFlows

FLOWS_PER_BATCH = 25


@pytest.fixture(params=["asyncio", "uvloop"])
def event_loop_kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "uvloop":
        monkeypatch.setattr(asyncio.events, "new_event_loop", pytest.importorskip("uvloop").new_event_loop)
    # A flow with a branch at a semaphore leaves the test's worker only after two polls.
    monkeypatch.setattr(branches, "POLL_S", 0.002)


def run_with_interruptions(t: Harness, world: RandomFlows, seed: int) -> tuple[Job[None], set[int]]:
    """Run one flow while events arrive, time passes and workers are killed. Return the numbers of the killed runs."""
    world.reset(seed)
    job, rng, killed = world.generated.enqueue(seed), world.rng, set[int]()
    kill_rate = rng.choice((0, 0.03, 0.15))

    def survives(_row: StepRow, _written: bool) -> bool:
        if rng.random() >= kill_rate or len(world.runs) - 2 in killed:  # Crashes in a row would make it a poison job.
            return True
        killed.add(len(world.runs) - 1)
        return False

    def meanwhile() -> None:
        if rng.random() < 0.1:
            world.emit_next()

    for _ in range(200):
        t._work_with_faults(survives, meanwhile)
        if row(t.app, job).state.ended:
            break
        if seed % 5 == 0:
            assert_deploy_check_accepts_unchanged_code(t.app, world)
        for _ in range(rng.randrange(3)):
            world.emit_next()
        t._advance_to(t.clock.now() + rng.choice((0, HOUR, 3 * HOUR, 24 * HOUR)))
    return job, killed


def assert_deploy_check_accepts_unchanged_code(app: App, world: RandomFlows) -> None:
    runs, cancelled = len(world.runs), set(world.cancelled)
    assert [result for result in check_deploy(app) if not result.ok] == []
    del world.runs[runs:]
    world.cancelled &= cancelled


def check(app: App, world: RandomFlows, job: Job[Any], killed: set[int]) -> None:
    assert row(app, job).state == "succeeded", row(app, job).error
    longest: list[str] = []
    for number, observed in enumerate(world.runs):
        common = min(len(longest), len(observed)) if number in killed else len(longest)
        assert observed[:common] == longest[:common], f"run {number} diverges"
        longest = max(longest, observed, key=len)
    assert world.restarted == []
    waits = [step for step in steps(app, job).values() if step.kind in (StepKind.WAIT, StepKind.SLEEP)]
    still_open = {step.key or step.event[2:] for step in waits if step.state is StepState.OPEN}
    assert still_open & world.cancelled == set()
    if not killed:
        logged = [line.message.removeprefix("observed ") for line in job.logs if line.message.startswith("observed")]
        assert logged == longest


def check_flows(app: App, t: Harness, seeds: range) -> None:
    world = RandomFlows(app)
    for seed in seeds:
        try:
            check(app, world, *run_with_interruptions(t, world, seed))
        except AssertionError as error:
            raise AssertionError(f"The flow with seed {seed} fails: {error}") from error


@pytest.mark.slow
@one_engine
@pytest.mark.usefixtures("event_loop_kind")
@pytest.mark.parametrize(
    "seeds",
    [range(*bounds) for bounds in pairwise(range(0, FLOWS_PER_BATCH * SCALE + 1, FLOWS_PER_BATCH))],
    ids=lambda seeds: f"seeds {seeds[0]} to {seeds[-1]}",
)
def test_replay_of_a_random_flow_sees_the_same_values_as_its_previous_run(app: App, t: Harness, seeds: range):
    check_flows(app, t, seeds)


@pytest.mark.slow
@pytest.mark.usefixtures("event_loop_kind")
@pytest.mark.parametrize("bed", ["postgres"], indirect=True)
def test_randomly_generated_flows_replay_deterministically_on_postgres(app: App, t: Harness):
    check_flows(app, t, range(-5 * SCALE, 0))
