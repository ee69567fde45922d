"""Race claims, settles and limit changes at every statement boundary. Queue limits must never be exceeded."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count

import pytest

from relet.clock import SECOND
from relet.job.outcome import Ended
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.store import Store
from relet.store.port.values import JobProgress, JobUpdates, TurnResult
from tests.store.beds import Bed, PostgresBed, memory_bed
from tests.store.helpers import Worker, decide, news, put
from tests.store.interleavings.stepping import Interruption, Stepper, interleave
from tests.store.invariants import check_invariants

LIMIT = 3
RULE = QueueRule(LIMIT, rates=parse_rates("4/min"))


class LimitScenario:
    """A queue with a backlog and three workers. Two of the workers run one job each, and the third is idle."""

    def __init__(self, bed: Bed, rule: QueueRule | None) -> None:
        if isinstance(bed, PostgresBed):
            bed.rows(f"alter database {bed.name} set deadlock_timeout = '30ms'")
        self.bed = bed
        store = bed.open()
        put(store, *news(12))
        self.mine, self.theirs, self.third = (Worker(bed.open(), name) for name in ("mine", "theirs", "third"))
        if rule is not None:
            store.limit_queue("default", rule, "ann")
        self.claims = {worker.id: self.turn(worker, worker.store).claims[0] for worker in (self.mine, self.theirs)}
        bed.save()

    def turn(
        self, worker: Worker, store: Store, *, most: int = 1, settles: bool = False, reports_progress: bool = False
    ) -> TurnResult:
        """Claim jobs for the worker, and optionally settle its job or report progress.

        Reporting progress makes the transaction use several statements.
        """
        claim = self.claims[worker.id] if settles or reports_progress else None
        updates = JobUpdates(
            [JobProgress(claim.job_id, 1, 50.0, "half")] if claim is not None and reports_progress else []
        )
        done = [decide(claim, Ended.SUCCESS)] if claim is not None and settles else []
        return store.turn(worker.id, done, updates, worker.want(most, limited=("default",)))

    def blind(self, worker: Worker, store: Store) -> TurnResult:
        """Claim jobs as a worker that does not know yet that the queue has a limit."""
        claim = self.claims[worker.id]
        updates = JobUpdates([JobProgress(claim.job_id, 1, 50.0, "half")])
        return store.turn(worker.id, [], updates, worker.want(10))

    def running(self) -> int:
        return int(self.bed.rows("select count(*) from relet.running")[0][0])


@pytest.fixture(params=["postgres", "memory"])
def bed(request: pytest.FixtureRequest) -> Iterator[Bed]:
    """Provide an empty database on PostgreSQL or in-memory SQLite."""
    made = request.getfixturevalue("racing_bed") if request.param == "postgres" else memory_bed()
    yield made
    made.close()


def race(
    scene: LimitScenario, mine: Callable[[Store], object], theirs: Callable[[Store], object]
) -> Iterator[list[object]]:
    """Run `theirs` before each statement of `mine`, and yield the results of each race."""
    stepper = Stepper(scene.mine.store)
    for place in count():
        scene.bed.restore()
        answers = interleave(
            scene.bed, stepper, scene.mine.store, mine, [Interruption(place, scene.theirs.store, theirs)]
        )
        if answers is None:
            assert place > 1
            return
        check_invariants(scene.bed)
        yield answers


def drained(scene: LimitScenario) -> int:
    """Let the third worker claim as much as it may, and return the number of running jobs."""
    for _ in range(3):
        scene.turn(scene.third, scene.third.store, most=10)
    return scene.running()


@pytest.mark.slow
@pytest.mark.parametrize("settles", [False, True])
def test_concurrent_claims_stay_within_concurrency_limit(bed: Bed, settles: bool):
    scene = LimitScenario(bed, QueueRule(LIMIT))
    mine = partial(scene.turn, scene.mine, most=10, settles=settles, reports_progress=True)
    theirs = partial(scene.turn, scene.theirs, most=10, settles=settles)
    for _ in race(scene, mine, theirs):
        assert scene.running() <= LIMIT
        assert drained(scene) == LIMIT


@pytest.mark.slow
def test_concurrent_claims_stay_within_rate_limit(bed: Bed):
    scene = LimitScenario(bed, RULE)
    mine = partial(scene.turn, scene.mine, most=10, settles=True, reports_progress=True)
    theirs = partial(scene.turn, scene.theirs, most=10, settles=True)
    for _ in race(scene, mine, theirs):
        drained(scene)
        started = (
            bed.rows("select count(*) from relet.running")[0][0] + bed.rows("select count(*) from relet.finished")[0][0]
        )
        assert started == 4


@pytest.mark.slow
def test_new_concurrency_limit_counts_jobs_that_a_worker_is_claiming_at_that_moment(bed: Bed):
    scene = LimitScenario(bed, None)
    limit: Callable[[Store], object] = lambda store: store.limit_queue("default", QueueRule(LIMIT), "ann")  # noqa: E731
    for answers in race(scene, partial(scene.blind, scene.mine), limit):
        assert bed.rows("select count(*) from relet.running where counted is null") == [(0,)]
        turned = answers[0]
        assert isinstance(turned, TurnResult)
        assert drained(scene) == max(LIMIT, 2 + len(turned.claims))


@pytest.mark.slow
def test_job_claimed_while_a_concurrency_limit_is_being_created_counts_against_that_limit(bed: Bed):
    scene = LimitScenario(bed, None)
    limit: Callable[[Store], object] = lambda store: store.limit_queue("default", QueueRule(LIMIT), "ann")  # noqa: E731
    for answers in race(scene, limit, partial(scene.blind, scene.theirs)):
        assert bed.rows("select count(*) from relet.running where counted is null") == [(0,)]
        turned = answers[1]
        assert isinstance(turned, TurnResult)
        assert drained(scene) == max(LIMIT, 2 + len(turned.claims))


@pytest.mark.slow
@pytest.mark.parametrize("most", [1, 2, 5])
def test_concurrency_limit_changed_during_a_claim_applies_to_the_following_claims(bed: Bed, most: int):
    scene = LimitScenario(bed, QueueRule(LIMIT))
    change: Callable[[Store], object] = lambda store: store.limit_queue("default", QueueRule(most), "ann")  # noqa: E731
    for _ in race(scene, partial(scene.turn, scene.mine, most=10, settles=True, reports_progress=True), change):
        before = scene.running()
        assert drained(scene) == max(most, before)


@pytest.mark.slow
def test_removed_and_recreated_limit_counts_all_running_jobs(bed: Bed):
    scene = LimitScenario(bed, QueueRule(LIMIT))

    def again(store: Store) -> None:
        store.limit_queue("default", QueueRule(), "ann")
        store.limit_queue("default", QueueRule(LIMIT), "ann")

    for _ in race(scene, partial(scene.turn, scene.mine, most=10, settles=True, reports_progress=True), again):
        assert bed.rows("select count(*) from relet.running where counted is null") == [(0,)]
        before = scene.running()
        assert drained(scene) == max(LIMIT, before), "claims between the two changes had no limit"


@pytest.mark.slow
def test_concurrency_limit_stays_accurate_when_jobs_are_claimed_during_crash_recovery(bed: Bed):
    scene = LimitScenario(bed, QueueRule(LIMIT))
    reclaim: Callable[[Store], object] = lambda store: store.reclaim(scene.theirs.id, "killed")  # noqa: E731
    for _ in race(scene, partial(scene.turn, scene.mine, most=10, reports_progress=True), reclaim):
        assert drained(scene) == LIMIT


def test_only_jobs_that_were_actually_claimed_count_against_the_rate_limit(bed: Bed):
    """A claim request is sent again when its reply was lost. Only the jobs that were really claimed count."""
    scene = LimitScenario(bed, QueueRule(rates=parse_rates("5/min")))
    for _ in range(3):
        scene.turn(scene.mine, scene.mine.store, most=1)
    assert scene.running() == 5
    assert scene.turn(scene.mine, scene.mine.store).claims == ()
    bed.advance(62 * SECOND)
    assert len(scene.turn(scene.mine, scene.mine.store).claims) == 1
