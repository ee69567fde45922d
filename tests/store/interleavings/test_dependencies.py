"""Race parents that finish against children that are being enqueued. No child may be left waiting."""

from collections.abc import Callable

import pytest

from relet.store.port.store import Store
from tests.store.interleavings.dependency_scenario import OPERATIONS, DependencyScenario
from tests.store.interleavings.pairs import WAYS, partners
from tests.store.interleavings.scenario import faults, scenario_fixture
from tests.store.interleavings.stepping import Stepper
from tests.support.tiers import SCALE

CORE = (
    *(
        "resolve",
        "enqueue",
        "first succeeds",
        "first dies",
        "second succeeds",
        "two dies",
        "one succeeds",
        "claim",
        "reclaim",
    ),
    *("retry the dead", "cancel both", "cancel the ready", "repair"),
)
PLAYED = CORE if SCALE == 1 else tuple(OPERATIONS)

NOT_SERIALIZABLE = {"prune", "replace", "repair", "claim"}
"""Only the invariants are checked for these operations, which use several transactions or skip locked rows."""


scene = scenario_fixture(DependencyScenario)


def played(operation: str) -> tuple[str, Callable[[DependencyScenario, Store], object]]:
    return operation, lambda scene, store: OPERATIONS[operation](scene.bonds, store)


@pytest.mark.repeats("way")
@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("mine", PLAYED)
def test_concurrent_operations_on_dependent_jobs_give_the_same_result_as_running_them_in_sequence(
    scene: DependencyScenario, mine: str, way: int
):
    stepper = Stepper(scene.mine)

    found = [
        fault
        for theirs in partners(mine, PLAYED, way)
        for fault in faults(scene, stepper, played(mine), played(theirs), NOT_SERIALIZABLE)
    ]

    assert not found, "\n".join(found)
