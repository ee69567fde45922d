"""Circuit breakers in the store: counting outcomes in report order, granting probes, and manual control."""

from collections.abc import Callable, Sequence

import pytest

from relet.clock import SECOND
from relet.job.job import Claim
from relet.job.outcome import Ended
from relet.rules.limits.breaker import BreakerRule, BreakerState
from relet.store.limits import breakers
from relet.store.port.rows import BreakerRow
from relet.store.port.store import Store
from relet.store.port.values import BreakerReport, ProbeOutcome
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import IDS, Worker, decide, ids, new, news, put, put_new
from tests.store.interleavings.stepping import Stepper

COOL = 10 * SECOND
TASK, QUEUE, CALL = "task:t", "queue:default", "stripe"
RULE = BreakerRule(failures=3, cool_us=COOL)


def declare(store: Store, *names: str, rule: BreakerRule = RULE) -> None:
    store.declare_breakers(dict.fromkeys(names, rule), "code")


def report(store: Store, *outcomes: int, name: str = TASK, error: str = "E: broken") -> BreakerRow:
    (row,) = store.report_outcomes([BreakerReport(name, outcomes, (), error)])
    return row


def report_probe(store: Store, claim: Claim, passed: bool, name: str = TASK) -> BreakerRow:
    (row,) = store.report_outcomes(
        [BreakerReport(name, (), (ProbeOutcome(claim.job_id, claim.epoch, passed),), "E: still")]
    )
    return row


def breaker_row(store: Store, name: str = TASK) -> BreakerRow:
    row = store.insights.breaker(name)
    assert row is not None
    return row


def state(store: Store, name: str = TASK) -> BreakerState:
    return breaker_row(store, name).status.state(store.now())


def probe(worker: Worker, *names: str) -> Sequence[Claim]:
    return worker.store.claim_probe(worker.id, worker.want(10), names or (TASK,)).turned.claims


def test_consecutive_failures_reported_by_different_workers_add_up_to_open_the_breaker(store: Store, other: Store):
    declare(store, TASK)
    report(store, -2)
    report(other, 1)
    report(other, -1)
    report(store, -1)
    assert state(other) is BreakerState.CLOSED
    row = report(other, -1)

    assert (state(store), row) == (BreakerState.OPEN, breaker_row(store))
    assert (row.status.trips, row.status.opened_at, row.status.probe_at) == (1, BEGINNING, BEGINNING + COOL)
    assert (row.status.because, row.status.error, row.changed_by) == ("3 failures in a row", "E: broken", "relet")


def test_circuit_breaker_is_not_saved_again_if_nothing_has_changed(store: Store):
    declare(store, TASK)
    first = breaker_row(store)
    assert report(store, 5) == first
    assert breaker_row(store).revision == first.revision
    assert store.declare_breakers({TASK: RULE}, "code") == 0


def test_failure_rate_trips_breaker_only_after_minimum_calls(store: Store, bed: Bed):
    declare(store, TASK, rule=BreakerRule(None, 60 * SECOND, 0.5, 4, COOL))
    report(store, -3)
    assert state(store) is BreakerState.CLOSED
    bed.advance(70 * SECOND)
    report(store, -1, 2)
    assert state(store) is BreakerState.CLOSED
    assert report(store, -1).status.because == "2 of 4 failed within 1m"


def test_an_open_breaker_stays_open_when_its_failure_threshold_is_changed(store: Store):
    declare(store, TASK)
    report(store, -3)
    assert store.declare_breakers({TASK: BreakerRule(7)}, "code") == 1
    assert (state(store), breaker_row(store).rule.failures, breaker_row(store).changed_by) == (
        BreakerState.OPEN,
        7,
        "relet",
    )


def test_operations_on_an_unknown_breaker_do_nothing(store: Store):
    assert store.report_outcomes([BreakerReport("who", (-9,))]) == ()
    assert store.request_probe("who", IDS.session(), SECOND) == (False, None)
    assert store.open_breaker("who", "ann", "") is None
    assert store.close_breaker("who", "ann") is None
    assert store.insights.breaker("who") is None


def test_a_worker_learns_of_open_breakers_when_it_renews_its_lease_or_polls(store: Store):
    worker = Worker(store)
    declare(store, TASK, CALL)
    assert (worker.renew().breakers, store.poll_session(worker.id).breakers) == ((), ())
    report(store, -3)
    assert worker.renew().breakers == store.poll_session(worker.id).breakers == (breaker_row(store),)
    store.close_breaker(TASK, "ann")
    assert store.poll_session(worker.id).breakers == ()


