"""Test that a job which waits for another job lends its slot to that job."""

import asyncio
from pathlib import Path

import pytest

from relet import App, Context
from relet.clock import SECOND, Rng
from relet.errors import JobFailed, ResultTimeout
from relet.store.port.values import ReadyPosition
from relet.testing import relet_test
from relet.work.claiming.config import WorkerConfig
from relet.work.claiming.queue_limits import WorkerLimits
from relet.work.claiming.slot_lending import FIRST_DELAY_US, WARN_AFTER_ATTEMPTS, SlotLending


@pytest.fixture
def app(shared_url: str) -> App:
    return App(shared_url)


@pytest.mark.slow
def test_tasks_that_wait_for_their_subtasks_do_not_deadlock_when_all_worker_slots_are_taken(app: App) -> None:
    @app.task(name="fib")
    def fib(n: int) -> int:
        return n if n < 2 else fib.enqueue(n - 1).result() + fib.enqueue(n - 2).result()

    @app.task(name="afib")
    async def afib(n: int) -> int:
        if n < 2:
            return n
        jobs = [await afib.aenqueue(n - 1), await afib.aenqueue(n - 2)]
        return sum(await asyncio.gather(*(job.aresult() for job in jobs)))

    with app.worker(slots=2, poll="50ms"):
        jobs = [task.enqueue(4) for task in (fib, afib, fib)]
        assert [job.result("60s") for job in jobs] == [3, 3, 3]


def test_task_can_wait_for_batches_and_dependent_jobs_on_a_single_slot_worker(app: App) -> None:
    @app.task(name="part")
    def part(n: int) -> int:
        return n

    @app.task(name="whole")
    def whole() -> int:
        first = part.enqueue(1)
        with app.batch("parts") as batch:
            batch.add_many([part.call(n) for n in range(3)])
        batch.wait()
        return part.options(after=first).enqueue(2).result()

    with app.worker(slots=1, poll="50ms"):
        assert whole.enqueue().result("60s") == 2


def test_job_can_watch_another_job_finish_on_a_worker_with_one_slot(app: App) -> None:
    @app.task(name="part")
    def part() -> None: ...

    @app.task(name="whole", timeout="20s", retry=1)
    async def whole() -> bool:
        job = await part.aenqueue()
        return "succeeded" in [event.state async for event in job.events()]

    with app.worker(slots=1, poll="50ms"):
        assert whole.enqueue().result("60s")


@pytest.mark.slow
@pytest.mark.parametrize("rerun", [False, True])
def test_unique_job_that_would_wait_for_itself_fails_instead_of_hanging(app: App, rerun: bool) -> None:
    @app.task(name="crawl", unique="site", rerun=rerun, retry=1)
    def crawl(page: int) -> None:
        if page == 1:
            following = crawl.enqueue(2)
            with pytest.raises(ResultTimeout):
                following.result(0.001)
            following.result()

    with app.worker(poll="50ms"), pytest.raises(JobFailed, match="would wait for itself"):
        crawl.enqueue(1).result("60s")


@pytest.mark.slow
def test_job_in_a_child_process_can_wait_for_another_job_on_a_one_slot_worker(tmp_path: Path, shared_url: str) -> None:
    from tests.work import waiting_tasks

    waiting_tasks.app._switch_store(shared_url)
    with waiting_tasks.app.worker(slots=1, poll="50ms"):
        assert waiting_tasks.apart.enqueue(3).result("60s") == 4
    waiting_tasks.app.close()


@pytest.mark.slow
def test_worker_stays_within_its_concurrency_while_tasks_wait_for_subtasks(app: App) -> None:
    at_work: list[int] = []
    most: list[int] = []

    @app.task(name="part")
    async def part() -> None:
        at_work.append(1)
        most.append(len(at_work))
        await asyncio.sleep(0.02)
        at_work.pop()

    @app.task(name="whole")
    async def whole() -> None:
        jobs = await app.aenqueue_many([part.call() for _ in range(4)])
        for job in jobs:
            await job.aresult()

    with app.worker(slots=3, poll="50ms"):
        for job in [whole.enqueue() for _ in range(5)]:
            job.result("60s")
    assert max(most) <= 3


@pytest.mark.parametrize("shared_url", ["sqlite"], indirect=True)  # The harness has a store of its own.
def test_task_that_waits_for_another_job_fails_in_the_test_harness(app: App) -> None:
    @app.task(name="part")
    def part() -> None: ...

    @app.task(name="whole", retry=1)
    def whole(ctx: Context) -> None:
        part.enqueue().result()

    with relet_test(app) as t:
        job = whole.enqueue()
        t.run_until_idle()
        with pytest.raises(JobFailed, match="inline"):
            job.result()


def test_subtask_is_reported_as_blocked_after_repeated_failures_to_claim_it() -> None:
    terms = WorkerConfig(slots=1, tasks=("part",))
    lending, limits = SlotLending(terms), WorkerLimits(SECOND, Rng(0))
    lending.wait({(b"w", 1): (b"p",)}, 0)
    now = 0
    for _ in range(WARN_AFTER_ATTEMPTS):
        assert lending.next(b"s", lending.lendable_slots(1), now) is not None
        assert lending.next(b"s", lending.lendable_slots(1), now) is None
        want = lending.claim_request([ReadyPosition(b"p", "default", 0, 7, "part")], limits, terms.tasks)
        assert want is not None
        assert want.lanes[0].after == 6
        now = lending.check_at()
    assert [place.job_id for place in lending.blocked_jobs] == [b"p"]
    assert now > WARN_AFTER_ATTEMPTS * FIRST_DELAY_US
    assert lending.lendable_slots(2) == 0


@pytest.mark.parametrize(
    ("queue", "task", "is_claimed"),
    [("mail", "send", True), ("*", "send", True), ("video", "send", False), ("mail", "other", False)],
)
def test_waiting_worker_claims_a_subtask_only_if_it_serves_that_queue_and_task(
    queue: str, task: str, is_claimed: bool
) -> None:
    lending = SlotLending(WorkerConfig(queues={queue: 1}))
    awaited = ReadyPosition(bytes(16), "mail", -1, 7, "send")
    request = lending.claim_request([awaited], WorkerLimits(SECOND, Rng(0)), [task])
    assert (request is not None) is is_claimed
