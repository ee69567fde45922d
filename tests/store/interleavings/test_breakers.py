"""Race circuit breaker operations. No outcome report may be lost, and the probe limit must hold."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count

import pytest

from relet.clock import SECOND
from relet.job.job import Claim
from relet.job.outcome import Ended
from relet.job.settlement import Settle
from relet.rules.limits.breaker import BreakerRule, BreakerState
from relet.store.port.rows import BreakerRow
from relet.store.port.store import Store
from relet.store.port.values import BreakerReport, JobUpdates, ProbeOutcome
from tests.store.beds import Bed, PostgresBed, memory_bed
from tests.store.helpers import IDS, Worker, decide, news, put
from tests.store.interleavings.stepping import Interruption, Stepper, interleave
from tests.store.invariants import check_invariants

NAME, COOL = "task:t", 10 * SECOND
Act = Callable[[Store], object]


class ProbeScenario:
    """A half-open breaker that allows `probes` probes and has one in flight, with three workers that request more."""

    def __init__(self, bed: Bed, probes: int) -> None:
        if isinstance(bed, PostgresBed):
            bed.rows(f"alter database {bed.name} set deadlock_timeout = '30ms'")
        self.bed, self.probes = bed, probes
        store = bed.open()
        put(store, *news(8))
        store.declare_breakers({NAME: BreakerRule(2, cool_us=COOL, probes=probes)}, "code")
        store.report_outcomes([BreakerReport(NAME, (-2,))])
        bed.advance(COOL)
        self.mine, self.theirs, self.third = (Worker(bed.open(), name) for name in ("mine", "theirs", "third"))
        (self.claim,) = self.probe(self.theirs, self.theirs.store)
        bed.save()

    def probe(self, worker: Worker, store: Store) -> object:
        return store.claim_probe(worker.id, worker.want(5), (NAME,)).turned.claims

    def call(self, store: Store) -> object:
        return store.request_probe(NAME, IDS.session(), COOL)

    def report_probe(self, store: Store, *, passed: bool) -> object:
        verdict = ProbeOutcome(self.claim.job_id, self.claim.epoch, passed)
        return store.report_outcomes([BreakerReport(NAME, (), (verdict,), "E: still")])

    def settle(self, store: Store) -> object:
        return store.turn(self.theirs.id, [decide(self.claim, Ended.SNOOZE, delay_us=SECOND)], JobUpdates(), None)

    def row(self) -> BreakerRow:
        found = self.third.store.insights.breaker(NAME)
        assert found is not None
        return found

    def more(self) -> int:
        """Request probes with the third worker, one at a time, and return how many it gets."""
        return sum(bool(self.probe(self.third, self.third.store)) for _ in range(self.probes + 2))


@pytest.fixture(params=["postgres", "memory"])
def bed(request: pytest.FixtureRequest) -> Iterator[Bed]:
    """Provide an empty database on PostgreSQL or in-memory SQLite."""
    made = request.getfixturevalue("racing_bed") if request.param == "postgres" else memory_bed()
    yield made
    made.close()


def race(scene: ProbeScenario | SnoozeScenario, mine: Act, theirs: Act) -> Iterator[None]:
    """Run `theirs` before each statement of `mine`, and yield after each race."""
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
        yield


@pytest.mark.slow
@pytest.mark.parametrize("probes", [1, 2, 3])
def test_racing_workers_start_no_more_trial_jobs_than_a_half_open_breaker_allows(bed: Bed, probes: int):
    scene = ProbeScenario(bed, probes)
    for _ in race(scene, partial(scene.probe, scene.mine), partial(scene.probe, scene.theirs)):
        assert scene.row().out == min(3, probes)
        scene.more()
        assert scene.row().out == probes


@pytest.mark.slow
def test_trial_jobs_and_trial_calls_share_the_limit_of_a_half_open_breaker(bed: Bed):
    scene = ProbeScenario(bed, 2)
    for _ in race(scene, scene.call, partial(scene.probe, scene.theirs)):
        assert (scene.row().out, scene.more()) == (2, 0)


@pytest.mark.slow
@pytest.mark.parametrize("passed", [True, False])
def test_breaker_does_not_lose_a_trial_result_to_a_concurrent_claim(bed: Bed, passed: bool):
    scene = ProbeScenario(bed, 2)
    report = partial(scene.report_probe, passed=passed)
    for mine, theirs in (
        (partial(scene.probe, scene.mine), report),
        (report, lambda store: scene.probe(scene.theirs, store)),
    ):
        for _ in race(scene, mine, theirs):
            row = scene.row()
            if passed:
                assert (row.status.proved, row.status.state(scene.third.store.now())) == (1, BreakerState.HALF_OPEN)
                scene.more()
                assert scene.row().out == 1, "one has succeeded, one more may"
            else:
                assert (row.status.trips, scene.more()) == (2, 0)


@pytest.mark.slow
def test_circuit_breaker_starts_one_new_trial_job_when_the_first_is_postponed(bed: Bed):
    scene = ProbeScenario(bed, 1)
    for _ in race(scene, partial(scene.probe, scene.mine), scene.settle):
        scene.more()
        assert scene.row().out == 1


@pytest.mark.slow
def test_breaker_can_be_closed_manually_while_a_worker_is_claiming_a_trial_job(bed: Bed):
    scene = ProbeScenario(bed, 2)
    for _ in race(scene, partial(scene.probe, scene.mine), lambda store: store.close_breaker(NAME, "ann")):
        assert (scene.row().status.opened_at, scene.more()) == (None, 0)


def test_concurrent_failure_reports_are_both_counted(bed: Bed):
    scene = ProbeScenario(bed, 1)
    scene.third.store.close_breaker(NAME, "ann")
    bed.rows("delete from relet.saved_breaker")
    bed.rows("insert into relet.saved_breaker select * from relet.breaker")
    report: Act = lambda store: store.report_outcomes([BreakerReport(NAME, (-1,), (), "E: broken")])  # noqa: E731
    for _ in race(scene, report, report):
        assert (scene.row().status.trips, scene.row().status.because) == (2, "2 failures in a row")


# ── Jobs that were snoozed by a breaker around a call ──
CALL, LATER = "stripe", 1_800 * SECOND


class SnoozeScenario:
    """An open breaker around a call, two jobs that it has snoozed, and a running job that has just hit the breaker."""

    def __init__(self, bed: Bed) -> None:
        if isinstance(bed, PostgresBed):
            bed.rows(f"alter database {bed.name} set deadlock_timeout = '30ms'")
        self.bed = bed
        store = bed.open()
        store.declare_breakers({CALL: BreakerRule(2, cool_us=COOL)}, "code")
        store.open_breaker(CALL, "ann", "")
        put(store, *news(3))
        self.mine, self.theirs = Worker(bed.open(), "mine"), Worker(bed.open(), "theirs")
        first, second, self.claim = self.theirs.claim(3)
        self.theirs.settle(self._settle(first), self._settle(second))
        self.waits = first.job_id
        bed.save()

    def _settle(self, claim: Claim) -> Settle:
        return decide(claim, Ended.SNOOZE, delay_us=LATER, breaker=CALL)

    def meet(self, store: Store) -> object:
        return store.turn(self.theirs.id, [self._settle(self.claim)], JobUpdates(), None)

    def close(self, store: Store) -> object:
        return store.close_breaker(CALL, "bob")

    def cancel(self, store: Store) -> object:
        return store.cancel(self.waits, "", "bob", SECOND)

    def promote(self, store: Store) -> object:
        return store.promote(10)

    def due(self) -> list[int]:
        """Run the promotion task once more, and return the time until each scheduled job is due."""
        store = self.mine.store
        store.promote(10)
        return [at - store.now() for (at,) in self.bed.rows("select run_at from relet.scheduled")]


@pytest.mark.slow
def test_closing_a_circuit_breaker_wakes_the_postponed_jobs_despite_concurrent_writes(bed: Bed):
    scene = SnoozeScenario(bed)
    for mine, theirs, waiting in (
        (scene.close, scene.meet, 3),
        (scene.meet, scene.close, 3),
        (scene.close, scene.promote, 2),
        (scene.close, scene.cancel, 1),
        (scene.cancel, scene.close, 1),
        (scene.promote, scene.close, 2),
    ):
        for _ in race(scene, mine, theirs):
            assert scene.due() == [SECOND] * waiting
