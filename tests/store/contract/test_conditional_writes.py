"""A write that depends on an earlier read or on a lease has no effect if that has changed in the meantime."""

import pytest
from msgspec.structs import replace

from relet.clock import MINUTE, SECOND
from relet.job.outcome import Ended
from relet.job.steps import Naming, StepKind, StepRow, StepState
from relet.store.db.cipher import keyring_of
from relet.store.port.flows import StepRecord
from relet.store.port.store import Store
from relet.store.port.values import JobProgress, JobUpdates
from tests.store.beds import Bed
from tests.store.conftest import ENGINES
from tests.store.contract.test_encryption import ARGS, NEW, NEW_ID, OLD, keyed, scanned
from tests.store.contract.test_order_keys import ordered
from tests.store.contract.test_webhooks import listen, outbox
from tests.store.helpers import IDS, LEASE_US, Worker, ids, put, put_new
from tests.store.overtaking import before_next_write


@pytest.fixture(params=ENGINES)
def engine(request: pytest.FixtureRequest) -> str:
    """Run on every engine except the cluster, whose replicas do not see another connection's write immediately."""
    name: str = request.param
    return name


def test_encryption_key_rotation_does_not_overwrite_a_concurrent_progress_update(bed: Bed):
    writer, rotating = keyed(bed, NEW, OLD), keyed(bed, NEW, OLD)
    job_id, worker = put_new(writer), Worker(writer)
    worker.take()
    keyed(bed, OLD).turn(worker.id, (), JobUpdates(progress=[JobProgress(job_id, 1, 10, "before")]), None)
    before_next_write(rotating, lambda: worker.turn(updates=JobUpdates(progress=[JobProgress(job_id, 1, 90, "after")])))

    scanned(rotating, rotate=True)

    ((stored,),) = bed.rows("select message from relet.running")
    assert keyring_of(NEW).decrypt(stored) == "after"


def test_key_rotation_does_not_overwrite_job_arguments_that_change_while_it_runs(bed: Bed):
    old, rotating = keyed(bed, OLD), keyed(bed, NEW, OLD)
    put_new(old, unique="u", rerun=True)
    before_next_write(rotating, lambda: put_new(old, unique="u", rerun=True, args=ARGS))
    scanned(rotating, rotate=True)
    assert Worker(keyed(bed, NEW)).take().args == ARGS


def test_encryption_key_rotation_survives_the_concurrent_deletion_of_a_job(bed: Bed):
    old, rotating = keyed(bed, OLD), keyed(bed, NEW, OLD)
    deleted, _ = put_new(old), put_new(old)
    old.cancel(deleted, "", "ann", 0)
    before_next_write(rotating, lambda: old.delete_job(deleted))
    scanned(rotating, rotate=True)
    assert scanned(rotating) == {NEW_ID: 1}


def test_new_error_is_reported_once_even_if_two_workers_notice_it(bed: Bed, store: Store, other: Store):
    listen(store, "cause.new")
    put_new(store)
    worker = Worker(store)
    worker.bury(worker.take())
    before_next_write(store, other.track_causes)
    store.track_causes()
    assert [event for _, event, *_ in outbox(bed)] == ["cause.new"]


def test_retrying_a_dead_job_during_maintenance_keeps_the_jobs_in_order(bed: Bed, store: Store, other: Store):
    (head, _), worker = put(store, ordered(continues=True), ordered()), Worker(other)
    # The job's failure now does not advance the order key, so the sweep has to.
    bed.rows("update relet.ready set flags = 0")
    worker.bury(worker.take())
    before_next_write(store, lambda: other.retry_dead(head, None, "ann"))
    store.sweep_lines("", 10)
    store.resolve_dependencies(10)
    assert ids(worker.claim()) == [head]


def step(job_id: bytes, state: StepState, value: str | None = None, tries: int = 0) -> StepRow:
    return StepRow(job_id, 1, "charge", "", 1, StepKind.STEP, state, value=value, tries=tries)


