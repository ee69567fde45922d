"""Test how a worker claims from queues with limits. It avoids needless requests, and does not sleep too long."""

from random import Random

from relet.clock import MS, SECOND
from relet.job.job import Claim
from relet.store.port.values import LimitedQueue, TurnResult
from relet.work.claiming.actions import FetchLanes, Sleep, Turn
from relet.work.claiming.config import WorkerConfig
from relet.work.claiming.consumer import Consumer
from relet.work.claiming.queue_limits import CONTENDED_RETRY_US, WorkerLimits
from tests.work.factories import claim, ended

SESSION = b"s" * 16


def make_consumer(slots: int = 20) -> Consumer:
    consumer = Consumer(WorkerConfig(slots=slots, tasks=("t",), queues={"lead": 1, "mail": 1}), Random(1))
    consumer.open(SESSION)
    return consumer


def act(consumer: Consumer, now: int) -> Turn | Sleep:
    found = consumer.next(now)
    while isinstance(found, FetchLanes):
        consumer.handle_lanes([("lead", -1), ("mail", -1)], now, 10)
        found = consumer.next(now)
    assert isinstance(found, (Turn, Sleep))
    return found


def turn(consumer: Consumer, now: int, *limited: LimitedQueue, claims: tuple[Claim, ...] = (), wall: int = 0) -> Turn:
    """Complete one claim transaction, with a reply that contains these queue limits and claims."""
    found = act(consumer, now)
    assert isinstance(found, Turn), found
    consumer.handle_turn_result(found, TurnResult(True, wall, (), claims, limited), now, 100)
    return found


def queues(found: Turn) -> set[str]:
    return {lane.queue for lane in found.request.lanes} if found.request else set()


def lead(n: int) -> Claim:
    return claim(n, queue="lead")


def test_worker_applies_a_queue_limit_as_soon_as_it_learns_of_it() -> None:
    consumer = make_consumer()
    first = turn(consumer, 0, LimitedQueue("lead", False))
    second = turn(consumer, 1, LimitedQueue("lead", True, 3))

    assert first.request is not None
    assert second.request is not None
    assert (first.request.limited, second.request.limited) == ((), ("lead",))
    assert queues(second) == {"lead", "mail"}


def test_queue_at_its_limit_is_skipped_while_jobs_are_still_claimed_from_other_queues() -> None:
    consumer = make_consumer()
    turn(consumer, 0, LimitedQueue("lead", True, 0), claims=(lead(1), *(claim(n, queue="mail") for n in range(2, 11))))

    assert queues(turn(consumer, 0)) == {"mail"}


def test_worker_finishes_and_claims_jobs_in_one_transaction_at_the_concurrency_limit() -> None:
    consumer = make_consumer()
    turn(consumer, 0, LimitedQueue("lead", True, 0), claims=(lead(1),))
    consumer.finish(SESSION, [ended(1)], MS)
    found = act(consumer, MS)

    assert isinstance(found, Turn)
    assert found.settles == (ended(1),)
    assert queues(found) == {"lead", "mail"}


def test_new_job_notification_makes_the_worker_poll_a_throttled_queue_again() -> None:
    consumer = make_consumer()
    turn(consumer, 0, LimitedQueue("lead", True, 0), claims=(lead(1),))
    turn(consumer, 10 * MS, LimitedQueue("lead", True, 0))
    consumer.notify_work()

    assert queues(turn(consumer, 15 * MS, LimitedQueue("lead", True, 1))) == {"lead", "mail"}


def test_worker_throttles_its_polling_of_a_queue_at_its_concurrency_limit() -> None:
    consumer, now, asked = make_consumer(), 0, 0
    turn(consumer, 0, LimitedQueue("lead", True, 0), claims=(lead(1),))
    for _ in range(1000):
        now += MS
        consumer.notify_work()
        found = act(consumer, now)
        if isinstance(found, Turn):
            asked += "lead" in queues(found)
            limited = (LimitedQueue("lead", True, 0),) if "lead" in queues(found) else ()
            consumer.handle_turn_result(found, TurnResult(True, 0, (), (), limited), now, 100)

    assert 5 <= asked <= 60