def test_an_open_breaker_allows_one_trial_job_and_only_after_its_cooldown(store: Store, other: Store, bed: Bed):
    put(store, *news(3))
    declare(store, TASK)
    report(store, -3)
    mine, theirs = Worker(store), Worker(other)
    bed.advance(COOL - 1)
    assert probe(mine) == ()
    bed.advance(1)

    (claim,) = probe(mine)
    assert (claim.counters.attempt, claim.epoch) == (0, 1)
    assert (probe(theirs), probe(mine)) == ((), ())
    assert (state(store), breaker_row(store).out) == (BreakerState.HALF_OPEN, 1)


def test_a_successful_trial_job_closes_the_breaker_and_a_failed_one_reopens_it(store: Store, bed: Bed):
    put(store, *news(3))
    declare(store, TASK)
    report(store, -3)
    worker = Worker(store)
    bed.advance(COOL)
    row = report_probe(store, probe(worker)[0], passed=False)
    assert (row.status.because, row.status.error, row.status.trips) == ("a probe failed", "E: still", 2)
    assert row.status.probe_at == BEGINNING + 2 * COOL
    assert probe(worker) == ()

    bed.advance(COOL)
    assert report_probe(store, probe(worker)[0], passed=True).status.opened_at is None
    assert (state(store), breaker_row(store).status.trips) == (BreakerState.CLOSED, 2)
    assert len(worker.claim()) == 1


def test_half_open_breaker_can_require_two_successful_jobs_to_close(store: Store, other: Store, bed: Bed):
    """It allows no third job in the meantime."""
    put(store, *news(5))
    declare(store, TASK, rule=BreakerRule(3, cool_us=COOL, probes=2))
    report(store, -3)
    bed.advance(COOL)
    mine, theirs = Worker(store), Worker(other)
    first, second = (*probe(mine), *probe(theirs), *probe(theirs))
    assert report_probe(store, first, passed=True).status.proved == 1
    mine.end(first)
    assert probe(mine) == ()
    assert report_probe(other, second, passed=True).status.opened_at is None


@pytest.mark.parametrize("gone", ["killed", "left", "snoozed"])
def test_half_open_breaker_replaces_a_trial_job_that_never_finished(store: Store, other: Store, bed: Bed, gone: str):
    put(store, *news(2))
    declare(store, TASK)
    report(store, -3)
    bed.advance(COOL)
    dying, living = Worker(store, lease_us=SECOND), Worker(other)
    (claim,) = probe(dying)
    assert probe(living) == ()
    if gone == "killed":
        bed.advance(2 * SECOND)
        living.renew()
        other.reclaim_expired()
    elif gone == "left":
        dying.leave()
    else:
        dying.end(claim, Ended.SNOOZE, delay_us=SECOND)

    assert state(store) is BreakerState.HALF_OPEN
    assert len(probe(living)) == 1
    late = report_probe(store, claim, passed=True)
    assert late.status.opened_at is not None, "the outcome of an abandoned probe is ignored"


def test_a_half_open_breaker_ignores_the_results_of_jobs_that_started_before_it_opened(store: Store, bed: Bed):
    put(store, *news(2))
    declare(store, TASK)
    old = Worker(store).take()
    report(store, -3)
    bed.advance(COOL)
    before = breaker_row(store)
    assert report(store, 1) == report_probe(store, old, passed=True) == report_probe(store, old, passed=False) == before


def test_two_half_open_circuit_breakers_can_share_one_trial_job(store: Store, bed: Bed):
    put(store, *news(3), new("u"))
    declare(store, TASK, QUEUE)
    for name in (TASK, QUEUE):
        report(store, -3, name=name)
    bed.advance(COOL)
    worker = Worker(store, tasks=("t", "u"))
    (claim,) = probe(worker, TASK, QUEUE)
    assert (breaker_row(store, TASK).out, breaker_row(store, QUEUE).out) == (1, 1)
    assert probe(worker, TASK, QUEUE) == ()
    report_probe(store, claim, passed=True, name=QUEUE)
    assert ids(probe(worker, TASK)) != [], "the probe must be a job of this breaker's task"
    assert breaker_row(store, TASK).out == 1


def test_closed_circuit_breaker_gives_workers_no_trial_jobs(store: Store):
    put(store, *news(2))
    declare(store, TASK)
    assert probe(Worker(store)) == ()


