"""Test the store's side of the outbox: relayed rows are written once."""

from relet.job.job import After, NewBatch, NewJob, Options
from relet.job.state import State
from relet.runtime.clock import MINUTE, SECOND
from relet.store.port.flows import NewEvent
from relet.store.port.inbox import Obstacle, OutboxEntry, OutboxStall
from tests.store.helpers import IDS


def token():
    return IDS.job().hex()


def test_entries_are_written_once(store, other):
    parent = NewJob(IDS.job(), "ship", options=Options(unique="all"))
    child = NewJob(IDS.job(), "mail", after=(After(parent.id),))
    absorbed = NewJob(IDS.job(), "ship", options=Options(unique="all"))
    entries = {
        token(): OutboxEntry([parent]),
        token(): OutboxEntry(event=NewEvent(IDS.job(), "paid", "1", "ann")),
        token(): OutboxEntry([child, absorbed]),
    }

    assert store.enqueue_relayed(entries)
    assert [store.insights.job(job.id).state for job in (parent, child)] == [State.READY, State.WAITING]
    assert store.cancel_unless_running(parent.id, "", "ann")
    assert other.enqueue_relayed(entries)

    assert other.insights.job(absorbed.id) is None
    assert other.rounds_of_open_jobs([parent.id, absorbed.id]) == {parent.id: 0}


def test_rejected_entry_becomes_dead_letters_once(store):
    batch = NewBatch(IDS.job())
    job = NewJob(IDS.job(), "ship", options=Options(batch=batch.id.hex()))
    rejection = token(), OutboxEntry([job], [batch]), "refused"

    assert [store.reject_relayed(*rejection) for _ in range(2)] == [True, False]

    assert (store.insights.job(job.id).state, store.insights.job(job.id).error) == (State.DEAD, "refused")


def test_report_expires(store, other, bed):
    stall = OutboxStall(3, store.now(), Obstacle.QUEUE_CLOSED, "mail")
    store.report_outbox("worker", stall, MINUTE)
    assert store.outbox_stalls() == [stall]

    bed.advance(MINUTE + SECOND)

    assert store.outbox_stalls() == []
