"""The explanation of a delayed job describes its latest attempt, whatever happened before and to other jobs."""

from itertools import permutations

import pytest

from relet.clock import SECOND
from relet.job.outcome import Ended
from relet.rules.why.jobs import explain
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import Worker, put_new

DELAY_US = 10 * SECOND
REASONS = {Ended.FAILURE: "after the last one failed", Ended.SNOOZE: "its task postponed it"}


def explanation(store: Store, job_id: bytes) -> str:
    situation = store.insights.why(job_id)
    assert situation is not None
    return " ".join(explain(situation))


@pytest.mark.parametrize(("first", "latest"), list(permutations(REASONS)))
def test_delay_is_explained_by_the_latest_attempt(bed: Bed, store: Store, first: Ended, latest: Ended) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    worker.end(worker.take(), first, error="earlier", delay_us=DELAY_US)
    bed.advance(DELAY_US)
    store.promote(10)
    worker.end(worker.take(), latest, error="later", delay_us=DELAY_US)
    assert f"{REASONS[latest]} (later)" in explanation(store, job_id)


def test_delay_is_not_explained_by_the_attempt_of_another_job(store: Store) -> None:
    put_new(store)
    worker = Worker(store)
    worker.fail(worker.take())
    delayed = put_new(store, delay_us=DELAY_US)
    assert "it was enqueued with a delay" in explanation(store, delayed)