def test_circuit_breaker_does_not_give_a_trial_job_to_a_stopped_worker(store: Store, bed: Bed):
    put(store, *news(2))
    declare(store, TASK)
    report(store, -3)
    bed.advance(COOL)
    worker = Worker(store)
    worker.leave()
    assert probe(worker) == ()
    assert breaker_row(store).out == 0


def test_a_half_open_breaker_allows_no_second_trial_call_until_the_first_ends_or_times_out(
    store: Store, other: Store, bed: Bed
):
    declare(store, CALL)
    report(store, -3, name=CALL)
    first, second, third = (IDS.session() for _ in range(3))
    assert store.request_probe(CALL, first, SECOND)[0] is False
    bed.advance(COOL)
    assert store.request_probe(CALL, first, SECOND) == (True, breaker_row(store, CALL)._replace(out=0))
    assert other.request_probe(CALL, second, SECOND)[0] is False
    bed.advance(SECOND)
    assert other.request_probe(CALL, second, SECOND)[0] is True
    other.return_probe(CALL, second)
    assert store.request_probe(CALL, third, SECOND)[0] is True

    (late,) = store.report_outcomes([BreakerReport(CALL, (), (ProbeOutcome(first, 0, True),))])
    assert late.status.opened_at is not None
    (row,) = store.report_outcomes([BreakerReport(CALL, (), (ProbeOutcome(third, 0, True),))])
    assert row.status.opened_at is None


def test_opening_or_closing_a_breaker_by_hand_records_who_did_it(store: Store, bed: Bed):
    declare(store, TASK)
    row = store.open_breaker(TASK, "ann", "maintenance")
    assert row == breaker_row(store)
    assert (row.status.because, row.status.probe_at, row.changed_by, row.status.trips) == (
        "maintenance",
        None,
        "ann",
        0,
    )
    bed.advance(100 * COOL)
    assert state(store) is BreakerState.OPEN

    bed.advance(1)
    row = store.close_breaker(TASK, "bob")
    assert row == breaker_row(store)
    assert (state(store), row.changed_by, row.changed_at) == (BreakerState.CLOSED, "bob", store.now())


def test_a_manually_opened_breaker_allows_a_trial_job_after_the_time_the_operator_chose(store: Store, bed: Bed):
    put(store, *news(1))
    declare(store, TASK)
    store.open_breaker(TASK, "ann", "", BEGINNING + SECOND)
    assert state(store) is BreakerState.OPEN
    bed.advance(SECOND)
    assert len(probe(Worker(store))) == 1


def test_resetting_a_breaker_clears_its_failure_history_but_closing_it_does_not(store: Store):
    declare(store, TASK)
    report(store, -3)
    assert store.close_breaker(TASK, "ann").status[-3:] == (1, "", "E: broken")  # type: ignore[union-attr]  # it is there
    report(store, -2)
    row = store.close_breaker(TASK, "ann", forget=True)
    assert row is not None
    assert (row.status.trips, row.status.error, row.status.failures) == (0, "", 0)


def test_a_failed_trial_job_does_not_reopen_a_breaker_that_was_closed_by_hand(store: Store, bed: Bed):
    put(store, *news(2))
    declare(store, TASK)
    report(store, -3)
    bed.advance(COOL)
    (claim,) = probe(Worker(store))
    store.close_breaker(TASK, "ann")
    assert report_probe(store, claim, passed=False).status.opened_at is None


# ── Jobs postponed by a circuit breaker that guards a call ──
LATER = 1_800 * SECOND


def postponed_jobs(store: Store, count: int = 1, name: str | None = CALL) -> list[bytes]:
    """Create jobs that an open breaker has postponed by half an hour."""
    put(store, *news(count))
    worker = Worker(store)
    claims = worker.claim(count)
    worker.settle(*[decide(claim, Ended.SNOOZE, delay_us=LATER, breaker=name) for claim in claims])
    return ids(claims)


def due(store: Store, job_id: bytes) -> int:
    """Return the time until the job is due, in microseconds."""
    row = store.insights.job(job_id)
    assert row is not None
    assert row.run_at is not None
    return row.run_at - store.now()


def close_manually(store: Store, bed: Bed) -> None:
    store.close_breaker(CALL, "ann")


def by_reset(store: Store, bed: Bed) -> None:
    store.close_breaker(CALL, "ann", forget=True)


def by_a_probe(store: Store, bed: Bed) -> None:
    bed.advance(COOL)
    token = IDS.session()
    assert store.request_probe(CALL, token, SECOND)[0]
    store.report_outcomes([BreakerReport(CALL, (), (ProbeOutcome(token, 0, True),))])


