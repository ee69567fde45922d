"""Property tests for the reference model of fair sharing between tenants."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.store.model.fair import STEP, FairLane

TENANTS = "abc"
WEIGHTS = st.dictionaries(st.sampled_from(TENANTS), st.integers(1, 7))
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("enqueue"), st.dictionaries(st.sampled_from(TENANTS), st.integers(1, 12), min_size=1)),
        st.tuples(st.just("claim"), st.integers(1, 10)),
    ),
    max_size=40,
)


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(WEIGHTS, STEPS, st.sets(st.sampled_from(TENANTS)))
def test_tenants_with_waiting_jobs_are_served_in_proportion_to_their_weights(weights, steps, busy):  # type: ignore[no-untyped-def]  # drawn
    """Take any period in which two tenants both have ready jobs, and divide each tenant's started jobs by its weight.

    The two results differ by at most one job of each tenant, also divided by its weight.
    """
    lane = FairLane(weights)
    lane.enqueue(dict.fromkeys(sorted(busy), 400))
    windows: dict[tuple[str, str], list[float]] = {}
    for kind, what in steps:
        if kind == "enqueue":
            lane.enqueue(what)
            continue
        for _ in range(what):
            has = {job.tenant for job in lane.ready}
            taken = lane.claim(1)
            for first in has:
                for second in has - {first}:
                    gaps = windows.setdefault((first, second), [0.0])
                    by = {tenant: 1 / weights.get(tenant, 1) for tenant in (first, second)}
                    moved = sum(
                        by[job.tenant] * (1 if job.tenant == first else -1) for job in taken if job.tenant in by
                    )
                    gaps.append(gaps[-1] + moved)
                    assert max(gaps) - min(gaps) <= by[first] + by[second] + 1e-3
            left = {job.tenant for job in lane.ready}  # A tenant that runs out of jobs earns no credit for later.
            windows = {pair: gaps for pair, gaps in windows.items() if left.issuperset(pair)}


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(WEIGHTS, STEPS)
def test_every_enqueued_job_is_claimed_or_still_ready(weights, steps):  # type: ignore[no-untyped-def]  # drawn
    lane, made, taken = FairLane(weights), 0, 0
    for kind, what in steps:
        if kind == "enqueue":
            made += sum(what.values())
            lane.enqueue(what)
        else:
            taken += len(lane.claim(what))
            assert taken == made or len(lane.ready) == made - taken


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(WEIGHTS, STEPS, st.integers(1, 7))
def test_new_tenant_waits_for_at_most_one_job_per_other_tenant(weights, steps, weight):  # type: ignore[no-untyped-def]  # drawn
    lane = FairLane({**weights, "new": weight})
    lane.enqueue({"a": 500})
    for kind, what in steps:
        lane.enqueue(what) if kind == "enqueue" else lane.claim(what)
    if not lane.ready:
        return
    lane.enqueue({"new": 1})
    ahead = Counter(job.tenant for job in lane.ready[: [job.tenant for job in lane.ready].index("new")])
    assert all(many <= 1 for many in ahead.values())


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(STEPS)
def test_jobs_of_one_tenant_start_in_enqueue_order(steps):  # type: ignore[no-untyped-def]  # drawn
    lane, started = FairLane({"a": 3}), dict[str, list[int]]()
    for kind, what in steps:
        for job in lane.claim(what) if kind == "claim" else lane.enqueue(what) and []:
            started.setdefault(job.tenant, []).append(job.number)
    assert all(numbers == sorted(numbers) for numbers in started.values())


def test_tenant_with_double_weight_gets_a_turn_twice_as_often() -> None:
    lane = FairLane({"a": 2})
    assert [job.place for job in lane.enqueue({"a": 2, "b": 2})] == [0, STEP // 2, 0, STEP]
