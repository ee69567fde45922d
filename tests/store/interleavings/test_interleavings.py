"""Race two job operations at every statement boundary of the first.

The invariants must hold, and the result must match running the operations one after the other.
"""

from collections.abc import Iterator
from contextlib import closing
from functools import partial

import psycopg
import pytest

from relet.errors import Contended, UniqueConflict
from relet.store.port.page import FIRST_ID
from tests.store.beds import PostgresBed
from tests.store.interleavings.lifecycle_scenario import CORE, OPERATIONS, LifecycleScenario
from tests.store.interleavings.pairs import WAYS, partners
from tests.store.interleavings.scenario import scenario_fixture
from tests.store.interleavings.stepping import Interruption, Stepper, attempt, interleave, other
from tests.store.invariants import check_invariants
from tests.store.simulated_cluster import ClusterBed
from tests.support.postgres import Databases
from tests.support.tiers import SCALE

pytestmark = pytest.mark.slow


PLAYED = CORE if SCALE == 1 else tuple(OPERATIONS)

SKIPS_LOCKED = "rows locked by another operation are skipped"
NOT_SERIALIZABLE = {
    (
        "cancel",
        "reclaim",
    ): "a reclaim can miss the cancel request and requeue the job; the next claim applies the request",
    ("replace", "claim"): SKIPS_LOCKED,
    ("replace", "turn"): SKIPS_LOCKED,
    ("prioritize", "promote"): SKIPS_LOCKED,
    ("purge",): SKIPS_LOCKED,
    ("prune",): "it uses several transactions",
}
"""The kinds of operations whose race may match no serial order, each with the reason why that is acceptable."""

Outcome = tuple[object, object, frozenset[object]]


scene = scenario_fixture(LifecycleScenario)


def serial(scene: LifecycleScenario, first: str, second: str) -> tuple[object, object, frozenset[object]]:
    """Run the two operations one after the other, and return their results and the final rows."""
    scene.again()
    answers = [
        _canonical(attempt(partial(OPERATIONS[operation], scene.stage), scene.mine, REFUSALS))
        for operation in (first, second)
    ]
    return answers[0], answers[1], scene.picture()


REFUSALS = (UniqueConflict, Contended)
"""These errors count as normal results."""


def _canonical(answer: object) -> object:
    return type(answer).__name__ if isinstance(answer, Exception) else answer


def play(scene: LifecycleScenario, stepper: Stepper, mine: str, theirs: str, place: int) -> Outcome | None:
    """Run `theirs` before statement number `place` of `mine`. Return None if `mine` has too few statements."""
    scene.again()
    answers = interleave(
        scene.bed,
        stepper,
        scene.mine,
        partial(OPERATIONS[mine], scene.stage),
        [Interruption(place, scene.theirs, partial(OPERATIONS[theirs], scene.stage))],
        REFUSALS,
    )
    if answers is None:
        return None
    check_invariants(scene.bed)
    return _canonical(answers[0]), _canonical(answers[1]), scene.picture()


def _allowed(mine: str, theirs: str) -> bool:
    kinds = {word for operation in (mine, theirs) for word in operation.replace("leave", "reclaim").split()}
    return any(set(pair) <= kinds for pair in NOT_SERIALIZABLE)


def faults(scene: LifecycleScenario, stepper: Stepper, mine: str, theirs: str) -> list[str]:
    """Run `theirs` before each statement of `mine`, and return a description of each failure."""
    before = serial(scene, mine, theirs)
    other, own, rows = serial(scene, theirs, mine)
    after = (own, other, rows)
    found: list[str] = []
    place = 0
    while True:
        try:
            outcome = play(scene, stepper, mine, theirs, place)
        except AssertionError as error:
            found.append(f"{theirs!r} before statement {place}: {error}")
        else:
            if outcome is None:
                return found
            if outcome not in (before, after) and not _allowed(mine, theirs):
                found.append(
                    f"{theirs!r} before statement {place}: {outcome[:2]} and rows match neither of {before[:2]}, {after[:2]}"
                )
        place += 1


@pytest.mark.repeats("way")
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("mine", PLAYED)
def test_two_concurrent_operations_give_the_same_result_as_running_them_in_sequence(
    scene: LifecycleScenario, mine: str, way: int
):
    stepper = Stepper(scene.mine)

    found = [fault for theirs in partners(mine, PLAYED, way) for fault in faults(scene, stepper, mine, theirs)]

    assert not found, "\n".join(found)


@pytest.mark.repeats("mine")
@pytest.mark.parametrize("mine", PLAYED)
def test_operations_racing_on_two_cluster_nodes_give_the_same_result_as_running_them_in_sequence(mine: str):
    with closing(ClusterBed()) as bed:
        scene = LifecycleScenario(bed)
        assert faults(scene, Stepper(scene.mine), mine, PLAYED[PLAYED.index(mine) - 1]) == []


@pytest.fixture
def own_bed(pg: Databases) -> Iterator[PostgresBed]:
    """Provide a database that is dropped even if the test fails. Leaked connections would fail a later test."""
    bed = PostgresBed(pg)
    yield bed
    bed.drop()


def test_two_workers_can_rotate_the_daily_table_partitions_concurrently(own_bed: PostgresBed):
    """Both workers create the partitions for upcoming days and drop the expired ones."""
    mine, theirs = own_bed.open(), own_bed.open()
    stepper = Stepper(mine)
    theirs.now()
    answers: list[object] = []
    for place in range(12):
        own_bed.advance(86_400_000_000)
        happening = Interruption(place, theirs, lambda store: store.prune(0, 0, 10).jobs)
        answers += interleave(own_bed, stepper, mine, lambda store: store.prune(0, 0, 10).jobs, [happening]) or []

    assert [answer for answer in answers if answer != 0] == []


def test_prune_takes_its_table_locks_in_the_order_of_a_partition_drop(own_bed: PostgresBed):
    """A drop that has locked `job` must be able to lock `finished`, although a prune has begun meanwhile."""
    pruning = other(own_bed, own_bed.open(), lambda store: store.prune(0, 0, 10, FIRST_ID).jobs)
    with psycopg.connect(own_bed.url) as dropping:
        dropping.execute("lock table relet.job in access exclusive mode")
        pruning.start()
        dropping.execute("lock table relet.finished in access exclusive mode nowait")
    pruning.finish()

    assert pruning.result == 0
