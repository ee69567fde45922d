"""Test the relay on replicas that share an in-memory log.

The contract tests, the model and `tests/store/routes/` check that it gives the same answers and rows as a direct write.
"""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from itertools import repeat
from threading import Event

import msgspec
import pytest

from relet.clock import MINUTE, SECOND
from relet.errors import OutcomeUnknown, StoreError, StoreUnavailable, UniqueConflict
from relet.job.job import NewJob, Options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.runtime.clock import secret
from relet.store.cluster.log import NoAnswer, Queued, WriterTicket
from relet.store.cluster.node import relay_server
from relet.store.cluster.node.relay_server import RelayServer
from relet.store.cluster.relay_calls import (
    BUSY,
    CONTENTION_US,
    MAX_CALL_BYTES,
    MAX_CALL_JOBS,
    EnqueueCall,
    RelayOutcome,
    RelayReply,
    RelayRequest,
    TurnCall,
)
from relet.store.cluster.relay_client import BYPASS_US, CHANGEOVER_US, MAX_BUSY_US
from relet.store.connections.commit_queue import enqueue_with_retries
from relet.store.db.call_timer import CallTimer, steady
from relet.store.jobs.enqueue_routes import Route
from relet.store.port.values import JobUpdates, TurnResult
from tests.store.helpers import Worker, decide, new, news, put, put_new
from tests.store.invariants import check_invariants
from tests.store.simulated_cluster import ClusterBed, SimulatedNode
from tests.support.waiting import until

DONE, DECLINED, UNKNOWN = RelayOutcome.DONE, RelayOutcome.DECLINED, RelayOutcome.UNKNOWN


@pytest.fixture
def bed() -> Iterator[ClusterBed]:
    with closing(ClusterBed(relayed=True)) as made:
        yield made
        check_invariants(made)


def job_ids(bed: ClusterBed) -> list[bytes]:
    return sorted(job_id for (job_id,) in bed.rows("select id from relet.job"))


def enqueue_request(bed: ClusterBed, *jobs: NewJob, node: int = 1, route: Route = Route.DUE_NOW) -> RelayRequest:
    return RelayRequest(node, 0, bed.clock.now(), EnqueueCall(route, jobs, ()))


def lose_etcd(db: SimulatedNode) -> None:
    db.node_state = db.node_state._replace(obstacle="sees no majority")


# ── Groups ──


def test_group_is_one_log_entry_whose_turns_claim_its_new_jobs(bed: ClusterBed):
    worker, jobs = Worker(bed.open()), news(2)
    turn = RelayRequest(3, 0, bed.clock.now(), TurnCall(worker.id, (), JobUpdates(), worker.want()))
    head = bed.log.head()

    replies = bed.relay.committer.commit([turn, *(enqueue_request(bed, job) for job in jobs)])

    assert [(reply.outcome, reply.entry) for reply in replies] == [(DONE, head + 1)] * 3
    assert bed.log.head() == head + 1
    claims = msgspec.msgpack.decode(replies[0].result, type=TurnResult).claims
    assert [claim.job_id for claim in claims] == [job.id for job in jobs]


def test_call_that_fails_is_undone_and_spares_the_rest_of_its_group(bed: ClusterBed):
    first, last = new(unique="key"), new()
    failing = enqueue_request(bed, new(), new(unique="key", on_conflict="raise"), route=Route.GENERAL)

    replies = bed.relay.committer.commit([enqueue_request(bed, first), failing, enqueue_request(bed, last)])

    assert [reply.outcome for reply in replies] == [DONE, DECLINED, DONE]
    assert job_ids(bed) == sorted([first.id, last.id])


def test_caller_of_a_declined_call_meets_its_error_itself(bed: ClusterBed):
    store = bed.open()
    put_new(store, unique="key")
    with pytest.raises(UniqueConflict):
        put_new(store, unique="key", on_conflict="raise")
    assert set(bed.relay.outcomes[1:]) == {DECLINED}


@pytest.mark.parametrize("fault", ["overtaken", "request lost", "answer lost", "request late"])
def test_relay_writes_a_call_once_despite_a_fault_of_its_own_append(bed: ClusterBed, fault: str):
    store = bed.open()
    bed.relay.committer.commit([])  # Its replica is now current, so the fault hits an append that could succeed.
    bed.log.faults = [fault]
    assert [put_new(store)] == job_ids(bed)
    assert bed.relay.outcomes == [DONE]


