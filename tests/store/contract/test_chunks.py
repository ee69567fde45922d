"""Gathering claimed items into chunks, and parking those whose chunk is not full."""

from collections.abc import Sequence

import pytest

from relet.clock import HOUR, SECOND
from relet.job.chunk import ChunkSpec, chunk_key
from relet.job.job import Claim, Options, options_of
from relet.job.outcome import Ended
from relet.store.jobs.chunks import SPARE_ITEMS
from relet.store.port.store import Store
from relet.store.port.values import Gathered, ItemGroup
from tests.store.beds import Bed
from tests.store.conftest import CLUSTERS, ENGINES
from tests.store.contract.test_keyed_limits import limit, limited_job, limited_jobs, states
from tests.store.helpers import Worker, decide, ids, new, news, put, put_new
from tests.store.invariants import check_invariants

SPEC = ChunkSpec(print, 3, 60 * SECOND, call_limits=frozenset({"stripe"}))

pytestmark = pytest.mark.parametrize("engine", [*ENGINES, *CLUSTERS], indirect=True)


def gather(worker: Worker, claims: Sequence[Claim], spec: ChunkSpec = SPEC) -> Gathered:
    group = ItemGroup(spec, chunk_key(spec, options_of(claims[0].options), 0), spec.size, list(claims), worker.want())
    return worker.store.gather(worker.id, [group])


def claim_and_gather(worker: Worker, count: int = 10, spec: ChunkSpec = SPEC) -> Gathered:
    return gather(worker, worker.claim(count), spec)


def chunk_ids(gathered: Gathered) -> list[set[bytes]]:
    return [set(ids(chunk)) for chunk in gathered.chunks]


