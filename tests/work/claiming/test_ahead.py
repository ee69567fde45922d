"""Test when a consumer claims more jobs than it has slots, and when it gives them back."""

import pytest
from msgspec.structs import replace

from relet.clock import MS
from relet.job.job import Claim, Counters, Flag
from relet.job.outcome import Ended
from relet.job.settlement import success
from relet.store.port.values import LimitedQueue
from relet.work.claiming.actions import Turn
from relet.work.claiming.ahead import HORIZON_US, MAX_WAIT_US, MIN_STREAK, QUICK_US, ClaimsAhead
from tests.work.claiming.test_consumer import SESSION, expect_sleep, expect_turn, make_consumer
from tests.work.factories import answer, claim, claims


class Backlog:
    """A consumer with one slot, whose last turn is still waiting for its reply."""

    def __init__(
        self, runs: int = MIN_STREAK, *, every_us: int = MS, took_us: int = MS, turn_us: int = 0, limit: int = 3
    ) -> None:
        self.limit = limit
        self.consumer = make_consumer(slots=1)
        self.ahead = self.consumer.ahead = ClaimsAhead(lambda: self.limit)
        self.ahead.record_turn(turn_us)
        self.now = 0
        self.turn = expect_turn(self.consumer, self.now)
        for number in range(100, 100 + runs):
            (started,) = self.reply(claim(number))
            self.now += every_us
            self.finish(started, took_us)

    def reply(self, *given: Claim) -> list[Claim]:
        return list(self.consumer.handle_turn_result(self.turn, answer(self.turn, *given), self.now, 5 * MS).start)

    def finish(self, started: Claim, took_us: int = MS) -> None:
        self.consumer.finish(SESSION, [success(started, "null", ("default", "t", 0, took_us))], self.now)
        self.turn = expect_turn(self.consumer, self.now)


def released(turn: Turn) -> list[int]:
    assert all((one.ended, one.started, one.counters.attempt) == (Ended.RELEASE, False, 0) for one in turn.settles)
    return [int.from_bytes(one.job_id, "big") for one in turn.settles]


@pytest.mark.parametrize(
    ("given", "size"),
    [
        ({}, 4),
        ({"limit": 0}, 1),
        ({"limit": 100, "every_us": HORIZON_US // 2}, 3),
        ({"limit": 100, "every_us": HORIZON_US // 2, "turn_us": HORIZON_US // 2}, 4),
        ({"runs": MIN_STREAK - 1}, 1),
        ({"took_us": QUICK_US}, 1),
    ],
)
def test_claim_grows_by_the_recent_ends_of_quick_jobs(given: dict[str, int], size: int) -> None:
    turn = Backlog(**given).turn

    assert (turn.request.limit, turn.claims_ahead) == (size, size > 1)


def test_jobs_claimed_ahead_start_in_order_and_not_after_their_longest_wait() -> None:
    backlog = Backlog()
    assert backlog.reply(*claims(1, 2, 3, 4)) == []

    taken = [backlog.ahead.take(backlog.now + waited_us) for waited_us in (0, MAX_WAIT_US - 1, MAX_WAIT_US)]

    assert taken == [*claims(1, 2), None]


def test_result_is_saved_while_other_jobs_wait() -> None:
    backlog = Backlog()
    backlog.reply(*claims(1, 2, 3, 4))
    backlog.now += 2 * MS

    backlog.finish(backlog.ahead.take(backlog.now))

    assert [one.job_id for one in backlog.turn.settles] == [claim(1).job_id]


def test_jobs_go_back_newest_first_if_the_slot_stays_busy() -> None:
    backlog = Backlog()
    backlog.reply(*claims(1, 2, 3, 4))
    backlog.ahead.take(backlog.now)

    until = expect_sleep(backlog.consumer, backlog.now).until
    turn = expect_turn(backlog.consumer, until)

    assert (until, released(turn), turn.request) == (backlog.now + MAX_WAIT_US, [4, 3, 2], None)


@pytest.mark.parametrize("event", ["stop", "lapse"])
def test_jobs_go_back_at_once_if_the_worker_stops_claiming(event: str) -> None:
    backlog = Backlog()
    backlog.reply(*claims(1, 2, 3, 4))

    getattr(backlog.consumer, event)()
    turn = expect_turn(backlog.consumer, backlog.now)

    assert (turn.session_id, released(turn)) == (SESSION, [4, 3, 2, 1])


def test_no_job_starts_while_the_limit_is_zero() -> None:
    backlog = Backlog()
    backlog.reply(*claims(1, 2, 3, 4))

    backlog.limit = 0

    assert backlog.ahead.take(backlog.now) is None


@pytest.mark.parametrize("change", [{"counters": Counters(suspicions=1)}, {"flags": int(Flag.GATED)}])
def test_suspected_or_limited_job_goes_back_at_once_and_is_then_claimed_for_a_free_slot(change: dict) -> None:
    backlog = Backlog()
    backlog.reply(replace(claim(1), **change), *claims(2, 3, 4))
    assert backlog.ahead.take(backlog.now) is None

    backlog.turn = expect_turn(backlog.consumer, backlog.now)
    assert (released(backlog.turn), backlog.turn.request.limit) == ([4, 3, 2, 1], 1)
    assert backlog.turn.plan.full

    again = replace(claim(1, epoch=2), **change)
    assert backlog.reply(again) == [again]


def test_worker_with_a_limited_queue_does_not_claim_ahead() -> None:
    backlog = Backlog()
    limited = (LimitedQueue("default", held=True, left=100, next_at=None),)
    backlog.consumer.handle_turn_result(backlog.turn, replace(answer(backlog.turn, claim(1)), limited=limited), 0, 100)
    backlog.consumer.poll_timer.reset()

    backlog.finish(claim(1))

    assert backlog.turn.request.limit == 1
