"""For random operation sequences, the store's results and rows must match the oracle (reference model)."""

import os

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from tests.store.beds import PostgresBed, memory_bed
from tests.store.model.machine import StoreMachine
from tests.store.model.random_steps import play
from tests.store.simulated_cluster import ClusterBed
from tests.support.tiers import SCALE

pytestmark = pytest.mark.slow


SHRINK = os.environ.get("RELET_TEST_SHRINK", "1") == "1"
"""Whether Hypothesis shrinks a failing example, which is slow."""


def chosen(examples: int) -> settings:
    return settings(
        max_examples=examples * SCALE,
        stateful_step_count=50,
        derandomize=SCALE == 1,
        deadline=None,
        suppress_health_check=list(HealthCheck),
        print_blob=True,
        phases=[phase for phase in Phase if SHRINK or phase is not Phase.shrink],
    )


def test_sqlite_matches_reference_model():
    run_state_machine_as_test(lambda: StoreMachine(memory_bed), settings=chosen(60))


@pytest.mark.repeats("chunk")
@pytest.mark.parametrize("chunk", range(4 * SCALE))
def test_sqlite_matches_the_reference_model_over_long_random_sequences_of_operations(chunk: int):
    for seed in range(chunk * 30, (chunk + 1) * 30):
        play(StoreMachine(memory_bed), seed, 150)


@pytest.mark.parametrize("seed", range(3))
def test_cluster_matches_reference_model(seed: int):
    play(StoreMachine(lambda: ClusterBed(str(seed))), seed, 150)


@pytest.mark.parametrize("seed", range(3))
def test_cluster_matches_reference_model_when_calls_are_relayed(seed: int):
    play(StoreMachine(lambda: ClusterBed(str(seed), relayed=True)), seed, 150)


def test_postgres_matches_reference_model(postgres_bed: PostgresBed):
    run_state_machine_as_test(lambda: StoreMachine(lambda: _emptied(postgres_bed)), settings=chosen(10))


@pytest.mark.parametrize("seed", range(8 * SCALE))
def test_postgres_matches_the_reference_model_over_long_random_sequences_of_operations(
    postgres_bed: PostgresBed, seed: int
):
    play(StoreMachine(lambda: _emptied(postgres_bed)), seed, 120)


def _emptied(bed: PostgresBed) -> PostgresBed:
    bed.empty()
    return bed
