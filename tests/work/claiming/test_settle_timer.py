"""Test how many transactions a worker needs for its jobs, and how long their outcomes wait."""

import pytest
from msgspec.structs import replace

from relet.clock import MS
from relet.job.job import Flag
from relet.job.outcome import success
from relet.job.settlement import Settle
from relet.work.claiming.actions import Sleep
from relet.work.claiming.consumer import Consumer
from relet.work.claiming.timers import FIRST_POLL_US, LINGER_US, MAX_SETTLE_DELAY_US
from tests.work.claiming.test_consumer import SESSION, action, expect_sleep, expect_turn, make_consumer, take
from tests.work.factories import answer, claim, claims, ended, released


def notified_consumer() -> Consumer:
    consumer = make_consumer()
    consumer.poll_timer.has_notifier = True
    take(consumer, 0)
    return consumer


def run_job(consumer: Consumer, n: int, now: int) -> bool:
    """Announce, claim and finish one job. Return whether its outcome lingers, and write it otherwise."""
    consumer.notify_work()
    take(consumer, now, claim(n))
    consumer.finish(SESSION, [ended(n)], now)
    if isinstance(action_now := action(consumer, now), Sleep):
        assert action_now.until == now + LINGER_US
        return True
    consumer.handle_turn_result(action_now, answer(action_now), now, 100)
    return False


@pytest.fixture
def streaming() -> Consumer:
    """Return a consumer that has run a job every 10 ms. The outcome of job 5 lingers since 50 ms."""
    consumer = notified_consumer()
    assert [run_job(consumer, n, n * 10 * MS) for n in range(1, 6)] == [False, True, True, True, True]
    return consumer


def test_steadily_busy_worker_saves_results_and_claims_jobs_in_one_transaction(streaming: Consumer):
    streaming.notify_work()

    turn = expect_turn(streaming, 60 * MS)

    assert turn.settles == (ended(5),)
    assert turn.request is not None


def test_worker_saves_the_last_result_soon_after_jobs_stop_arriving(streaming: Consumer):
    expect_sleep(streaming, 50 * MS + LINGER_US - 1)

    assert expect_turn(streaming, 50 * MS + LINGER_US).settles == (ended(5),)


def test_stopping_worker_saves_results_without_delay(streaming: Consumer):
    streaming.stop()

    assert expect_turn(streaming, 50 * MS).settles == (ended(5),)


@pytest.mark.parametrize(
    "outcome",
    [
        ended(6, success("7")),
        released(6),
        *(replace(ended(6), flags=flag) for flag in (Flag.UNIQUE, Flag.PARENT, Flag.GATED, Flag.COUNTED, Flag.ORDERED)),
    ],
)
def test_result_that_other_work_depends_on_is_saved_without_delay(streaming: Consumer, outcome: Settle):
    streaming.notify_work()
    take(streaming, 60 * MS, claim(6))
    streaming.finish(SESSION, [outcome], 60 * MS)

    assert expect_turn(streaming, 60 * MS).settles == (outcome,)


def test_very_busy_worker_saves_job_results_without_delay(streaming: Consumer):
    streaming.notify_work()
    turn = expect_turn(streaming, 60 * MS)
    streaming.handle_turn_result(turn, replace(answer(turn, claim(6)), is_awake=True), 60 * MS, 100)
    streaming.finish(SESSION, [ended(6)], 60 * MS)

    assert expect_turn(streaming, 60 * MS).settles == (ended(6),)


def test_worker_polls_rapidly_while_it_gets_no_notifications_of_new_jobs():
    consumer = notified_consumer()
    consumer.notify_work()

    for now in range(MS, 5 * FIRST_POLL_US, FIRST_POLL_US):
        turn = expect_turn(consumer, now)
        consumer.handle_turn_result(turn, replace(answer(turn), is_awake=True), now, 100)
        expect_sleep(consumer, now + MS)


def test_lightly_loaded_worker_saves_each_job_result_immediately():
    consumer = notified_consumer()

    assert not any(run_job(consumer, n, n * LINGER_US) for n in range(1, 20))


@pytest.mark.slow
def test_worker_rarely_delays_saving_results_when_jobs_arrive_one_by_one():
    consumer = notified_consumer()
    now = delayed = 0
    for n in range(1000):
        now += 5 * MS
        if run_job(consumer, n, now):
            now += LINGER_US
            take(consumer, now)
            delayed += 1

    assert delayed == 9


@pytest.fixture
def full() -> Consumer:
    """Return a consumer that has filled its 10 slots with two claims. The jobs of the first claim have ended."""
    consumer = make_consumer()
    take(consumer, 0, *claims(*range(5)))
    take(consumer, 0, *claims(*range(5, 10)))
    consumer.finish(SESSION, [ended(n) for n in range(5)], 0)
    return consumer


def test_busy_worker_waits_briefly_so_that_it_can_refill_all_its_slots_in_one_request(full: Consumer):
    assert expect_sleep(full, 0) == Sleep(MAX_SETTLE_DELAY_US, 5)
    full.finish(SESSION, [ended(n) for n in range(5, 10)], 1)

    turn = expect_turn(full, 1)

    assert turn.request is not None
    assert (len(turn.settles), turn.request.limit) == (10, 10)


def test_slow_job_delays_the_saving_of_other_results_only_once(full: Consumer):
    full.finish(SESSION, [ended(n) for n in range(5, 9)], 1)
    take(full, MAX_SETTLE_DELAY_US, *claims(*range(10, 19)))
    full.finish(SESSION, [ended(n) for n in range(10, 19)], MAX_SETTLE_DELAY_US)

    turn = expect_turn(full, MAX_SETTLE_DELAY_US)

    assert turn.request is not None
    assert turn.request.limit == 9
