"""A schedule's job for one due time has the same id in a restored store, and in no other."""

from uuid import UUID

from relet.clock import HOUR, SECOND
from relet.job.state import State
from relet.rules.schedules.schedule import ScheduleKind
from relet.runtime.clock import derived_id, time_of_id
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_backfill import backfill
from tests.store.contract.test_schedule_overlap import run_one_at_a_time
from tests.store.contract.test_schedules import declare, fire, manual_worker, run, schedule, state


def fired_ids(store: Store) -> list[bytes]:
    return [firing.job_id for firing in fire(store).fired]


def test_derived_ids_do_not_change_between_releases():
    assert (
        str(UUID(bytes=derived_id(1_700_000_000 * SECOND, "store", "rapport d'été", 1)))
        == "018bcfe5-6800-7c58-889b-ac586f18ffd8"
    )


def test_restored_store_gives_due_times_the_same_ids_however_late_it_fires_them(store: Store, bed: Bed):
    declare(store, *(schedule(name, every=3600, catchup=5, overlap="allow") for name in ("bill", "mail")))
    bed.save()
    on_time = fired_ids(store)
    bed.advance(HOUR)
    on_time += fired_ids(store)

    bed.restore()
    bed.advance(HOUR + 600 * SECOND)

    assert sorted(fired_ids(store)) == sorted(set(on_time))
    assert [time_of_id(job_id) for job_id in on_time] == [BEGINNING] * 2 + [BEGINNING + HOUR] * 2
    assert {UUID(bytes=job_id).version for job_id in on_time} == {7}


def test_another_store_gives_the_same_due_time_another_id(store: Store, bed: Bed):
    declare(store, schedule())
    bed.save()
    production = fired_ids(store)

    bed.restore()
    origin = store.insights.origin()
    bed.rows("update relet.origin set name = 'copy-staging'")
    staging = fired_ids(store)
    bed.rows(f"update relet.origin set name = '{origin}'")  # Later tests use the same database.

    assert staging not in ([], production)


def test_schedule_fires_although_the_origin_was_deleted(store: Store, bed: Bed):
    declare(store, schedule())
    origin = store.insights.origin()
    bed.rows("delete from relet.origin")
    try:
        assert (len(fired_ids(store)), store.insights.origin()) == (1, "")
    finally:
        bed.rows(f"insert into relet.origin (name) values ('{origin}')")


def test_backfill_of_a_due_time_is_new_work(store: Store, bed: Bed):
    declare(store, schedule())
    bed.save()
    (due,) = fired_ids(store)

    bed.restore()
    bed.advance(SECOND)
    (again,) = backfill(store, BEGINNING, BEGINNING + 1).fired

    assert again.job_id != due


def test_due_time_gets_a_fresh_id_if_its_job_still_exists(store: Store, bed: Bed):
    report = schedule(kind=ScheduleKind.SCHEDULE)
    declare(store, report)
    fire(store)
    first = run(store, manual_worker(store))
    store.delete_schedule("report")
    bed.rows("delete from relet.firing")

    declare(store, report)
    (second,) = fired_ids(store)

    assert (state(store, first), state(store, second)) == (State.SUCCEEDED, State.READY)


def test_late_run_stays_behind_a_backfill_whose_last_run_is_cancelled(store: Store, bed: Bed):
    declare(store, schedule(every=3600))
    bed.advance(3 * HOUR + 600 * SECOND)
    runs = [firing.job_id for firing in backfill(store, BEGINNING, BEGINNING + 3 * HOUR).fired]
    worker = manual_worker(store)
    first = worker.take()
    (late,) = fired_ids(store)
    assert late < runs[0]

    store.cancel(runs[2], "not needed", "ann", 0)
    store.resolve_dependencies(100)
    assert not worker.claim()

    worker.end(first)
    assert sorted(run_one_at_a_time(store, worker)) == [late, runs[1]]