@pytest.mark.parametrize("close", [close_manually, by_reset, by_a_probe])
def test_closing_breaker_wakes_jobs_postponed_by_that_breaker(
    store: Store, bed: Bed, close: Callable[[Store, Bed], None]
):
    declare(store, CALL, "other")
    report(store, -3, name=CALL)
    store.open_breaker("other", "ann", "")
    (mine,), (others,), (snoozed,) = (
        postponed_jobs(store),
        postponed_jobs(store, name="other"),
        postponed_jobs(store, name=None),
    )
    before = due(store, others)
    store.promote(10)
    assert due(store, mine) == before, "it is open"

    close(store, bed)
    assert due(store, mine) == SECOND == store.next_due() - store.now()  # type: ignore[operator]  # it is there
    assert due(store, others) == due(store, snoozed) > SECOND
    bed.advance(SECOND)
    assert store.promote(10) == [("default", 1)]
    (claim,) = Worker(store).claim()
    assert (claim.job_id, claim.counters.attempt) == (mine, 0)


def test_closing_a_circuit_breaker_does_not_delay_a_job_that_is_almost_due(store: Store):
    declare(store, CALL)
    store.open_breaker(CALL, "ann", "")
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.end(claim, Ended.SNOOZE, delay_us=SECOND // 2, breaker=CALL)
    store.close_breaker(CALL, "ann")
    assert due(store, claim.job_id) == SECOND // 2


def test_jobs_postponed_by_a_breaker_are_woken_a_few_at_a_time_after_it_closes(
    store: Store, bed: Bed, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(breakers, "MAX_WAKE_JOBS", 2)
    declare(store, CALL)
    store.open_breaker(CALL, "ann", "")
    jobs = postponed_jobs(store, 7)

    def woken() -> int:
        return sum(due(store, job_id) <= SECOND for job_id in jobs)

    store.close_breaker(CALL, "ann")
    assert woken() == 2
    assert [(store.promote(3), woken()) for _ in range(3)] == [([], 5), ([], 7), ([], 7)]


def test_job_is_not_delayed_for_long_by_a_breaker_that_has_just_closed(store: Store, bed: Bed):
    """The breaker closes before the worker saves the postponement. The job is then due in a second."""
    declare(store, CALL)
    store.open_breaker(CALL, "ann", "")
    store.close_breaker(CALL, "ann")
    (late,) = postponed_jobs(store)
    store.promote(10)
    assert due(store, late) == SECOND


def test_reopened_breaker_keeps_newly_postponed_jobs_waiting(store: Store):
    """A job that was postponed before the breaker briefly closed is still woken."""
    declare(store, CALL)
    store.open_breaker(CALL, "ann", "")
    (first,) = postponed_jobs(store)
    store.close_breaker(CALL, "ann")
    store.open_breaker(CALL, "ann", "")
    (second,) = postponed_jobs(store)
    store.promote(10)
    assert (due(store, first), due(store, second)) == (SECOND, LATER)


def test_closing_a_circuit_breaker_does_not_shorten_the_debounce_delay_of_a_job(store: Store):
    """The breaker postponed the job before it was debounced."""
    declare(store, CALL)
    store.open_breaker(CALL, "ann", "")
    put(store, new(unique="k"))
    worker = Worker(store)
    claim = worker.take()
    worker.settle(decide(claim, Ended.SNOOZE, delay_us=LATER, breaker=CALL))

    put(store, new(unique="k", on_conflict="debounce", debounce_us=2 * LATER))
    store.close_breaker(CALL, "ann")
    store.promote(10)
    assert due(store, claim.job_id) == 2 * LATER


def test_closed_circuit_breakers_add_no_database_queries(store: Store, other: Store):
    """An open breaker adds one query to polling, and none to claiming."""
    put(store, *news(9))
    worker, seen_by = Worker(store), Stepper(store)

    def statements(act: Callable[[], object]) -> list[str]:
        seen_by.reset()
        act()
        return list(seen_by.statements)

    def turn() -> list[str]:
        return statements(lambda: worker.turn([decide(worker.take(), Ended.SUCCESS)], request=worker.want(1)))

    def listen() -> list[str]:
        return statements(lambda: store.poll_session(worker.id))

    before = turn(), listen()
    declare(other, TASK, QUEUE)
    assert (turn(), listen()) == before
    other.open_breaker(TASK, "ann", "")
    assert turn() == before[0]
    assert sorted(set(listen()) - set(before[1])) == ["breaker_tripped"]
    assert not any("breaker" in name or "probe" in name for name in before[0] + before[1])