def test_rate_limited_queue_is_polled_again_exactly_when_the_rate_allows() -> None:
    consumer = make_consumer()
    turn(consumer, 0, LimitedQueue("lead", True, 0, 1_000 * SECOND + 300 * MS), wall=1_000 * SECOND)
    seen = []
    now = 0
    while now < SECOND:
        found = act(consumer, now)
        if isinstance(found, Sleep):
            assert found.until is not None
            now = found.until
            continue
        if "lead" in queues(found):
            seen.append(now)
            consumer.handle_turn_result(found, TurnResult(True, 0, (), (), (LimitedQueue("lead", True, 1),)), now, 100)
        else:
            consumer.handle_turn_result(found, TurnResult(True, 0), now, 100)

    assert seen[0] == 300 * MS


def test_worker_sleeps_when_all_queues_are_at_their_limit() -> None:
    consumer, now, turns = make_consumer(), 0, 0
    while now < 60 * SECOND:
        found = act(consumer, now)
        if isinstance(found, Sleep):
            assert found.until is not None
            assert found.until > now
            now = found.until
            continue
        turns += 1
        limited = tuple(LimitedQueue(queue, True, 0) for queue in sorted(queues(found)))
        consumer.handle_turn_result(found, TurnResult(True, 0, (), (), limited), now, 100)

    assert turns < 150, "it spins"


def test_limited_queue_that_another_worker_has_locked_is_polled_again_soon() -> None:
    consumer = make_consumer()
    turn(consumer, 0, LimitedQueue("lead", True, 5))
    found = act(consumer, 5 * MS)
    while isinstance(found, Sleep):
        assert found.until is not None
        found = act(consumer, found.until)
    consumer.handle_turn_result(found, TurnResult(True, 0, (), (), (LimitedQueue("lead", False),)), 50 * MS, 100)
    sleep = act(consumer, 50 * MS)

    assert isinstance(sleep, Sleep)
    assert sleep.until is not None
    assert sleep.until <= 50 * MS + CONTENDED_RETRY_US


def test_worker_stops_treating_a_queue_as_limited_after_its_limit_is_removed() -> None:
    limited = WorkerLimits(2 * SECOND, Random(1))
    lanes = WorkerConfig(queues={"lead": 1}).queues
    assert lanes
    consumer = make_consumer()
    turn(consumer, 0, LimitedQueue("lead", True, 5))
    consumer.notify_work()
    turn(consumer, 10 * MS)
    consumer.notify_work()
    third = turn(consumer, 40 * MS)

    assert third.request is not None
    assert third.request.limited == ()
    assert limited.limited(["lead"]) == ()


def test_worker_looks_again_at_jobs_that_were_blocked_by_a_queue_limit() -> None:
    """A claim that stopped early because of a limit has not scanned the remaining jobs."""
    consumer = make_consumer()
    for now in (0, SECOND):
        found = act(consumer, now)
        assert isinstance(found, Turn)
        ends = [1000] * len(found.lanes_to_measure) or None
        answer = TurnResult(True, 0, (), (claim(7, queue="lead", seq=7),), (LimitedQueue("lead", True, 0),))
        consumer.handle_turn_result(found, answer, now, 50 * MS, ends)
    found = act(consumer, SECOND + 500 * MS)
    while isinstance(found, Sleep):
        assert found.until is not None
        found = act(consumer, found.until)

    assert found.request is not None
    assert all(lane.after < 1000 for lane in found.request.lanes if lane.queue == "lead")


def test_worker_does_not_busy_loop_while_all_queues_are_at_their_limit() -> None:
    consumer = Consumer(WorkerConfig(slots=20, tasks=("t",), queues={"lead": 1}), Random(1))
    consumer.open(SESSION)
    expensive = 50 * MS
    for now in (
        0,
        10 * MS,
    ):  # Scan from the head, then from the saved position, so that another full scan is pending.
        consumer.notify_work()
        found = act(consumer, now)
        assert isinstance(found, Turn)
        ends = [7] * len(found.lanes_to_measure) or None
        queue = LimitedQueue("lead", True, 0, 3_600 * SECOND) if now else LimitedQueue("lead", True, 5)
        consumer.handle_turn_result(found, TurnResult(True, 0, (), (), (queue,)), now, expensive, ends)
    now = 10 * MS
    for _ in range(50):
        found = act(consumer, now)
        if isinstance(found, Sleep):
            assert found.until is not None
            assert found.until > now, "it spins"
            now = found.until
        else:
            consumer.handle_turn_result(
                found, TurnResult(True, 0, (), (), (LimitedQueue("lead", True, 0, 3_600 * SECOND),)), now, expensive
            )

    assert now > 10 * SECOND