def test_only_the_current_run_of_a_flow_can_save_a_step_result(store: Store):
    job_id, worker = put_new(store), Worker(store)
    former = worker.take()
    worker.end(former, Ended.RELEASE)
    claim = worker.take()

    def is_recorded(session_id: bytes, epoch: int) -> bool:
        (reply,) = store.record_steps(session_id, [StepRecord(epoch, step(job_id, StepState.DONE, "1"), first=True)])
        return reply.row is not None

    assert not is_recorded(worker.id, former.epoch)
    assert not is_recorded(Worker(store).id, claim.epoch)
    assert store.insights.steps(job_id) == []
    assert is_recorded(worker.id, claim.epoch)


@pytest.mark.parametrize("tries", [0, 1], ids=["first try", "later try"])
@pytest.mark.parametrize("ended", [StepState.DONE, StepState.FAILED])
def test_the_saved_result_of_a_finished_flow_step_is_not_overwritten(store: Store, ended: StepState, tries: int):
    job_id, worker = put_new(store), Worker(store)
    epoch = worker.take().epoch
    store.record_steps(worker.id, [StepRecord(epoch, step(job_id, ended, "1"), first=True)])
    store.record_steps(worker.id, [StepRecord(epoch, step(job_id, StepState.DONE, "2", tries))])
    assert [(row.state, row.value) for row in store.insights.steps(job_id)] == [(ended, "1")]


@pytest.mark.parametrize("tries", [0, 1], ids=["first try", "later try"])
@pytest.mark.parametrize("is_in_turn", [False, True])
def test_every_route_saves_where_the_name_of_a_step_comes_from(store: Store, is_in_turn: bool, tries: int):
    job_id, worker = put_new(store), Worker(store)
    row = replace(step(job_id, StepState.DONE, "1", tries), naming=Naming.FUNCTION)
    records = (StepRecord(worker.take().epoch, row, first=True),)
    if is_in_turn:
        worker.turn(updates=JobUpdates(records=records))
    else:
        store.record_steps(worker.id, records)
    assert [row.naming for row in store.insights.history(job_id, 1, 1_000)] == [Naming.FUNCTION]


def test_idempotency_key_cannot_be_reused_for_a_different_request(bed: Bed, store: Store):
    """The first request never finished, so the same request may be sent again."""
    store.begin_once("ann", "k", "request", IDS.job(), MINUTE)
    bed.advance(2 * MINUTE)
    assert not store.begin_once("ann", "k", "different", IDS.job(), MINUTE).should_execute
    assert store.begin_once("ann", "k", "request", IDS.job(), MINUTE).should_execute


def test_only_an_unrevoked_sign_in_link_can_be_used_to_sign_in(store: Store):
    for name, kind in (("revoked", "link"), ("api", "token"), ("valid", "link")):
        store.add_token(name, name, kind, name, "viewer", ["*"], "ann", None)
    store.revoke_token("revoked", "ann")
    redeemed = [store.redeem_link(name, name, "csrf", MINUTE) for name in ("revoked", "api", "valid")]
    assert redeemed == [False, False, True]


def test_standby_worker_cannot_release_the_active_role_of_another_worker(store: Store):
    active, standby = Worker(store, seat="billing"), Worker(store, seat="billing")
    assert store.take_seat("billing", active.id)
    store.leave_seat("billing", standby.id)
    assert store.seat("billing").holder == active.id


def test_a_standby_worker_whose_lease_has_expired_cannot_become_the_active_worker(bed: Bed, store: Store):
    active, expired = Worker(store, seat="billing"), Worker(store, seat="billing")
    assert store.take_seat("billing", active.id)
    assert store.promise_seat("billing", expired.id)
    store.leave_seat("billing", active.id)
    bed.advance(LEASE_US + SECOND)
    assert not store.take_seat("billing", expired.id)
    assert not store.promise_seat("billing", expired.id)
    assert store.take_seat("billing", Worker(store, seat="billing").id)
