"""The problem about dead workers names a task that has also crashed a process of its own."""

from contextlib import closing

import pytest

from tests.problems.incidents import LEASE_US, Shop
from tests.store.beds import Bed
from tests.support.units import MINUTE, SECOND
from tests.support.worker_steps import manual_worker_for, run_and_end_as


def lost_workers(shop: Shop) -> list[str]:
    return [problem.what for problem in shop.problems() if problem.kind == "worker_lost"]


@pytest.mark.parametrize(("alone", "is_named"), [("crash", True), ("failure", False)])
def test_task_is_named_once_it_has_crashed_alone(bed: Bed, alone: str, is_named: bool):
    with closing(Shop(bed)) as shop:
        shop.add("work")
        shop.add("post", "ledger")
        with closing(manual_worker_for(shop.app, lease_us=LEASE_US)) as dying:
            assert dying.claim(["work"])
            assert dying.claim(["post"])
            shop.store.reclaim(dying.session_id, "killed by SIGSEGV")
        shop.advance(SECOND)
        (unexplained,) = lost_workers(shop)

        for task, ended in (("work", alone), ("post", "success")):
            run_and_end_as(shop.worker, task, ended)

        suffix = "; work ran there, and has also crashed a process of its own" if is_named else ""
        assert lost_workers(shop) == [unexplained + suffix]
        shop.advance(16 * MINUTE)
        assert lost_workers(shop) == []
