"""Status, the dashboard and `relet why` name the line that blocks an event loop, and blame no job that only waits."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from starlette.testclient import TestClient

from tests.problems.blocked_loops import block, call_hangs
from tests.problems.incidents import LINE, report_block
from tests.problems.situations import ORDERED, BusyShop
from tests.problems.stated_waits import declare_queue
from tests.store.beds import Bed
from tests.support.units import HOUR, MINUTE


@pytest.fixture
def shop(bed: Bed) -> Iterator[BusyShop]:
    with closing(BusyShop(bed)) as made:
        yield made


@pytest.mark.parametrize("fields", [{}, {"options": ORDERED}], ids=["slots", "order key"])
def test_no_waiting_job_is_blamed_even_after_hours(shop: BusyShop, fields):
    call_hangs(shop, waiting=2, **fields)
    for _ in range(2):
        (problem,) = shop.problems()
        assert LINE in problem.what
        assert "restart the worker" in problem.next
        assert problem.effects
        assert not any("running" in effect or "idle" in effect for effect in problem.effects)
        shop.check_alerts(1, step_us=2 * HOUR)


def test_queue_is_not_called_idle_after_the_blocker_was_abandoned(shop: BusyShop):
    shop.add()
    blocker = shop.begin()
    block(shop, blocker)
    shop.finish(blocker)
    shop.add()
    shop.play(7)

    (problem,) = shop.problems()
    assert problem.effects == ("1 job waits in queue default, and none has started for 7m",)


def test_plain_job_that_hangs_beside_a_blocked_loop_is_still_reported(shop: BusyShop):
    shop.add("charge")
    shop.begin("charge")
    call_hangs(shop)
    shop.check_alerts(1, step_us=2 * HOUR)

    assert [problem.key for problem in shop.problems()] == ["worker_hung:test/loop", "long_run:charge"]


def test_new_block_does_not_take_over_an_old_backlog(shop: BusyShop):
    declare_queue(shop, max_wait="1m")
    shop.enqueue(20)
    shop.play(10, lambda: shop.finish(shop.begin()))
    block(shop, shop.begin())
    shop.play(2)

    assert {problem.kind for problem in shop.problems()} == {"backlog", "worker_hung"}


def test_block_is_listed_after_a_minute_and_not_blamed_on_a_restarted_worker(shop: BusyShop):
    since_at = shop.store.now()
    report_block(shop, since_at)
    assert shop.problems() == []
    shop.advance(MINUTE)
    report_block(shop, since_at)
    assert len(shop.problems()) == 1

    shop.stop_worker()
    shop.restart_worker()

    assert shop.problems() == []


def test_why_tells_the_blocker_from_the_jobs_that_wait_for_it(shop: BusyShop):
    work = shop.app.tasks["work"]
    blocker, begun, ready, plain = work.enqueue(), work.enqueue(), work.enqueue(), shop.app.tasks["charge"].enqueue()
    shop.begin()
    shop.begin()
    report_block(shop, shop.store.now(), blocker.id.bytes)

    def why(job) -> str:
        return " ".join(shop.app.why(job.id))

    cause = f"worker test runs no async jobs: job {blocker.id} of work ({LINE}) has blocked its event loop"
    assert why(blocker).startswith(f"It is running, and {cause}")
    assert why(begun).startswith(f"It waits in its worker, because {cause}")
    assert why(ready).startswith(f"No worker can take it, because {cause}")
    assert "event loop" not in why(plain)
    shop.start_worker("second", slots=1)
    assert why(ready).startswith("Nothing is in its way: second should take it")


@pytest.mark.parametrize("engine", ["file"])
@pytest.mark.parametrize("page", ["/", "/workers", "/workers/test"])
def test_dashboard_names_the_line(shop: BusyShop, page: str):
    call_hangs(shop, minutes=2)
    with TestClient(shop.app.dashboard(open_to_all=True)) as client:
        assert LINE in client.get(f"/admin/workers{page}").text
