"""Random sequences keep all invariants, and use every feature. `make soak` runs many more of them."""

from typing import get_args

import pytest

from relet.app.tasks.options import CallOptions, TaskOptions
from relet.operations.verbs import BulkVerb
from tests.combinations.calls import OPTIONS, TASKS
from tests.combinations.generate import ALWAYS, BULK_VERBS, INTERRUPTING, SOMETIMES
from tests.combinations.player import STEPS
from tests.combinations.sequences import Stage
from tests.support.tiers import SCALE

DECLARED_BY_TASKS = {"retry", "limits", "max_crashes", "at_most_once", "on_failure", "on_cancel"}
LEFT_OUT = {
    "searchable": "It changes only how a job is found.",
    "version": "It matters only when the code changes. tests/work/flows/test_versions.py deploys it.",
    "executor": "The harness runs every job in the calling thread.",
    "stall_timeout": "It ends a run through the code of `timeout`. See tests/crash/test_stalled_jobs.py.",
    "memory": "It needs a child process.",
    "cpu": "It needs a child process.",
    "breaker": "Breakers are applied by the consumer of a real worker, which the harness does not have.",
    "atomic": "It needs the application's database, and does not change how a job moves. See tests/atomic.",
    "customer": "The sequences use its older name, fair_by.",
    "isolation": "It applies only to atomic tasks.",
}


def test_sequence_generator_covers_every_task_and_enqueue_option():
    """If this fails for a new option, add it to `calls.OPTIONS`, and add its promise to the model."""
    # An idempotency key only decides whether a job is created. The sequences in `tests/store/routes` combine it.
    assert CallOptions.__annotations__.keys() == {
        *OPTIONS,
        "tx",
        "idempotency_key",
        "customer",
    }  # `fair_by` stands for it.
    assert TaskOptions.__annotations__.keys() - OPTIONS.keys() == {*DECLARED_BY_TASKS, *LEFT_OUT}


def test_random_test_scenarios_can_include_every_kind_of_action():
    assert {*ALWAYS, *SOMETIMES, *INTERRUPTING} == set(STEPS)
    assert set(get_args(BulkVerb)) == BULK_VERBS.keys()


@pytest.mark.slow
def test_random_operation_sequences_break_no_invariant_on_sqlite(sqlite_stage: Stage):
    for seed in (*range(30), 46):  # No earlier seed draws the task "once".
        sqlite_stage.run(seed)

    assert {*OPTIONS, "tx", "shared chunk", "on_failure", "on_cancel"} - (+sqlite_stage.effects).keys() == set()
    assert {f"{task} succeeded" for task in TASKS} - sqlite_stage.effects.keys() == set()


@pytest.mark.slow
def test_random_operation_sequences_break_no_invariant_on_postgres(postgres_stage: Stage):
    for seed in range(3):
        postgres_stage.run(seed)


@pytest.mark.slow
def test_interrupted_jobs_begin_again_only_on_request(sqlite_stage: Stage):
    for seed in range(20):
        sqlite_stage.run(seed, interrupts=True)

    assert {*INTERRUPTING, "repeat on request"} - (+sqlite_stage.effects).keys() == set()


@pytest.mark.repeats("first")
@pytest.mark.slow
@pytest.mark.parametrize("first", range(100, 100 + 20 * SCALE, 10))
def test_invariants_hold_for_a_larger_sample_of_random_operation_sequences(stage: Stage, first: int):
    for seed in range(first, first + 10):
        stage.run(seed)
