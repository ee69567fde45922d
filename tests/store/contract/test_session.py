"""A session represents one worker process. These tests cover its lease and the requests that operators send to it."""

import pytest

from relet.clock import SECOND
from relet.errors import StoreUnavailable
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import RunControl, SessionInfo, SessionStats
from tests.store.beds import BEGINNING, Bed, SqliteBed
from tests.store.helpers import IDS, LEASE_US, Worker, ids, new, news, put, put_new


def test_new_worker_is_listed_with_its_queues_tasks_and_capabilities(store: Store):
    worker = Worker(store, "mailer-1", tasks=("a", "b"), queues=("mail", "default"), offers=("gpu=yes",))

    (row,) = store.insights.sessions()

    assert (row.id, row.worker, row.live, row.held) == (worker.id, "mailer-1", True, 0)
    assert (row.started_at, row.renewed_at, row.lease_us) == (BEGINNING, BEGINNING, LEASE_US)
    assert '"mail"' in row.queues
    assert '"b"' in row.tasks
    assert '"gpu=yes"' in row.offers


def test_registering_a_worker_returns_the_current_database_time(store: Store, bed: Bed):
    bed.advance(7 * SECOND)

    assert store.open_session(SessionInfo(IDS.session(), "w", "here", 1, (), ()), LEASE_US) == BEGINNING + 7 * SECOND


def test_worker_can_claim_jobs_until_its_lease_expires(store: Store, bed: Bed):
    put(store, *news(2))
    worker = Worker(store)
    bed.advance(LEASE_US - 1)
    assert len(worker.claim(1)) == 1

    bed.advance(1)

    turned = worker.turn(request=worker.want(1))
    assert (turned.live, turned.claims) == (False, ())


