"""Routines that a deploy removes, renames or moves to another module."""

from typing import Any

import pytest

from relet.clock import HOUR, MINUTE, SECOND
from relet.errors import Refused
from relet.job.outcome import Ended
from relet.operations.problems.find import find_problems
from relet.operations.problems.snapshot import read_snapshot
from relet.rules.schedules.schedule import Mode, ScheduleKind
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_schedule_trials import fail_until_disabled, fragile
from tests.store.contract.test_schedules import declare, fire, fired, manual_worker, row, run, schedule
from tests.store.helpers import LEASE_US, Worker


@pytest.mark.parametrize(
    ("workers", "fires"),
    [
        pytest.param([{"routines": ("renamed",)}], False, id="renamed"),
        pytest.param([{"routines": ()}, {"routines": ("report",)}], True, id="one-declares"),
        pytest.param([{"routines": (), "queues": ["mail"]}], True, id="queue-unserved"),
        pytest.param([{"routines": (), "queues": ["*"]}, {"queues": ["mail"]}], False, id="declared-on-other-queue"),
        pytest.param([{"tasks": ["t"]}], True, id="remote-knows-task"),
        pytest.param([{"tasks": ["other"]}], False, id="remote-lacks-task"),
    ],
)
def test_workers_of_the_queue_decide_whether_a_routine_fires(store: Store, workers: list[dict[str, Any]], fires: bool):
    declare(store, schedule(), schedule("added", kind=ScheduleKind.SCHEDULE))
    for fields in workers:
        manual_worker(store, **fields)
    assert sorted(fired(fire(store))) == (["added", "report"] if fires else ["added"])


def test_dormant_routine_keeps_its_due_time_and_goes_on_after_a_rollback(store: Store, bed: Bed):
    declare(store, schedule(every="1d"), schedule("other", cron="0 0 29 2 *"))
    due_at = row(store).due_at
    manual_worker(store, routines=("other",))
    Worker(store, routines=("report",))
    bed.advance(LEASE_US + HOUR)
    assert fire(store).left == ("report",)
    assert (row(store).state, row(store).due_at) == ("dormant", due_at)
    assert store.next_firing() == row(store, "other").due_at
    manual_worker(store, routines=("report",))
    assert store.next_firing() == due_at
    assert [firing.due_at for firing in fire(store).fired] == [due_at]


def test_draining_worker_counts_only_until_it_has_a_successor(store: Store):
    declare(store, schedule())
    store.request_worker_exit(manual_worker(store, routines=()).id, "drain")
    assert row(store).dormant
    store.request_worker_exit(manual_worker(store, routines=("report",)).id, "drain")
    assert not row(store).dormant
    manual_worker(store, routines=())
    assert row(store).dormant


def test_dormant_routine_gets_no_trial_run(store: Store, bed: Bed):
    fail_until_disabled(store, fragile(every="1h"))
    manual_worker(store, routines=())
    bed.advance(25 * HOUR)
    assert (store.next_firing(), fired(fire(store))) == (None, [])


def test_loop_of_a_dormant_continuous_routine_is_cancelled_and_not_replaced(store: Store, bed: Bed):
    declare(store, schedule(mode=Mode.CONTINUOUS))
    (loop,) = fire(store).fired
    manual_worker(store, routines=("renamed",))
    assert [surplus.job_id for surplus in store.trim_schedules(SECOND)] == [loop.job_id]
    bed.advance(MINUTE)
    assert fired(fire(store)) == []
    manual_worker(store, routines=("report",))
    assert fired(fire(store)) == ["report"]


def test_overdue_dormant_routine_with_a_waiting_run_is_one_warning(store: Store, bed: Bed):
    declare(store, schedule())
    fire(store)
    bed.advance(HOUR)
    manual_worker(store, tasks=["other"], routines=())
    assert row(store).state == "dormant"
    (problem,) = find_problems(read_snapshot(store))
    assert (problem.kind, problem.severity) == ("schedule_unrunnable", "warning")
    assert {effect.kind for effect in problem.effects} == {"no_capable_worker"}


def test_old_name_of_a_renamed_routine_can_be_deleted(store: Store):
    declare(store, schedule(), schedule("renamed"))
    manual_worker(store, routines=("renamed",))
    assert store.delete_schedule("report")
    with pytest.raises(Refused, match="would come back"):
        store.delete_schedule("renamed")


def test_ready_and_waiting_runs_follow_a_moved_routine(store: Store, bed: Bed):
    declare(store, schedule(catchup=2))
    bed.advance(MINUTE)
    runs = [firing.job_id for firing in fire(store).fired]
    declare(store, schedule(catchup=2, task="moved"))
    worker = manual_worker(store, tasks=["moved"], routines=("report",))
    assert store.rename_waiting_runs(10) == (2, 0)
    assert [run(store, worker), run(store, worker)] == runs


def test_retry_keeps_its_task_until_the_old_workers_leave(store: Store, bed: Bed):
    declare(store, schedule())
    fire(store)
    old = manual_worker(store)
    claim = old.take()
    declare(store, schedule(task="moved"))
    new = manual_worker(store, tasks=["moved"])
    assert store.rename_waiting_runs(10) == (0, 1)
    old.end(claim, Ended.FAILURE)
    assert store.rename_waiting_runs(10) == (0, 1)
    store.request_worker_exit(old.id, "drain")
    assert store.rename_waiting_runs(10) == (1, 0)
    bed.advance(HOUR)
    store.promote(10)
    retry = new.take()
    assert (retry.job_id, retry.task) == (claim.job_id, "moved")
