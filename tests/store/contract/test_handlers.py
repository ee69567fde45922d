"""The store turns a bad end into one handler, and keeps later runs behind it."""

from relet.job.job import NewJob, Options
from relet.job.state import State
from relet.store.port.handlers import EndedJob
from tests.store.helpers import Worker, new, put_new

HANDLED = Options(unique="key", handlers={"dead": "t", "cancelled": "t"})


class Builder:
    def can_build(self, ended: EndedJob) -> bool:
        return True

    def build(self, ended: EndedJob) -> NewJob:
        self.handler = new(options=Options(handles=ended.id.hex()))
        return self.handler


def test_superseding_job_is_held_until_the_one_handler_has_ended(store):
    worker = Worker(store)
    builder = Builder()
    old = put_new(store, options=HANDLED)
    newer = put_new(store, options=HANDLED, on_conflict="supersede", rerun=True)
    assert store.insights.job(old).state is State.CANCELLED

    assert [store.consume_end_notices(builder, 10).consumed for _ in range(2)] == [1, 0]

    claims = {claim.job_id: claim for claim in worker.claim()}
    assert {job_id: claim.hold is not None for job_id, claim in claims.items()} == {
        newer: True,
        builder.handler.id: False,
    }
    worker.end(claims[builder.handler.id])
    assert [claim.hold for claim in store.claims(worker.id, [newer])] == [None]


def test_muted_job_starts_no_handler_when_it_ends_later(store):
    worker = Worker(store)
    job = put_new(store, options=HANDLED)

    store.mute_handlers([job])
    worker.bury(worker.take())

    assert store.consume_end_notices(Builder(), 10).consumed == 1
    assert list(worker.claim()) == []


def test_notice_of_an_adapter_is_left_alone(store):
    job = put_new(store, options=Options(reports_end=True))
    store.cancel(job, "", "test", 0)

    assert store.consume_end_notices(Builder(), 10).consumed == 0
    assert store.take_end_notice({"t"}, 0) == job