def test_group_whose_append_has_no_known_outcome_is_not_declined(bed: ClusterBed, monkeypatch: pytest.MonkeyPatch):
    def append(*_):
        raise NoAnswer

    with monkeypatch.context() as patch, CallTimer(steady(), 1):
        patch.setattr(bed.log, "append", append)
        assert [reply.outcome for reply in bed.relay.committer.commit([enqueue_request(bed, new())])] == [UNKNOWN]


def test_turn_that_finds_nothing_has_read_the_whole_log(bed: ClusterBed):
    worker = Worker(bed.open())
    assert worker.claim() == ()
    job = put_new(bed.store_on(db := bed.db()), args=f'"{"x" * MAX_CALL_BYTES}"')  # The relay has not seen this write.
    assert db.last_entry == bed.log.head()
    assert worker.take().job_id == job


def test_relayed_rerun_of_a_running_job_starts_after_it(bed: ClusterBed):
    worker = Worker(store := bed.open())
    put_new(store, unique="key")
    claim = worker.take()
    rerun = put_new(store, unique="key", rerun=True)
    worker.end(claim)
    assert worker.take().job_id == rerun


def test_caller_can_read_its_relayed_write_at_once(bed: ClusterBed):
    db = bed.db()
    db.reads_lag = True
    job = put_new(bed.store_on(db))
    assert db.copy.driver.execute("select id from relet_job") == [(job,)]


# ── Lost replies ──


@pytest.mark.parametrize("fault", ["answer lost", "request late", "not sent"])
def test_enqueue_succeeds_once_although_the_relay_fails(bed: ClusterBed, fault: str):
    job = new()
    bed.relay.faults = [fault]
    assert enqueue_with_retries(bed.open(), [job], ()) == [(job.id, True)]
    assert job_ids(bed) == [job.id]


def test_lost_enqueue_cannot_bring_back_a_job_that_has_been_deleted_since(bed: ClusterBed):
    bed.relay.faults = ["request late"]
    enqueue_with_retries(bed.open(), [new()], ())
    bed.rows("delete from relet.ready; delete from relet.job")

    assert bed.relay.deliver_late_requests() == [DECLINED]
    assert job_ids(bed) == []


@pytest.mark.parametrize(("fault", "has_run"), [("answer lost", True), ("request late", False)])
def test_replica_shows_for_good_whether_a_lost_turn_has_run(bed: ClusterBed, fault: str, has_run: bool):
    db = bed.db()
    worker = Worker(bed.store_on(db))
    _, second = put(worker.store, *news(2))
    settle = decide(worker.take(), Ended.SUCCESS)
    db.reads_lag = True
    bed.relay.faults = [fault]

    with pytest.raises(OutcomeUnknown):
        worker.turn([settle], request=worker.want())

    held = ((second, 1),) if has_run else ((settle.job_id, 1),)
    assert worker.store.poll_session(worker.id).held == held
    bed.relay.deliver_late_requests()
    assert bed.open().poll_session(worker.id).held == held
    assert worker.settle(settle) == (SettleAnswer.REPLAYED if has_run else SettleAnswer.ACCEPTED,)


def test_lost_call_is_voided_before_the_next_one_even_on_a_new_connection(bed: ClusterBed):
    db = bed.db()
    store, job = bed.store_on(db), new()
    state, post = db.node_state, bed.relay.post
    bed.relay.faults = ["request late"]
    bed.relay.post = lambda *request: lose_etcd(db) or post(*request)
    with pytest.raises(OutcomeUnknown):
        store.enqueue([job])
    with pytest.raises(StoreUnavailable):
        store.enqueue([job])
    store.close()
    db.node_state, bed.relay.post = state, post

    other = put_new(bed.store_on(db))

    assert bed.relay.deliver_late_requests() == [DECLINED]
    assert job_ids(bed) == [other]


def test_call_whose_wait_was_interrupted_is_voided_before_the_next_one(bed: ClusterBed):
    store = bed.open()
    bed.relay.faults = ["interrupted"]
    with pytest.raises(KeyboardInterrupt):
        put_new(store)
    job = put_new(store)
    assert bed.relay.deliver_late_requests() == [DECLINED]
    assert job_ids(bed) == [job]


def test_old_call_is_declined_although_its_dead_caller_could_not_void_it(bed: ClusterBed):
    request = enqueue_request(bed, new())
    bed.clock.advance(MINUTE)
    assert [reply.outcome for reply in bed.relay.committer.commit([request])] == [DECLINED]


def test_replica_that_cannot_follow_fails_a_relayed_turn_but_not_an_enqueue(bed: ClusterBed):
    db = bed.db()
    worker = Worker(bed.store_on(db))
    state, post = db.node_state, bed.relay.post
    bed.relay.post = lambda *request: lose_etcd(db) or post(*request)

    assert [put_new(worker.store)] == job_ids(bed)
    db.node_state = state
    with pytest.raises(OutcomeUnknown):
        worker.claim()
    assert bed.relay.outcomes == [DONE, DONE]


