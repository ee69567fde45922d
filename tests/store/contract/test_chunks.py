"""Gathering claimed items into chunks, and parking those whose chunk is not full."""

import pytest

from relet.clock import SECOND
from relet.job.chunk import ChunkSpec, chunk_key
from relet.job.job import options_of
from relet.job.outcome import Ended
from relet.store.port.store import Store
from relet.store.port.values import Gathered, ItemGroup
from tests.store.beds import Bed
from tests.store.conftest import CLUSTERS, ENGINES
from tests.store.contract.test_keyed_limits import limit, limited_jobs, states
from tests.store.helpers import Worker, decide, put
from tests.store.invariants import check_invariants

SPEC = ChunkSpec(print, 3, 60 * SECOND, call_limits=frozenset({"stripe"}))

pytestmark = pytest.mark.parametrize("engine", [*ENGINES, *CLUSTERS], indirect=True)


def claim_and_gather(worker: Worker) -> Gathered:
    claims = list(worker.claim())
    group = ItemGroup(SPEC, chunk_key(SPEC, options_of(claims[0].options), 0), SPEC.size, claims, worker.want())
    return worker.store.gather(worker.id, [group])


def test_items_are_parked_without_their_limit_until_another_worker_fills_their_chunk(store: Store, bed: Bed):
    limit(store, concurrency=1)
    jobs = limited_jobs(4)
    put(store, *jobs[:2])

    assert claim_and_gather(Worker(store)).chunks == []
    assert states(store, jobs[:2]) == "ss"
    check_invariants(bed)

    put(store, *jobs[2:])
    worker = Worker(store)
    (chunk,) = claim_and_gather(worker).chunks

    assert [claim.epoch for claim in chunk] == [1, 1, 1]
    assert states(store, jobs) == "RRRw"
    worker.settle(*(decide(claim, Ended.SUCCESS) for claim in chunk))


def test_first_parked_item_leads_the_others_when_its_wait_is_over(store: Store, bed: Bed):
    limit(store, concurrency=1)
    jobs = limited_jobs(2)
    put(store, *jobs)
    claim_and_gather(Worker(store))

    bed.advance(61 * SECOND)
    store.promote(10)
    assert states(store, jobs) == "rs"

    worker = Worker(store)
    (chunk,) = claim_and_gather(worker).chunks
    assert states(store, jobs) == "RR"
    worker.settle(*(decide(claim, Ended.SUCCESS) for claim in chunk))
