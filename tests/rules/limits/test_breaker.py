"""The conditions under which a circuit breaker opens and closes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relet.clock import SECOND
from relet.errors import UsageError
from relet.rules.limits.breaker import (
    MINUTE,
    STEPS,
    Breaker,
    BreakerFacts,
    BreakerRule,
    BreakerState,
    Bucket,
    close_and_reset,
    decode_buckets,
    decode_rule,
    encode_buckets,
    encode_rule,
    force_open,
    record_outcomes,
    record_probe,
    wait_us,
)

NOW = 1_700_000_000_000_000
RULES = st.builds(
    BreakerRule,
    failures=st.none() | st.integers(1, 6),
    within_us=st.none() | st.integers(1, 100).map(lambda n: n * SECOND),
    rate=st.none() | st.floats(0.05, 1),
    minimum=st.integers(1, 10),
    cool_us=st.integers(1, 100).map(lambda n: n * SECOND),
    probes=st.integers(1, 3),
)
RUNS = st.lists(st.tuples(st.integers(-7, 7).filter(bool), st.integers(0, 20 * SECOND)), max_size=20)


def after_outcomes(
    rule: BreakerRule, runs: list[tuple[int, int]], status: BreakerFacts | None = None
) -> tuple[BreakerFacts, int]:
    now, status = NOW, status or BreakerFacts()
    for run, wait in runs:
        now += wait
        status = record_outcomes(rule, status, (run,), now, "E: broken")
    return status, now


def opened(rule: BreakerRule, at: int = NOW) -> BreakerFacts:
    return force_open(BreakerFacts(), at, at + rule.cool_us, "")


def test_breaker_opens_after_the_configured_number_of_consecutive_failures():
    rule = BreakerRule(failures=3)
    assert record_outcomes(rule, BreakerFacts(), (-2, 1, -2), NOW).state(NOW) is BreakerState.CLOSED
    status = record_outcomes(rule, BreakerFacts(), (-2, 1, -2, -1), NOW, "E: broken")
    assert (status.state(NOW), status.trips, status.opened_at, status.probe_at) == (
        BreakerState.OPEN,
        1,
        NOW,
        NOW + MINUTE,
    )
    assert (status.because, status.error) == ("3 failures in a row", "E: broken")


@pytest.mark.slow
@given(RUNS, st.integers(1, 6))
def test_batching_results_does_not_change_how_a_breaker_counts_consecutive_failures(
    runs: list[tuple[int, int]], n: int
):
    rule, flat = BreakerRule(failures=n), [run > 0 for run, _ in runs for _ in range(abs(run))]
    in_a_row = longest = 0
    for passed in flat:
        in_a_row = 0 if passed else in_a_row + 1
        longest = max(longest, in_a_row)
    status, now = after_outcomes(rule, runs)
    assert (status.opened_at is not None) == (longest >= n)
    if longest < n:
        assert (status.failures, status.buckets) == (in_a_row, ())
    assert (
        record_outcomes(rule, BreakerFacts(), [run for run, _ in runs], now).state(now) == status.state(now)
        or status.opened_at
    )


@pytest.mark.slow
@given(RULES.filter(lambda rule: rule.rate is not None and rule.failures is None), RUNS)
def test_breaker_opens_exactly_when_the_configured_failure_rate_is_reached(
    rule: BreakerRule, runs: list[tuple[int, int]]
):
    now, seen, should = NOW, list[tuple[int, bool]](), False
    for run, wait in runs:
        now += wait
        for _ in range(abs(run)):
            seen.append((rule.step(now), run > 0))
            lately = [passed for step, passed in seen if step > rule.step(now) - STEPS]
            should = should or (
                run < 0 and len(lately) >= rule.minimum and lately.count(False) / len(lately) >= (rule.rate or 0)
            )
    assert (after_outcomes(rule, runs)[0].opened_at is not None) == should


@pytest.mark.slow
@given(RULES, RUNS)
def test_breaker_state_stays_small_and_is_unchanged_after_encoding_and_decoding(
    rule: BreakerRule, runs: list[tuple[int, int]]
):
    status, _ = after_outcomes(rule, runs)
    assert len(status.buckets) <= STEPS
    assert decode_rule(encode_rule(rule)) == rule
    assert decode_buckets(encode_buckets(status.buckets)) == status.buckets
    assert status.trips == (status.opened_at is not None)


def test_circuit_breaker_ignores_failures_older_than_its_time_window():
    spread = [(-1, 50 * SECOND)] * 3
    assert after_outcomes(BreakerRule(failures=3), spread)[0].opened_at is not None
    assert after_outcomes(BreakerRule(failures=3, within_us=MINUTE), spread)[0].opened_at is None
    assert after_outcomes(BreakerRule(failures=3, within_us=200 * SECOND), spread)[0].opened_at is not None


def test_success_resets_the_failure_count_of_a_breaker_with_a_time_window():
    assert after_outcomes(BreakerRule(failures=3, within_us=MINUTE), [(-2, 0), (1, 0), (-2, 0)])[0].opened_at is None


def test_circuit_breaker_forgets_failures_only_if_the_clock_jumps_far_back():
    rule = BreakerRule(failures=None, rate=1, minimum=2)
    before = record_outcomes(rule, BreakerFacts(), (-1,), NOW)
    assert record_outcomes(rule, before, (-1,), NOW - 2 * SECOND).opened_at is not None
    assert record_outcomes(rule, before, (-1,), NOW - 600 * SECOND).buckets == (
        Bucket(rule.step(NOW - 600 * SECOND), 0, 1, 1),
    )


@pytest.mark.slow
@given(RULES, RUNS)
def test_open_breaker_is_not_changed_by_late_job_results(rule: BreakerRule, runs: list[tuple[int, int]]):
    before = opened(rule)
    assert after_outcomes(rule, runs, before)[0] == before
    assert record_probe(rule, before, passed=True, now=NOW) == before


@pytest.mark.slow
@given(RULES, st.lists(st.booleans(), max_size=8))
def test_half_open_breaker_closes_after_enough_successful_trial_jobs_and_reopens_if_one_fails(
    rule: BreakerRule, verdicts: list[bool]
):
    status, ripe = opened(rule), NOW + rule.cool_us
    assert status.state(ripe) is BreakerState.HALF_OPEN
    for place, passed in enumerate(verdicts):
        after = record_probe(rule, status, passed, ripe, "E: still")
        if not passed:
            assert (after.state(ripe), after.probe_at, after.trips) == (
                BreakerState.OPEN,
                ripe + rule.cool_us,
                status.trips + 1,
            )
            return
        if place + 1 == rule.probes:
            assert after == close_and_reset(after)
            return
        status = after
        assert (status.state(ripe), status.proved) == (BreakerState.HALF_OPEN, place + 1)


@pytest.mark.slow
@given(RULES, st.integers(0, 3), st.integers(0, 5))
def test_half_open_breaker_allows_no_more_trial_jobs_than_configured(rule, proved, out):
    status, ripe = opened(rule)._replace(proved=min(proved, rule.probes - 1)), NOW + rule.cool_us
    assert status.free_probe_slots(rule, out, ripe) == max(0, rule.probes - status.proved - out)
    assert status.free_probe_slots(rule, out, ripe - 1) == 0
    assert BreakerFacts().free_probe_slots(rule, 0, ripe) == 0


def test_manually_opened_breaker_never_becomes_half_open():
    status = force_open(BreakerFacts(), NOW, None, "maintenance")
    assert status.state(NOW + 10**15) is BreakerState.OPEN


def test_breaker_can_ignore_a_subclass_of_an_exception_that_it_counts():
    breaker = Breaker(only=(OSError,), ignore=(FileNotFoundError,))
    assert [breaker.counts(error) for error in (OSError(), FileNotFoundError(), ValueError())] == [True, False, False]
    assert Breaker().counts(ValueError())
    assert not Breaker().counts(KeyboardInterrupt())


@pytest.mark.parametrize(
    "given",
    [
        {"failures": None},
        {"failures": 0},
        {"failures": True},
        {"rate": 0.0},
        {"rate": 1.01},
        {"rate": "half"},
        {"minimum": 0},
        {"cool": 0},
        {"within": "1ms"},
        {"probes": 0},
        {"cool": "soon"},
    ],
)
def test_invalid_breaker_rule_is_refused(given):
    with pytest.raises(UsageError):
        Breaker(**given)


@pytest.mark.parametrize(("cool", "seconds"), [("1m", 6), ("5s", 1), ("500ms", 0.5)])
def test_delay_imposed_by_a_half_open_breaker_depends_on_its_cooldown(cool: str, seconds: float) -> None:
    half_open = BreakerFacts(opened_at=0, probe_at=SECOND)
    assert wait_us(Breaker(cool=cool).rule, half_open, 2 * SECOND) == seconds * SECOND


@pytest.mark.parametrize(
    ("failures", "rate", "text"),
    [
        (3, None, "3 failures in a row within 5m"),
        (None, 0.5, "50% of at least 20 within 5m"),
        (3, 0.5, "3 failures in a row within 5m or 50% of at least 20 within 5m"),
    ],
)
def test_breaker_description_states_the_failure_thresholds_and_the_cooldown(
    failures: int | None, rate: float | None, text: str
) -> None:
    assert str(Breaker(failures=failures, rate=rate, within="5m").rule) == f"{text}; tries again after 1m"


def test_failed_trial_keeps_the_time_at_which_the_breaker_opened():
    rule = BreakerRule(1)
    opened = record_outcomes(rule, BreakerFacts(), [-1], 7)
    again = record_probe(rule, opened, False, 7 + rule.cool_us)
    assert (again.opened_at, again.probe_at) == (7, 7 + 2 * rule.cool_us)
