"""The number of worker processes follows the load, stays within its bounds, and does not oscillate."""

from itertools import count, pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relet.operations.demand import Load
from relet.supervise.autoscale import ESTIMATE_INTERVAL_US, RequestEstimate, Scaler, ScaleTo
from relet.supervise.program import Program, ProgramKind, Scaling
from relet.work.supervised.protocol import Phase, Report
from tests.support.units import MINUTE, MS, SECOND


class ScalerDriver:
    """A simulated program whose process slots are added and removed by its scaler, under a manual clock."""

    def __init__(self, least: int, most: int) -> None:
        self.program = Program(
            "mailer", ProgramKind.WORKER, ("relet", "worker"), instances=least, scaling=Scaling(most)
        )
        self.scaler = Scaler()
        self.now = 0
        self.busy = dict.fromkeys(range(1, least + 1), 0)
        """Number of running jobs in each process slot."""

    def reports(self, question: int = 0, wanted: int = 0) -> dict[int, Report]:
        return {
            slot: Report(Phase.READY, busy=busy, weighed=question if slot == min(self.busy) else 0, wanted=wanted)
            for slot, busy in self.busy.items()
        }

    def want(self, number: int, after_us: int = ESTIMATE_INTERVAL_US) -> int:
        """Answer the scaler's next estimate request with `number`, and return the resulting number of slots."""
        self.now += after_us
        ask = self.scaler.next(self.program, self.reports(), len(self.busy), self.now)
        assert isinstance(ask, RequestEstimate)
        answered = self.reports(ask.request.number, number)
        match self.scaler.next(self.program, answered, len(self.busy), self.now):
            case ScaleTo(slots, going):
                for slot in going:
                    del self.busy[slot]
                free = (slot for slot in count(1) if slot not in self.busy)
                while len(self.busy) < slots:
                    self.busy[next(free)] = 0
            case other:
                assert other is None
        return len(self.busy)


def test_autoscaler_scales_up_immediately_but_scales_down_only_after_the_cooldown() -> None:
    driver = ScalerDriver(1, 5)
    assert driver.want(3) == 3
    assert driver.want(9) == 5
    assert driver.want(0, MINUTE) == 5
    assert driver.want(2, 3 * MINUTE) == 5
    assert driver.want(0, MINUTE) == 2
    assert driver.want(0, 6 * MINUTE) == 1


def test_scaling_down_stops_the_least_busy_workers_first_and_the_newest_on_a_tie() -> None:
    driver = ScalerDriver(1, 4)
    driver.want(4)
    driver.busy = {1: 0, 2: 5, 3: 0, 4: 1}
    driver.want(2, 6 * MINUTE)
    assert driver.busy == {2: 5, 4: 1}


def test_autoscaler_keeps_the_worker_count_and_asks_again_when_no_load_estimate_arrives() -> None:
    driver = ScalerDriver(2, 4)
    first = driver.scaler.next(driver.program, driver.reports(), 2, 0)
    assert isinstance(first, RequestEstimate)
    assert driver.scaler.next(driver.program, driver.reports(), 2, ESTIMATE_INTERVAL_US - 1) is None
    second = driver.scaler.next(driver.program, driver.reports(), 2, ESTIMATE_INTERVAL_US)
    assert isinstance(second, RequestEstimate)
    late = driver.reports(first.request.number, 4)
    assert driver.scaler.next(driver.program, late, 2, ESTIMATE_INTERVAL_US) is None
    assert driver.scaler.next(driver.program, {}, 2, 9 * ESTIMATE_INTERVAL_US) is None  # no worker can give an estimate


estimates = st.lists(st.tuples(st.integers(ESTIMATE_INTERVAL_US, 3 * MINUTE), st.integers(0, 100)), max_size=40)


@pytest.mark.slow
@given(least=st.integers(1, 5), more=st.integers(1, 20), estimates=estimates)
def test_worker_count_stays_in_bounds_and_respects_cooldown(
    least: int, more: int, estimates: list[tuple[int, int]]
) -> None:
    driver, wanted = ScalerDriver(least, least + more), list[tuple[int, int]]()
    for pause, number in estimates:
        before, slots = len(driver.busy), driver.want(number, pause)
        wanted.append((driver.now, min(max(number, least), least + more)))
        assert wanted[-1][1] <= slots <= least + more  # scaling up is immediate
        if slots < before:
            cooldown_us = driver.program.scaling.cooldown_us
            assert all(number <= slots for at, number in wanted if driver.now - at < cooldown_us)


@pytest.mark.slow
@given(arriving=st.floats(0.1, 10), run=st.integers(10 * MS, 5 * SECOND), slots=st.integers(1, 20))
@settings(max_examples=30)
def test_steady_load_leads_to_stable_worker_count(arriving: float, run: int, slots: int) -> None:
    """Simulate half an hour of a queue in which jobs arrive at a constant rate."""
    driver, waiting, counts = ScalerDriver(1, 10_000), 0.0, list[int]()
    for _ in range(180):
        most = len(driver.busy) * slots * ESTIMATE_INTERVAL_US / run
        started = min(waiting + arriving * ESTIMATE_INTERVAL_US / SECOND, most)
        waiting += arriving * ESTIMATE_INTERVAL_US / SECOND - started
        running = min(len(driver.busy) * slots, round(started * run / ESTIMATE_INTERVAL_US))
        load = Load(int(waiting), running, run, int(waiting / arriving * SECOND))
        counts.append(driver.want(load.processes(slots, len(driver.busy))))
    assert waiting / arriving <= 45  # seconds that a job waits
    late = counts[len(counts) // 2 :]
    assert sum(before != after for before, after in pairwise(late)) <= 1