@pytest.mark.parametrize("fault", ["not sent", "request late"])
def test_connection_avoids_a_failed_relay_for_a_while(bed: ClusterBed, fault: str):
    store = bed.open()
    bed.relay.faults = [fault]
    enqueue_with_retries(store, [new()], ())
    put_new(store)
    assert len(job_ids(bed)) == 2
    assert bed.relay.outcomes == []
    bed.clock.advance(BYPASS_US)
    put_new(store)
    assert bed.relay.outcomes == [DONE]


# ── Which calls are relayed ──


@pytest.mark.parametrize(
    "jobs",
    [news(MAX_CALL_JOBS + 1), [new(args=f'"{"x" * MAX_CALL_BYTES}"')], [new(options=Options(timeout_us=2**70))]],
    ids=["many jobs", "many bytes", "a value that cannot be sent"],
)
def test_caller_writes_an_unsuitable_call_itself(bed: ClusterBed, jobs: list[NewJob]):
    assert sorted(put(bed.open(), *jobs)) == job_ids(bed)
    assert bed.relay.outcomes == []


def test_enqueue_and_turn_in_a_transaction_are_rolled_back_with_it(bed: ClusterBed):
    db = bed.db()
    bed.log.join = lambda _ticket: Queued(
        bed.log.head(), 0
    )  # The transaction then has no ticket that could stop the call.
    worker = Worker(store := bed.store_on(db))
    job = put_new(store)
    with pytest.raises(KeyError), db.long_transaction():
        raise KeyError(put_new(store), worker.claim())
    assert job_ids(bed) == [job]
    assert worker.take().epoch == 1


def test_encrypted_store_sends_nothing_to_the_relay(bed: ClusterBed):
    store = bed.open()
    store.use_keys(secret(32))
    worker = Worker(store)
    put_new(store)
    assert worker.end(worker.take(), result='"private"') is SettleAnswer.ACCEPTED
    assert bed.relay.outcomes == []


def test_failure_is_relayed_without_the_context_in_which_it_is_logged(bed: ClusterBed):
    worker = Worker(store := bed.open())
    put_new(store)
    worker.settle(msgspec.structs.replace(decide(worker.take(), Ended.FAILURE), log_context=copy_context()))
    assert bed.relay.outcomes == [DONE] * 3


def test_call_that_has_its_turn_to_write_is_not_relayed_again(bed: ClusterBed):
    store = bed.open()
    bed.relay.post = lambda *_: bed.relay.outcomes.append(DECLINED) or msgspec.msgpack.encode(RelayReply(DECLINED))
    bed.log.faults = ["overtaken"]
    assert [put_new(store)] == job_ids(bed)
    assert bed.relay.outcomes == [DECLINED]


def test_relay_that_the_node_no_longer_confirms_is_not_used(bed: ClusterBed):
    store = bed.store_on(db := bed.db())
    state = db.state()._replace(relay_known_at=bed.clock.steady() - MINUTE)
    db.state = lambda: state
    put_new(store)
    assert bed.relay.outcomes == []


def test_call_without_time_to_recover_from_a_lost_reply_is_not_relayed(bed: ClusterBed):
    with CallTimer(steady(), 3 * SECOND):
        put_new(bed.open())
    assert bed.relay.outcomes == []


def test_node_that_refuses_writes_cannot_write_through_the_relay(bed: ClusterBed):
    store = bed.store_on(db := bed.db())
    lose_etcd(db)
    with pytest.raises(StoreError, match="Nothing was written"):
        put_new(store)
    assert job_ids(bed) == []


def test_relay_is_used_only_after_another_node_has_written_first(bed: ClusterBed):
    store = bed.store_on(db := bed.db())
    db.contended_at = bed.clock.steady() - MINUTE
    put_new(store)
    bed.log.faults = ["overtaken"]
    put_new(store)
    assert bed.relay.outcomes == []
    put_new(store)
    assert bed.relay.outcomes == [DONE]


def test_node_that_has_just_left_the_relay_does_not_return_because_of_its_own_last_calls(bed: ClusterBed):
    store = bed.store_on(db := bed.db())
    db.contended_at = bed.clock.steady() - CONTENTION_US - CHANGEOVER_US // 2
    bed.log.faults = ["overtaken"]
    put_new(store)
    put_new(store)
    assert bed.relay.outcomes == []