def due_in_seconds(store: Store, job_ids: Sequence[bytes]) -> list[int]:
    rows = store.insights.jobs_by_id(job_ids)
    return [((rows[job_id].run_at or 0) - store.now()) // SECOND for job_id in job_ids]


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


@pytest.mark.parametrize("key", ["", None], ids=["key", "whole limit"])
def test_items_stay_behind_while_the_limit_that_counts_calls_is_paused(store: Store, key: str | None):
    limit(store, concurrency=1)
    jobs = limited_jobs(3)
    put(store, *jobs)
    worker = Worker(store)
    claims = worker.claim()
    store.pause_limit("stripe", key, None, "ann")

    assert chunk_ids(gather(worker, claims)) == [{jobs[0].id}]
    assert states(store, jobs) == "Rww"


def test_chunk_takes_only_as_many_parked_items_as_a_limit_that_counts_items_allows(store: Store):
    counts_items = SPEC._replace(call_limits=frozenset())
    limit(store, concurrency=2)
    jobs = limited_jobs(3)
    put(store, *jobs[:2])
    worker = Worker(store)
    claim_and_gather(worker, spec=counts_items)
    put(store, jobs[2])

    assert chunk_ids(claim_and_gather(worker, spec=counts_items)) == [{jobs[0].id, jobs[2].id}]
    assert states(store, jobs) == "RsR"


@pytest.mark.parametrize(
    "options",
    [Options(fair="acme"), Options(tags={"region": "eu"}), Options(timeout_us=SECOND), Options(alone=True)],
    ids=["customer", "tag", "timeout", "alone"],
)
def test_chunk_leaves_out_the_items_of_another_group(store: Store, options: Options):
    first, *others = put(store, new(), new(options=options), new("other"), new(queue="other"))
    last = put(store, *news(2))

    assert chunk_ids(claim_and_gather(Worker(store, tasks=("t", "other")), 1)) == [{first, *last}]
    assert [store.insights.jobs_by_id(others)[job_id].state for job_id in others] == ["ready"] * 3


def test_parked_items_join_only_a_call_for_their_own_key(store: Store):
    limit(store, concurrency=1)
    parked, later = limited_jobs(2, "acme"), limited_job("globex")
    put(store, *parked)
    worker = Worker(store)
    claim_and_gather(worker)
    put(store, later)

    assert claim_and_gather(worker).chunks == []
    assert states(store, [*parked, later]) == "sss"


def test_lost_claim_is_left_out_of_its_chunk(store: Store):
    lost, *kept = put(store, *news(3))
    worker, heir = Worker(store), Worker(store)
    claims = worker.claim()
    worker.release(claims[0])
    taken_over = heir.take()
    last = put_new(store)

    assert chunk_ids(gather(worker, claims)) == [{*kept, last}]
    assert (taken_over.job_id, heir.end(taken_over)) == (lost, "accepted")


def test_worker_whose_lease_has_expired_gathers_nothing(store: Store, bed: Bed):
    jobs = news(3)
    put(store, *jobs)
    worker = Worker(store)
    claims = worker.claim(1)
    bed.advance(worker.lease_us + SECOND)

    assert gather(worker, claims).chunks == []
    assert states(store, jobs) == "Rrr"


def test_later_items_do_not_prolong_the_wait_of_the_first(store: Store, bed: Bed):
    large = SPEC._replace(size=5, call_limits=frozenset())
    worker = Worker(store)
    parked = put(store, *news(2))
    assert claim_and_gather(worker, 1, large) == Gathered([], 60 * SECOND)
    bed.advance(20 * SECOND)
    parked.append(put_new(store))

    claim_and_gather(worker, 1, large)

    assert due_in_seconds(store, parked) == [40, 42, 62]


def test_item_that_is_being_cancelled_is_not_parked_for_the_whole_wait(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claims = worker.claim()
    store.cancel(job_id, "not needed", "ann", 0)

    gather(worker, claims)

    assert due_in_seconds(store, [job_id]) == [0]


def test_delayed_item_is_not_taken_for_a_parked_one(store: Store):
    jobs = [*news(2, delay_us=30 * SECOND), new()]
    put(store, *jobs)

    assert claim_and_gather(Worker(store)).chunks == []


def test_new_item_starts_the_chunk_of_a_parked_one_whose_wait_is_over(store: Store, bed: Bed):
    worker = Worker(store)
    parked = put_new(store)
    claim_and_gather(worker)
    bed.advance(61 * SECOND)
    later = put_new(store)

    assert chunk_ids(claim_and_gather(worker)) == [{parked, later}]


def test_chunk_is_filled_from_behind_many_items_of_another_group(store: Store):
    first, *_ = put(store, new(), *news(2 * SPARE_ITEMS, options=Options(tags={"region": "eu"})))
    last = put(store, *news(2))

    assert chunk_ids(claim_and_gather(Worker(store), 1)) == [{first, *last}]


def test_items_of_a_lost_chunk_make_no_more_calls_than_their_limit_allows(store: Store):
    limit(store, concurrency=1)
    put(store, *limited_jobs(3))
    lost = Worker(store)
    claim_and_gather(lost)
    store.reclaim(lost.id, "killed")
    worker = Worker(store)

    chunks = [chunk for claim in worker.claim() for chunk in gather(worker, [claim], SPEC._replace(size=1)).chunks]

    assert len(chunks) == 1


def test_parked_item_keeps_its_count_of_attempts(store: Store, bed: Bed):
    worker = Worker(store)
    retried = put_new(store)
    worker.fail(worker.take())
    bed.advance(11 * SECOND)
    store.promote(10)
    claim_and_gather(worker)
    put(store, *news(2))

    (chunk,) = claim_and_gather(worker).chunks

    assert [claim.counters.attempt for claim in chunk if claim.job_id == retried] == [1]


def test_chunk_takes_from_a_limit_neither_a_delayed_item_nor_the_job_of_another_task(store: Store):
    limit(store, concurrency=1)
    jobs = [limited_job(), limited_job(delay_us=HOUR), limited_job(task="other"), *limited_jobs(2)]
    put(store, *jobs)

    worker = Worker(store, tasks=("t", "other"))

    (chunk,) = claim_and_gather(worker).chunks

    assert ids(chunk) == [jobs[0].id, jobs[3].id, jobs[4].id]
    worker.settle(*(decide(claim, Ended.SUCCESS) for claim in chunk))
