"""Test the cost of a claim and the fairness between thousands of queues.

All tests except the last use a dictionary as the store.
"""

from collections import Counter, defaultdict, deque

import pytest

from relet.clock import MS, SECOND
from relet.store.port.values import Lane
from relet.work.claiming.lanes import MAX_LANES, MAX_SPARSE_LANES, Lanes
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox
from tests.work.factories import claim


class Ready:
    """A simulated store of ready jobs by lane (queue and priority), and a worker that claims them.

    A claim takes 1 ms.
    """

    def __init__(self, lanes: Lanes, limit: int = 10) -> None:
        self.lanes = lanes
        self.limit = limit
        self.now = 0
        self.looked_at = 0
        self.asked = 0
        self.served: list[tuple[str, int]] = []
        self._ready: dict[str, dict[int, deque[int]]] = defaultdict(lambda: defaultdict(deque))
        self._count = 0

    def put(self, queue: str, rank: int = -1, times: int = 1) -> None:
        for _ in range(times):
            self._count += 1
            self._ready[queue][rank].append(self._count)

    @property
    def left(self) -> int:
        return sum(len(lane) for queue in self._ready.values() for lane in queue.values())

    def step(self, shut: frozenset[str] = frozenset()) -> int:
        """Refresh the list of lanes if that is due, claim once, and return the number of claimed jobs."""
        self.now += MS
        if self.lanes.fetch_at() <= self.now:
            found = [(name, rank) for name, queue in self._ready.items() for rank, lane in queue.items() if lane]
            self.asked += 1
            self.lanes.update(found, self.now, 10 + len(found) // 10)
        look = self.lanes.next(self.now, shut)
        assert len(look.lanes) <= (MAX_LANES if self.limit < 16 else MAX_SPARSE_LANES)
        assert not shut.intersection(lane.queue for lane in look.lanes)
        claims = [claim(n, queue=queue, rank=rank) for queue, rank, n in self._take(look.lanes)]
        self.served += [(one.queue, one.rank) for one in claims]
        if look.lanes:
            self.lanes.record_claim(look, claims, self.limit, None, self.now, 100)
        else:
            self.lanes.claim_skipped()
        return len(claims)

    def _take(self, lanes: tuple[Lane, ...]) -> list[tuple[str, int, int]]:
        taken: list[tuple[str, int, int]] = []
        for queue, rank, _ in lanes:
            if len(taken) == self.limit:
                break
            self.looked_at += 1
            lane = self._ready[queue][rank] if queue in self._ready else deque[int]()
            while lane and len(taken) < self.limit:
                taken.append((queue, rank, lane.popleft()))
        return taken


def lanes_scanned_per_job(queues: int) -> float:
    """Return how many lanes are scanned per job when each queue contains one job."""
    ready = Ready(Lanes({}, ["default"]))
    for n in range(queues):
        ready.put(f"tenant-{n}")
    while ready.left:
        ready.step()
    return ready.looked_at / queues


@pytest.mark.slow
def test_cost_of_finding_a_job_stays_about_the_same_with_thousands_of_queues() -> None:
    assert lanes_scanned_per_job(5_000) < 1.5 * lanes_scanned_per_job(100) < 10


def test_worker_polls_more_queues_at_once_when_they_are_nearly_empty() -> None:
    ready = Ready(Lanes({}, ["default"]), limit=100)
    for n in range(1000):
        ready.put(f"tenant-{n}")
    assert [ready.step() for _ in range(6)] == [16, 32, 64, 100, 100, 100]

    for n in range(1000):
        ready.put(f"tenant-{n}", times=100)
    ready.step()
    assert len(ready.lanes.next(ready.now).lanes) == MAX_LANES


def test_cost_of_finding_a_job_stays_low_with_a_thousand_different_priorities() -> None:
    ready = Ready(Lanes({}, ["default"]))
    for priority in range(1000):
        ready.put("default", rank=-priority)
    while ready.left:
        ready.step()
    assert ready.looked_at < 5000
    assert [rank for _, rank in ready.served[:50]] == list(range(-999, -949))


@pytest.mark.slow
def test_many_empty_queues_do_not_delay_a_job_in_a_new_queue() -> None:
    ready = Ready(Lanes({}, ["default"]))
    for n in range(1000):
        ready.put(f"tenant-{n}")
    while ready.left:
        ready.step()
    for n in range(20):
        ready.put(f"new-{n}")
        steps = 1
        while not ready.step():
            steps += 1
        assert steps <= 3


def test_new_job_in_a_recently_emptied_queue_is_claimed_on_the_next_poll() -> None:
    ready = Ready(Lanes({}, ["default"]))
    for n in range(100):
        ready.put(f"tenant-{n}")
    while ready.left:
        ready.step()
    for _ in range(50):
        ready.put("tenant-99")
        assert ready.step() == 1


@pytest.mark.slow
def test_busy_queue_is_not_starved_by_endless_new_queues() -> None:
    """Each step adds more new queues than a worker can serve."""
    ready = Ready(Lanes({}, ["default"]), limit=1)
    for n in range(20):
        ready.put(f"old-{n}")
    ready.put("large", times=10_000)
    for n in range(1500):
        ready.put(f"order-{2 * n}")
        ready.put(f"order-{2 * n + 1}")
        ready.step()
    served = Counter(queue for queue, _ in ready.served)
    assert served["large"] >= 2
    assert len(served) > 1000


@pytest.mark.slow
def test_many_busy_queues_are_served_in_proportion_to_weight() -> None:
    ready = Ready(Lanes({"gold": 5, "*": 1}))
    for name in ("gold", *(f"tenant-{n}" for n in range(45))):
        ready.put(name, times=10_000)
    while ready.now < 2 * SECOND:
        ready.step()
    served = Counter(queue for queue, _ in ready.served)
    assert len(served) == 46
    others = [count for queue, count in served.items() if queue != "gold"]
    assert max(others) <= 1.2 * min(others)
    assert 4 * min(others) <= served["gold"] <= 6 * max(others)


def test_high_priority_job_is_claimed_first_in_its_queue_even_when_many_queues_are_busy() -> None:
    ready = Ready(Lanes({}, ["default"]))
    for n in range(50):
        ready.put(f"tenant-{n}", times=1000)
    for _ in range(60):
        ready.step()
    ready.put("tenant-7", rank=-3)
    before = len(ready.served)
    while ("tenant-7", -3) not in ready.served:
        ready.step()
    assert all(queue != "tenant-7" for queue, _ in ready.served[before : ready.served.index(("tenant-7", -3))])


def test_blocked_queue_is_served_again_once_unblocked() -> None:
    ready = Ready(Lanes({}, ["default"]))
    for n in range(40):
        ready.put(f"tenant-{n}", times=100)
    for _ in range(200):
        ready.step(frozenset({"tenant-3"}))
    assert "tenant-3" not in {queue for queue, _ in ready.served}
    before = len(ready.served)
    for _ in range(45):
        ready.step()
    assert "tenant-3" in {queue for queue, _ in ready.served[before:]}


@pytest.mark.slow
def test_worker_finishes_the_jobs_of_a_very_large_number_of_queues(any_sandbox: Sandbox) -> None:
    count = 3 * MAX_LANES
    tasks.app.enqueue_many(tasks.add.options(queue=f"q{n}").call(n, 1) for n in range(count))
    worker = any_sandbox.worker(slots=100)
    until(lambda: worker.status().jobs_completed == count, 60)
