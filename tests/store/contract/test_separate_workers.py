"""What happens to one worker leaves the leases, capabilities and jobs of the other workers alone."""

import pytest
from msgspec.structs import replace

from relet.clock import SECOND
from relet.job.job import After
from relet.job.poison import TOO_MANY_SUSPICIONS
from relet.store.port.store import Store
from tests.store.beds import Bed, SqliteBed
from tests.store.helpers import IDS, LEASE_US, Worker, news, put, put_new


def reboot(bed: Bed) -> None:
    if not isinstance(bed, SqliteBed):
        pytest.skip("a server's clock goes on when its clients reboot")
    bed.clock.reboot()


def test_extending_the_lease_of_one_worker_does_not_extend_other_leases(store: Store, bed: Bed):
    extended, silent = Worker(store), Worker(store)
    bed.advance(LEASE_US - SECOND)
    assert store.extend_lease(extended.id, LEASE_US)
    bed.advance(SECOND)
    assert [gone.session_id for gone in store.reclaim_expired()] == [silent.id]


@pytest.mark.parametrize("event", ["exit", "lease expiry", "reboot"])
def test_lease_of_a_worker_that_is_gone_cannot_be_extended(store: Store, bed: Bed, event: str):
    worker = Worker(store)
    {"exit": worker.leave, "lease expiry": lambda: bed.advance(LEASE_US), "reboot": lambda: reboot(bed)}[event]()
    assert not store.extend_lease(worker.id, LEASE_US)
    row = store.insights.session(worker.id)
    assert row is not None
    assert not row.live


def test_changing_the_capabilities_of_one_worker_does_not_affect_other_workers(store: Store):
    worker, _ = Worker(store, "gpu"), Worker(store, "plain")
    store.set_session_offers(worker.id, ["gpu=yes"])
    assert [row.worker for row in store.insights.sessions() if "gpu=yes" in row.offers] == ["gpu"]


@pytest.mark.parametrize("has_exited", [True, False])
def test_sqlite_file_can_move_to_another_host_once_its_worker_is_gone(store: Store, bed: Bed, has_exited: bool):
    worker = Worker(store, host="one")
    if has_exited:
        worker.leave()
    else:
        bed.advance(LEASE_US)
    reboot(bed)
    assert Worker(store, host="two").renew().live


def test_worker_can_start_right_after_a_reboot_of_its_own_host(store: Store, bed: Bed):
    Worker(store)
    reboot(bed)
    assert Worker(store).renew().live


@pytest.mark.parametrize("state", ["ready", "waiting"])
def test_reconnecting_worker_clears_suspected_crashes_only_for_its_own_jobs(store: Store, state: str):
    jobs = [put_new(store, unique=key) for key in "ab"]
    workers = [Worker(store), Worker(store)]
    for worker in workers:
        worker.take()
    for worker in workers:
        store.reclaim(worker.id, "lease expired")
    if state == "waiting":
        parent = put_new(store, "parent")
        assert [put_new(store, unique=key, after=(After(parent),)) for key in "ab"] == jobs

    Worker(store, former=workers[0].id)

    rows = store.insights.jobs_by_id(jobs)
    assert [(rows[job_id].state, rows[job_id].suspicions) for job_id in jobs] == [(state, 0), (state, 1)]


def test_worker_crash_does_not_dead_letter_the_jobs_of_another_worker(store: Store, bed: Bed):
    """Those jobs are also suspected of crashing workers."""
    suspected, cancelled = put(store, *news(2))
    poison = put_new(store, "crasher")
    bed.rows(f"update relet.ready set suspicions = {TOO_MANY_SUSPICIONS - 1}")
    healthy, dying = Worker(store), Worker(store, tasks=("crasher",), lease_us=SECOND)
    claims = {claim.job_id: claim for claim in healthy.claim()}
    dying.take()
    store.cancel(cancelled, "", "ann", SECOND)
    bed.advance(SECOND)

    store.reclaim_expired()

    assert [(job_id, task) for job_id, task, *_ in store.insights.failures()] == [(poison, "crasher")]
    assert healthy.end(claims[suspected]) == "accepted"


def test_running_job_is_requeued_when_its_worker_is_deleted_from_the_database(store: Store, bed: Bed):
    job_id = put_new(store)
    deleted, alive = Worker(store), Worker(store)
    deleted.take()
    bed.rows(f"delete from relet.session where id = {bed.literal(deleted.id)}")
    store.reclaim_expired()
    assert alive.take().job_id == job_id


def test_workers_of_another_relet_version_are_not_counted_as_peers(store: Store, bed: Bed):
    worker = Worker(store)
    bed.advance(SECOND)
    Worker(store)
    store.open_session(replace(worker.info, id=IDS.session(), version="99.0"), LEASE_US)
    assert store.newer_peers(worker.id, 10) == 1