def test_renewed_lease_is_counted_from_the_time_of_the_renewal(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    bed.advance(LEASE_US - 1)
    assert worker.renew().live
    bed.advance(LEASE_US - 1)

    assert len(worker.claim()) == 1


def test_renewal_can_change_lease_duration(store: Store, bed: Bed):
    worker = Worker(store)
    store.renew(worker.id, 5 * SECOND, SessionStats())
    bed.advance(5 * SECOND)

    assert not store.poll_session(worker.id).live


def test_worker_keeps_its_jobs_if_it_renews_an_expired_lease_before_they_are_requeued(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    bed.advance(2 * LEASE_US)

    assert worker.renew().live

    assert store.reclaim_expired() == []
    assert worker.end(claim) == "accepted"


def test_worker_that_was_declared_dead_cannot_renew_its_lease(store: Store, bed: Bed):
    worker = Worker(store)
    bed.advance(LEASE_US)
    store.reclaim_expired()

    assert not worker.renew().live

    put_new(store)
    assert not worker.turn(request=worker.want()).live
    assert [row.live for row in store.insights.sessions(ended_within_us=SECOND)] == [False]


def test_worker_is_not_reported_as_live_after_it_exits(store: Store):
    worker = Worker(store)
    worker.leave()

    assert not worker.renew().live
    assert not store.poll_session(worker.id).live


def test_unregistered_worker_cannot_claim_jobs_or_renew_a_lease(store: Store):
    put_new(store)
    worker = Worker(store)
    worker.id = bytes(16)

    turned = worker.turn(request=worker.want())

    assert (turned.live, turned.claims, turned.now) == (False, (), BEGINNING)
    assert not worker.renew().live


def test_lease_renewal_returns_the_jobs_that_the_worker_is_running(store: Store):
    put(store, *news(3))
    worker = Worker(store)
    claims = worker.claim(3)
    worker.end(claims[0])

    assert set(worker.renew().held) == {(claim.job_id, claim.epoch) for claim in claims[1:]}


def test_polling_a_workers_status_returns_its_running_jobs_without_extending_its_lease(store: Store, bed: Bed):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    bed.advance(LEASE_US - 1)

    heard = store.poll_session(worker.id)

    assert (heard.live, heard.held) == (True, ((claim.job_id, 1),))
    bed.advance(1)
    assert not store.poll_session(worker.id).live


def test_lease_renewal_returns_the_cancel_requests_for_the_workers_jobs(store: Store):
    job_id, _ = put(store, *news(2))
    worker = Worker(store)
    worker.claim()
    store.cancel(job_id, "too expensive", "ann", 5 * SECOND)

    assert worker.renew().controls == (RunControl(job_id, "cancel", "too expensive", 5 * SECOND),)
    assert store.poll_session(worker.id).controls == (RunControl(job_id, "cancel", "too expensive", 5 * SECOND),)


def test_cancel_request_is_not_sent_to_workers_that_are_not_running_the_job(store: Store):
    job_id = put_new(store)
    Worker(store).take()
    store.cancel(job_id, "", "ann", 0)

    assert Worker(store).renew().controls == ()


def test_drain_request_reaches_worker(store: Store):
    worker = Worker(store)

    assert store.request_worker_exit(worker.id, "drain")

    assert worker.renew().verb == "drain"
    assert store.poll_session(worker.id).verb == "drain"


def test_asking_a_stopped_or_unknown_worker_to_exit_returns_false(store: Store):
    worker = Worker(store)
    worker.leave()

    assert not store.request_worker_exit(worker.id, "stop")
    assert not store.request_worker_exit(bytes(16), "stop")


def test_lease_renewal_saves_the_statistics_of_the_worker(store: Store, bed: Bed):
    worker = Worker(store)
    bed.advance(SECOND)

    worker.renew(SessionStats(busy=3, done=40, failed=2, rss_bytes=10**10, turned_at=BEGINNING, cpu_us=7))

    (row,) = store.insights.sessions()
    assert (row.busy, row.done, row.failed, row.rss_bytes, row.turned_at, row.cpu_us) == (
        3,
        40,
        2,
        10**10,
        BEGINNING,
        7,
    )
    assert row.renewed_at == BEGINNING + SECOND


def test_graceful_exit_requeues_running_jobs_without_suspecting_them_of_a_crash(store: Store):
    put(store, *news(3))
    worker = Worker(store)
    worker.claim(2)

    gone = worker.leave("drained")

    assert gone is not None
    assert (gone.session_id, gone.worker, gone.returned, gone.dead, gone.cancelled) == (worker.id, "w", 2, 0, 0)
    counters = [claim.counters for claim in Worker(store).claim()]
    assert sorted((c.attempt, c.crashes, c.suspicions, c.releases) for c in counters) == [
        (0, 0, 0, 0),
        (0, 0, 0, 1),
        (0, 0, 0, 1),
    ]


def test_unregistering_a_worker_a_second_time_returns_none(store: Store):
    worker = Worker(store)
    worker.leave()

    assert worker.leave() is None


def test_stopped_worker_is_listed_only_when_stopped_workers_are_requested(store: Store, bed: Bed):
    worker = Worker(store)
    worker.leave("drained")
    bed.advance(10 * SECOND)

    assert store.insights.sessions() == []
    (row,) = store.insights.sessions(ended_within_us=60 * SECOND)
    assert (row.id, row.ended_at, row.end_cause, row.live) == (worker.id, BEGINNING, "drained", False)


def test_worker_with_an_expired_lease_is_listed_as_not_live(store: Store, bed: Bed):
    Worker(store)
    bed.advance(LEASE_US)

    (row,) = store.insights.sessions()
    assert (row.live, row.ended_at) == (False, None)


@pytest.mark.parametrize("jump", [3600 * SECOND, -3600 * SECOND], ids=["an hour forward", "an hour back"])
def test_wall_clock_jump_does_not_expire_lease(store: Store, bed: Bed, jump: int):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()

    bed.jump(jump)

    assert store.reclaim_expired() == []
    assert worker.renew().live
    assert worker.end(claim) == "accepted"


def test_host_reboot_expires_the_leases_of_all_workers_immediately(store: Store, bed: Bed):
    if not isinstance(bed, SqliteBed):
        pytest.skip("a server's clock goes on when its clients reboot")
    job_id = put_new(store)
    worker = Worker(store)
    worker.take()

    bed.clock.reboot()

    assert not worker.renew().live
    assert [gone.returned for gone in store.reclaim_expired()] == [1]
    assert ids(Worker(store).claim()) == [job_id]


def test_lease_from_before_a_reboot_does_not_become_valid_again(store: Store, bed: Bed):
    if not isinstance(bed, SqliteBed):
        pytest.skip("a server's clock goes on when its clients reboot")
    put(store, *news(2))
    bed.advance(10 * SECOND)
    worker = Worker(store)
    worker.claim(1)
    bed.clock.reboot()
    bed.advance(11 * SECOND)

    turned = worker.turn(request=worker.want())

    assert (turned.live, turned.claims) == (False, ())


def test_sqlite_file_refuses_worker_from_second_host(store: Store, bed: Bed):
    if not isinstance(bed, SqliteBed):
        pytest.skip("a server serves many hosts")
    Worker(store, host="one")
    bed.clock.reboot()

    with pytest.raises(StoreUnavailable, match="one host"):
        Worker(store, host="two")


def test_two_workers_never_claim_the_same_job(store: Store, other: Store):
    put(store, *news(20))
    one, two = Worker(store), Worker(other)

    mine, theirs = ids(one.claim(8)), ids(two.claim(20))

    assert len({*mine, *theirs}) == 20
    assert {row.worker for row in store.insights.leases()} == {"w"}
    assert store.insights.counts()[State.RUNNING] == 20


def test_job_waits_for_worker_that_knows_its_task(store: Store):
    job_id = put(store, new("mine"))[0]

    assert Worker(store, tasks=("yours",)).claim() == ()
    assert ids(Worker(store, tasks=("yours", "mine")).claim()) == [job_id]


def test_jobs_handed_back_by_an_exiting_worker_keep_their_order(store: Store, other: Store):
    first = put(store, *news(5))
    gone = Worker(store)
    gone.claim(5)
    store.end_session(gone.id, "drained")

    assert [claim.job_id for claim in Worker(other).claim(5)] == first
