"""A retry with dependents restores the jobs that the failure has cancelled."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from relet import App, Job, Reject, State, chain, group
from relet.errors import NotFound, Refused
from relet.store.dependencies.consequences import MAX_CHILDREN_NOTIFIED
from tests.combinations.sequences import Stage
from tests.combinations.worker import SteppedHarness
from tests.store.invariants import check_invariants


class Shop:
    """An app whose task fails at its first run if its name starts with "bad"."""

    def __init__(self, stage: Stage) -> None:
        self.app = App("sqlite:///unused.db")
        self.ran: list[str] = []
        failed: set[str] = set()

        @self.app.task(name="step")
        def step(name: str) -> str:
            if name.startswith("bad") and name not in failed:
                failed.add(name)
                raise Reject(name)
            self.ran.append(name)
            return f"after {name}"

        self.step = step
        self.bed, clock = stage._empty_store()
        self.harness = SteppedHarness(self.app, self.bed, clock)

    def work(self) -> list[str]:
        self.harness.run_until_idle()
        self.harness.check_nothing_to_repair()
        check_invariants(self.bed)
        return self.ran

    def run_chain(self, *steps: Any) -> list[Job[Any]]:
        jobs = chain(*(self.step.call(step) if isinstance(step, str) else step for step in steps)).enqueue()
        self.work()
        return jobs


@pytest.fixture
def shop(stage: Stage) -> Iterator[Shop]:
    shop = Shop(stage)
    with shop.harness:
        yield shop
    shop.bed.close()


def test_chain_goes_on_and_passes_its_results(shop: Shop):
    first, _, last = shop.run_chain("bad", shop.step.partial(), shop.step.partial())
    assert first.retry(dependents=True) == 0
    assert shop.work() == ["bad", "after bad", "after after bad"]
    assert "restored" in last.logs[0].message


def test_plain_retry_says_how_many_jobs_stay_cancelled(shop: Shop, caplog: pytest.LogCaptureFixture):
    first, *_ = shop.run_chain("bad", "b", "c")
    assert shop.app.dead.retry(first.id) == 2
    assert "leaves 2 dependent jobs cancelled" in caplog.text
    assert shop.work() == ["bad"]


@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("in_batch", [False, True])
def test_dependents_can_be_restored_after_a_plain_retry(shop: Shop, has_run: bool, in_batch: bool):
    if in_batch:
        with shop.app.batch("import", on_success=shop.step.call("after bad")) as batch:
            batch.add(shop.step.call("bad"))
        shop.work()
    else:
        shop.run_chain("bad", shop.step.partial())
    (letter,) = shop.app.dead.list()
    assert shop.app.dead.retry(letter.id) == 1
    if has_run:
        shop.work()
    assert shop.app.dead.retry(letter.id, dependents=True) == 0
    assert shop.work() == ["bad", "after bad"]
    with pytest.raises(NotFound):
        shop.app.dead.retry(letter.id, dependents=True)


def test_dependents_of_a_cancelled_job_are_not_restored(shop: Shop):
    first, _ = shop.run_chain("bad", "b")
    first.retry()
    first.cancel()
    with pytest.raises(NotFound):
        first.retry(dependents=True)
    assert shop.work() == []


def test_job_that_an_operator_cancelled_stays_cancelled(shop: Shop):
    first, _, third, _ = chain(*map(shop.step.call, ("bad", "b", "c", "d"))).enqueue()
    third.cancel()
    shop.work()
    first.retry(dependents=True)
    assert shop.work() == ["bad", "b"]


@pytest.mark.parametrize("first", [0, 1])
def test_job_with_two_dead_parents_returns_with_the_last(shop: Shop, first: int):
    jobs = shop.run_chain(group(shop.step.call("bad1"), shop.step.call("bad2")), "sum")
    assert jobs[first].retry(dependents=True) == 1
    shop.work()
    assert jobs[1 - first].retry(dependents=True) == 0
    assert shop.work()[2:] == ["sum"]


def test_concurrent_retries_restore_a_common_child_once(shop: Shop):
    *parents, _ = shop.run_chain(group(shop.step.call(f"bad{n}") for n in range(3)), "sum")
    stores = {job.id.bytes: shop.bed.open() for job in parents}
    with ThreadPoolExecutor() as pool:
        assert all(pool.map(lambda job_id: stores[job_id].retry_dead(job_id, None, "ann", dependents=True), stores))
    assert shop.work()[3:] == ["sum"]


def test_batch_succeeds_without_repeating_its_other_callbacks(shop: Shop):
    call = shop.step.call
    with shop.app.batch(on_success=call("success"), on_failure=call("failure"), on_complete=call("end")) as batch:
        batch.add_many([*chain(call("bad1"), call("b")), call("bad2")])
    assert sorted(shop.work()) == ["end", "failure"]
    assert shop.app.dead.retry_all(dependents=True) == 2
    assert shop.work()[2:] == ["bad1", "bad2", "b", "success"]
    assert (batch.progress().succeeded, batch.progress().cancelled) == (3, 0)


def test_restored_job_keeps_its_start_time_and_loses_its_expiry(shop: Shop):
    later = shop.step.options(delay="1h", expires="2h")
    first, second = shop.run_chain("bad", later.call("later"))
    first.retry(dependents=True)
    shop.work()
    assert second.state is State.SCHEDULED
    shop.harness.advance("3h")
    assert shop.work() == ["bad", "later"]


@pytest.mark.parametrize("keys", [{"order": "k"}, {"order": "k", "order_on_dead": "continue"}, {"unique": "k"}])
def test_chain_with_one_key_goes_on(shop: Shop, keys: dict[str, Any]):
    first, _ = shop.run_chain(*map(shop.step.options(**keys).call, ("bad", "b")))
    first.retry(dependents=True)
    assert shop.work() == ["bad", "b"]


@pytest.mark.parametrize("line", ["R1 x", "x R1", "x R1 y", "R1 x R2 y R3", "x y R1 R2 z"])
def test_restored_jobs_return_to_their_places_in_the_line(shop: Shop, line: str):
    """Each job whose name starts with "R" depends on the failing job, and so is cancelled and restored."""
    ordered = shop.step.options(order="k")
    calls = [parent := ordered.call("bad")]
    for name in line.split():
        call = ordered.call(name)
        if name.startswith("R"):
            call = parent = call.after(parent)
        calls.append(call)
    first, *others = shop.app.enqueue_many(calls)
    assert shop.work() == []
    assert [job.state is State.CANCELLED for job in others] == [name.startswith("R") for name in line.split()]
    ordered.enqueue("later")
    first.retry(dependents=True)
    ordered.enqueue("latest")
    assert shop.work() == ["bad", *line.split(), "later", "latest"]


def test_restored_job_stays_behind_its_parent_at_the_end_of_the_line(shop: Shop):
    ordered = shop.step.options(order="k", order_on_dead="continue")
    first, _ = shop.run_chain(ordered.call("bad"), ordered.call("child"))
    ordered.options(delay="1h").enqueue("head")
    ordered.enqueue("x")
    shop.work()
    first.retry()
    first.retry(dependents=True)
    shop.harness.advance("2h")
    ran = shop.work()
    assert ran.index("bad") < ran.index("child")


def test_taken_unique_key_refuses_the_whole_retry_but_not_others(shop: Shop):
    unique = shop.step.options(unique="k")
    jobs = shop.run_chain("bad1", "b", unique.call("c"))
    shop.run_chain("bad2", "d")
    unique.enqueue("rival")
    with pytest.raises(Refused, match="needs the unique key"):
        jobs[0].retry(dependents=True)
    assert shop.app.dead.retry_all(dependents=True) == 1
    assert [job.state for job in jobs] == ["dead", "cancelled", "cancelled"]
    assert shop.work() == ["rival", "bad2", "d"]


def test_job_whose_other_parent_was_deleted_stays_cancelled(shop: Shop):
    good, bad, _ = shop.run_chain(group(shop.step.call("good"), shop.step.call("bad")), "sum")
    shop.app.jobs.delete(good.id)
    assert bad.retry(dependents=True) == 1


def test_undoing_a_bulk_retry_cancels_the_dependents_again(shop: Shop):
    _, second = shop.run_chain("bad", "b")
    action = shop.app.bulk.start("retry", state="dead", dependents=True)
    assert second.state is State.WAITING
    shop.app.bulk.undo(action.id)
    assert second.state is State.CANCELLED


@pytest.mark.slow
def test_retry_stops_a_cancellation_that_is_still_spreading(shop: Shop):
    call = shop.step.call
    jobs = chain(call("bad"), call("b"), group(call("c") for _ in range(MAX_CHILDREN_NOTIFIED + 5))).enqueue()
    claim = shop.harness.claim()
    assert claim is not None
    shop.harness.run(claim)[0].settle()
    assert jobs[-1].state is State.WAITING
    jobs[0].retry(dependents=True)
    shop.harness.maintain()
    assert shop.app.jobs.list(state="cancelled") == []