def test_node_goes_on_using_the_relay_only_while_other_nodes_write_through_it(bed: ClusterBed):
    store = bed.store_on(db := bed.db())
    db.contended_at = first = bed.clock.steady() - CONTENTION_US // 3
    Worker(bed.open(), tasks=["other"]).claim()  # An idle worker writes nothing.
    put_new(store)
    assert db.contended_at == first
    put_new(bed.open())
    put_new(store)
    assert db.contended_at > first


# ── The server ──


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a slow machine from making calls time out."""
    monkeypatch.setattr(relay_server, "WAIT_US", MINUTE)


def ask(server: RelayServer, request: RelayRequest) -> RelayOutcome:
    return msgspec.msgpack.decode(server.answer(msgspec.msgpack.encode(request)), type=RelayReply).outcome


@pytest.mark.usefixtures("patient")
def test_server_commits_the_calls_that_have_arrived_together(bed: ClusterBed):
    server, head = RelayServer(bed.db(), "", Event()), bed.log.head()
    with ThreadPoolExecutor(5) as pool:
        outcomes = pool.map(ask, repeat(server), [enqueue_request(bed, job) for job in news(5)])
        until(lambda: server._waiting.qsize() == 5, 10, 0.001)
        server.step()
        assert list(outcomes) == [DONE] * 5
    assert bed.log.head() == head + 1


@pytest.mark.usefixtures("patient")
def test_server_never_declines_a_call_whose_commit_has_begun(bed: ClusterBed, monkeypatch: pytest.MonkeyPatch):
    class ReplyThatTimesOut(Future):
        """Ends a wait with a time limit as soon as the commit has begun."""

        def result(self, timeout=None):
            if timeout is None:
                return super().result()
            until(lambda: self.running() or self.done(), 10, 0.001)
            raise TimeoutError

    monkeypatch.setattr(relay_server, "Future", ReplyThatTimesOut)
    server, job = RelayServer(bed.db(), "", Event()), new()
    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(ask, server, enqueue_request(bed, job))
        server.step()
        assert (job_ids(bed), outcome.result()) == ([job.id], DONE)


@pytest.mark.slow
def test_server_never_writes_a_call_that_it_has_declined_for_waiting_too_long(bed: ClusterBed):
    server = RelayServer(bed.db(), "", Event())
    assert ask(server, enqueue_request(bed, new())) is DECLINED
    server.step()
    assert job_ids(bed) == []


def test_server_declines_what_its_client_would_not_send(bed: ClusterBed):
    server = RelayServer(bed.db(), "", Event())
    assert ask(server, enqueue_request(bed, *news(MAX_CALL_JOBS + 1))) is DECLINED
    assert msgspec.msgpack.decode(server.answer(b"\xff garbage"), type=RelayReply).outcome is DECLINED
    assert server._waiting.empty()


@pytest.mark.usefixtures("patient")
def test_server_declines_at_once_after_a_failure_until_it_can_write_again(bed: ClusterBed):
    server = RelayServer(db := bed.db(), "", Event())
    state = db.node_state

    def ask_and_step() -> RelayOutcome:
        with ThreadPoolExecutor(1) as pool:
            outcome = pool.submit(ask, server, enqueue_request(bed, new()))
            server.step()
            return outcome.result()

    lose_etcd(db)
    assert ask_and_step() is DECLINED
    db.node_state = state
    assert ask(server, enqueue_request(bed, new())) is DECLINED
    assert server._waiting.empty()
    server.step()
    assert ask_and_step() is DONE


# ── A long writer queue ──


class QueuedRelay:
    """A relay whose next append puts it behind other writers. Each of its waits ends after one look at the queue."""

    def __init__(self, bed: ClusterBed) -> None:
        self._bed = bed
        self._other = bed.store_on(other := bed.db())
        other.has_relay = False
        self.db = bed.db()
        self.db.node_state = self.db.node_state._replace(barrier=0)
        self.server = RelayServer(self.db, "", Event())
        self.queue_moves = True
        self.tickets: set[str] = set()
        self.db.writer.log = self

    def __getattr__(self, name: str):
        return getattr(self._bed.log, name)

    def append(self, after: int, data: bytes, ticket: WriterTicket):
        return self._bed.log.append(after, data, ticket) if self.db.node_state.barrier else self.join(ticket)

    def join(self, ticket: WriterTicket) -> Queued:
        self.tickets.add(ticket.name)
        queued = self._bed.log.join(ticket)
        if self.queue_moves:
            put_new(self._other, queue="other")
        return queued

    def get_turn(self) -> None:
        self.db.node_state = self.db.node_state._replace(barrier=2)

    def send(self, pool: ThreadPoolExecutor, *jobs: NewJob) -> Future[RelayReply]:
        body = msgspec.msgpack.encode(enqueue_request(self._bed, *jobs))
        waiting = self.server._waiting.qsize()
        reply = pool.submit(lambda: msgspec.msgpack.decode(self.server.answer(body), type=RelayReply))
        until(lambda: reply.done() or self.server._waiting.qsize() > waiting, 10, 0.001)
        return reply

    def reply_after_one_step(self, *jobs: NewJob) -> RelayReply:
        with ThreadPoolExecutor(1) as pool:
            reply = self.send(pool, *jobs)
            self.server.step()
            return reply.result()

    def written(self) -> list[bytes]:
        return [job_id for (job_id,) in self._bed.rows("select job_id from relet.ready where queue <> 'other'")]


@pytest.fixture
def queued(bed: ClusterBed, monkeypatch: pytest.MonkeyPatch) -> QueuedRelay:
    monkeypatch.setattr(relay_server, "WAIT_US", 10 * SECOND)
    monkeypatch.setattr(relay_server, "CallTimer", lambda *_: CallTimer(steady(), 1))
    return QueuedRelay(bed)


def test_relay_keeps_its_place_in_a_moving_queue_and_takes_its_group_at_its_turn(queued: QueuedRelay):
    assert queued.reply_after_one_step(new()) == BUSY
    with ThreadPoolExecutor(1) as pool:
        reply = queued.send(pool, job := new())
        queued.server.step()
        queued.server.step()
        assert not reply.done()
        queued.get_turn()
        queued.server.step()
        assert reply.result().outcome is DONE
    assert queued.written() == [job.id]
    assert len(queued.tickets) == 1


def test_calls_that_wait_too_long_for_a_busy_relay_are_to_be_sent_again_and_leave_its_group(
    bed: ClusterBed, queued: QueuedRelay, monkeypatch: pytest.MonkeyPatch
):
    queued.reply_after_one_step(new())
    with monkeypatch.context() as patch:
        patch.setattr(relay_server, "WAIT_US", 0)
        for job in news(relay_server.MAX_GROUP_CALLS):
            body = msgspec.msgpack.encode(enqueue_request(bed, job))
            assert queued.server.answer(body) == msgspec.msgpack.encode(BUSY)
    queued.get_turn()
    job = new()
    assert queued.reply_after_one_step(job).outcome is DONE
    assert queued.written() == [job.id]


def test_busy_relay_does_not_hold_its_turn_without_calls(queued: QueuedRelay):
    queued.reply_after_one_step(new())
    queued.get_turn()
    queued.server.step()
    assert not queued.db.writer.is_queued


def test_relay_is_not_busy_behind_a_long_transaction(queued: QueuedRelay):
    queued.queue_moves = False
    assert queued.reply_after_one_step(new()) == RelayReply(DECLINED)
    assert not queued.db.writer.is_queued


@pytest.mark.parametrize("fault", ["queue stands still", "replica lags", "node refuses writes"])
def test_busy_relay_gives_up_its_place_and_declines(bed: ClusterBed, queued: QueuedRelay, fault: str):
    assert queued.reply_after_one_step(new()) == BUSY
    if fault == "queue stands still":
        queued.queue_moves = False
    elif fault == "replica lags":
        queued.join = lambda ticket: QueuedRelay.join(queued, ticket)._replace(head=bed.log.head() + 100)
    else:
        lose_etcd(queued.db)

    queued.server.step()

    assert not queued.db.writer.is_queued
    assert queued.reply_after_one_step(new()) == RelayReply(DECLINED)


def test_caller_sends_its_call_again_while_the_relay_is_busy(bed: ClusterBed):
    store, post = bed.store_on(db := bed.db()), bed.relay.post
    db.contended_at = bed.clock.steady()
    busy_until = bed.clock.steady() + 2 * CONTENTION_US

    def busy_post(node: int, body: bytes) -> bytes:
        bed.clock.advance(relay_server.WAIT_US)
        return msgspec.msgpack.encode(BUSY) if bed.clock.steady() < busy_until else post(node, body)

    bed.relay.post = busy_post
    assert [put_new(store)] == job_ids(bed)
    assert bed.relay.outcomes == [DONE]


def test_caller_writes_its_call_itself_if_the_relay_stays_busy(bed: ClusterBed):
    began_at = bed.clock.steady()
    bed.relay.post = lambda *_: bed.clock.advance(SECOND) or msgspec.msgpack.encode(BUSY)
    assert [put_new(bed.open())] == job_ids(bed)
    assert bed.clock.steady() - began_at == MAX_BUSY_US
