"""The decision which jobs a keyed limit admits."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.rules.limits.limits import (
    Candidate,
    GateKey,
    KeyedLimit,
    LimitTally,
    QueueRule,
    Rate,
    decide,
    in_lock_order,
    waiting_position,
)

MINUTE = 60_000_000
NOW = 1_700_000_000_000_000


def comer(n: int, *asked: tuple[str, str, int], rank: int = 0, at: GateKey | None = None) -> Candidate:
    return Candidate((waiting_position(rank, n), n.to_bytes(16, "big")), "q", in_lock_order(asked), 0, at=at)


def gate(name: str, concurrency: int | None = None, *rates: Rate, slots: int = 0, **fields: object) -> KeyedLimit:
    return KeyedLimit((name, ""), QueueRule(concurrency, None, rates), NOW, slots=slots, **fields)  # type: ignore[arg-type]


def test_new_job_does_not_overtake_an_older_job_that_is_waiting_for_the_same_limit() -> None:
    one = gate("a", 5, behind=comer(1, ("a", "", 1), at=("a", "")))
    late = comer(2, ("a", "", 1))
    found = decide([late], {("a", ""): one})
    assert (found.passed, [lined for lined, _ in found.requeued]) == ([], [late])
    assert one.more, "and the line is looked at again at once"


def test_job_waiting_for_one_limit_does_not_use_capacity_of_its_other_limits() -> None:
    a, b = gate("a", 1), gate("b", 1, slots=1)
    both, only = comer(1, ("a", "", 1), ("b", "", 1)), comer(2, ("a", "", 1))
    found = decide([both, only], {("a", ""): a, ("b", ""): b})
    assert found.passed == [only]
    assert found.requeued == [(both, ("b", ""))]


def test_exhausted_rate_limit_is_checked_again_when_it_next_has_capacity() -> None:
    rate = Rate(2, MINUTE)
    one = gate("a", None, rate, tallies=[LimitTally(MINUTE, rate.step(NOW - MINUTE // 2), 2)])
    decide([comer(1, ("a", "", 1))], {("a", ""): one})
    assert one.next_at is not None
    assert NOW + MINUTE // 2 <= one.next_at <= NOW + MINUTE // 2 + 2 * MINUTE // 60


def test_limit_listed_twice_on_a_job_counts_once_with_the_larger_weight() -> None:
    assert in_lock_order([("b", "", 1), ("a", "x", 2), ("a", "x", 5)]) == (("a", "x", 5), ("b", "", 1))


ASKED = st.lists(st.tuples(st.sampled_from("abc"), st.just(""), st.integers(1, 4)), min_size=1, max_size=3)


@pytest.mark.slow
@given(
    st.lists(st.tuples(ASKED, st.integers(-2, 2)), max_size=20),
    st.dictionaries(st.sampled_from("abc"), st.tuples(st.integers(1, 5), st.integers(1, 8), st.integers(0, 5))),
)
def test_concurrency_and_rate_limits_block_jobs_exactly_when_necessary(
    wanted: list[tuple[list[tuple[str, str, int]], int]], rules: dict[str, tuple[int, int, int]]
) -> None:
    comers = [comer(n, *asked, rank=rank) for n, (asked, rank) in enumerate(wanted)]
    gates: dict[GateKey, KeyedLimit] = {
        (name, ""): gate(name, limit, Rate(units, MINUTE), slots=taken)
        for name in "abc"
        for limit, units, taken in [rules.get(name, (3, 6, 0))]
    }
    before = {key: one.slots for key, one in gates.items()}

    found = decide(comers, gates)

    for key, one in gates.items():
        limit = one.rule.concurrency or 0
        came = [each for each in found.passed if key in [(n, k) for n, k, _ in each.asked]]
        assert len(came) <= max(0, limit - before[key])
        assert sum(min(each.units_at(key), one.rule.rates[0].units) for each in came) <= one.rule.rates[0].units
    assert {each.job_id for each in found.passed} | {each.job_id for each, _ in found.requeued} == {
        each.job_id for each in comers
    }
    for each, key in found.requeued:
        stands_behind = any(other.order < each.order for other, at in found.requeued if at == key)
        assert stands_behind or not gates[key].fits(each.units_at(key)), "the first of a line waits for nothing"


def test_job_released_by_one_concurrency_limit_still_waits_for_another() -> None:
    job = comer(1, ("a", "", 1), at=("b", ""))
    found = decide([job], {("a", ""): gate("a", 1, slots=1)})
    assert (found.passed, found.requeued) == ([], [(job, ("a", ""))])
