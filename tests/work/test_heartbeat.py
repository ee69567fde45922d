"""Test the heartbeat state machine: when it renews the lease, when it gives up, and how it handles replies."""

from random import Random
from types import SimpleNamespace

from relet.store.port.values import RunControl, SessionStatus
from relet.work.claiming.config import WorkerConfig
from relet.work.heartbeat import Heartbeat, HeartbeatPlan, HeartbeatStep
from relet.work.watchdog import LeaseExpiry
from tests.support.units import SECOND

KEY = (b"j" * 16, 1)
OTHER = (b"k" * 16, 1)


def make_heartbeat(lease: int = 90 * SECOND, interval: int = 30 * SECOND) -> Heartbeat:
    heartbeat = Heartbeat(WorkerConfig(lease_us=lease, heartbeat_us=interval), Random(1))
    assert heartbeat.next(0).step is HeartbeatStep.OPEN
    heartbeat.opened(0)
    return heartbeat


def live(*held: tuple[bytes, int], **more: object) -> SessionStatus:
    return SessionStatus(True, 0, held, **more)  # type: ignore[arg-type]


def test_worker_polls_for_commands_every_second_but_renews_its_lease_only_at_the_heartbeat_interval() -> None:
    heartbeat = make_heartbeat()
    now, steps = 0, []
    while now < 61 * SECOND:
        plan = heartbeat.next(now)
        if plan.step is HeartbeatStep.SLEEP:
            now = plan.until
            continue
        steps.append((now // SECOND, plan.step))
        heartbeat.handle_reply(live(), plan.step, now, now, ())
    assert [at for at, step in steps if step is HeartbeatStep.RENEW] == [30, 60]
    assert [at for at, step in steps if step is HeartbeatStep.LISTEN] == [
        at for at in range(1, 61) if at not in (30, 60)
    ]


def test_watchdog_stops_all_jobs_exactly_at_the_lease_deadline() -> None:
    heartbeat = make_heartbeat()
    expiry = LeaseExpiry(SimpleNamespace(session=b"session", runs={}), heartbeat)
    fenced = []
    expiry.fence = lambda session_id, _reason: fenced.append(session_id)

    assert expiry.check(heartbeat.deadline - 1) == heartbeat.deadline
    assert fenced == []
    expiry.check(heartbeat.deadline)
    assert fenced == [b"session"]


def test_renewed_lease_is_timed_from_when_the_heartbeat_was_sent() -> None:
    heartbeat = make_heartbeat()
    heartbeat.handle_reply(live(), HeartbeatStep.RENEW, 30 * SECOND, 44 * SECOND, ())
    assert heartbeat.deadline == 30 * SECOND + 81 * SECOND


def test_polling_does_not_extend_lease_deadline() -> None:
    heartbeat = make_heartbeat()
    before = heartbeat.deadline
    heartbeat.handle_reply(live(), HeartbeatStep.LISTEN, 10 * SECOND, 10 * SECOND, ())
    assert heartbeat.deadline == before


def test_worker_stops_its_jobs_before_its_lease_expires_if_renewals_keep_failing() -> None:
    heartbeat = make_heartbeat()
    now = 0
    while (plan := heartbeat.next(now)).step is not HeartbeatStep.FENCE:
        if plan.step is HeartbeatStep.SLEEP:
            assert plan.until > now
            now = plan.until
        else:
            heartbeat.failed(plan.step, now)
    assert now == heartbeat.deadline == 81 * SECOND
    heartbeat.fenced(now)
    assert heartbeat.next(now) == HeartbeatPlan(HeartbeatStep.OPEN)


def test_renewal_is_retried_soon_after_a_failure() -> None:
    heartbeat = make_heartbeat()
    heartbeat.failed(HeartbeatStep.RENEW, 30 * SECOND)
    plan = heartbeat.next(30 * SECOND + 60_000)
    assert plan.step is HeartbeatStep.RENEW


def test_lease_is_treated_as_lost_if_its_renewal_is_confirmed_only_after_the_deadline() -> None:
    heartbeat = make_heartbeat()
    result = heartbeat.handle_reply(live(KEY), HeartbeatStep.RENEW, 80 * SECOND, 82 * SECOND, [KEY])
    assert not result.live
    assert heartbeat.next(82 * SECOND).step is HeartbeatStep.FENCE


def test_worker_frozen_past_its_lease_deadline_stops_its_jobs_before_doing_anything_else() -> None:
    heartbeat = make_heartbeat()
    assert heartbeat.next(500 * SECOND).step is HeartbeatStep.FENCE


def test_worker_stops_its_jobs_immediately_when_the_store_reports_that_its_lease_has_ended() -> None:
    heartbeat = make_heartbeat()
    result = heartbeat.handle_reply(SessionStatus(False, 0), HeartbeatStep.LISTEN, SECOND, SECOND, [KEY])
    assert (result.live, result.lost) == (False, [KEY])
    assert heartbeat.next(SECOND).step is HeartbeatStep.FENCE


def test_worker_learns_from_the_heartbeat_reply_that_it_has_lost_a_job() -> None:
    heartbeat = make_heartbeat()
    result = heartbeat.handle_reply(live(OTHER), HeartbeatStep.RENEW, SECOND, SECOND, [KEY, OTHER])
    assert result.lost == [KEY]


def test_cancel_and_shutdown_requests_in_a_heartbeat_reply_are_passed_on_to_the_worker() -> None:
    control = RunControl(KEY[0], "cancel", "asked", 5 * SECOND)
    result = make_heartbeat().handle_reply(
        live(KEY, controls=(control,), verb="drain"), HeartbeatStep.LISTEN, SECOND, SECOND, [KEY]
    )
    assert (result.controls, result.command) == ((control,), "drain")


def test_lease_can_be_renewed_on_demand_without_waiting_for_the_heartbeat_interval() -> None:
    heartbeat = make_heartbeat()
    heartbeat.renew_now()
    assert heartbeat.next(1).step is HeartbeatStep.RENEW


def test_worker_keeps_retrying_when_it_fails_to_register_with_the_store() -> None:
    heartbeat = Heartbeat(WorkerConfig(), Random(1))
    now, tries = 0, 0
    while now < 20 * SECOND:
        plan = heartbeat.next(now)
        if plan.step is HeartbeatStep.OPEN:
            tries += 1
            heartbeat.failed(HeartbeatStep.OPEN, now)
        else:
            now = plan.until
    assert 8 < tries < 40
    assert not heartbeat.live


def test_half_a_lease_without_a_renewal_counts_as_an_outage() -> None:
    heartbeat = make_heartbeat()
    assert heartbeat.contact(45 * SECOND) == (45 * SECOND, False)
    assert heartbeat.contact(45 * SECOND + 1) is None

    heartbeat.handle_reply(live(), HeartbeatStep.RENEW, 50 * SECOND, 50 * SECOND, ())
    assert heartbeat.contact(51 * SECOND) == (SECOND, True)


def test_longest_allowed_heartbeat_interval_does_not_count_as_an_outage() -> None:
    heartbeat = make_heartbeat(120 * SECOND, 60 * SECOND)
    heartbeat.handle_reply(live(), HeartbeatStep.RENEW, 61 * SECOND, 61 * SECOND, ())
    assert heartbeat.contact(62 * SECOND) == (62 * SECOND, False)


def test_only_a_busy_worker_renews_its_lease_more_often() -> None:
    heartbeat = Heartbeat(WorkerConfig(busy_heartbeat_us=5 * SECOND), Random(1))
    heartbeat.opened(0)
    assert heartbeat.next(29 * SECOND).step is HeartbeatStep.LISTEN

    heartbeat.is_busy = lambda: True
    assert heartbeat.next(4 * SECOND).step is HeartbeatStep.LISTEN
    assert heartbeat.next(5 * SECOND).step is HeartbeatStep.RENEW


def test_poll_that_finds_the_lease_expired_does_not_end_the_outage_grace() -> None:
    heartbeat = Heartbeat(WorkerConfig(outage_grace_us=600 * SECOND), Random(1))
    heartbeat.opened(0)
    heartbeat.handle_reply(SessionStatus(False, 0), HeartbeatStep.LISTEN, SECOND, 100 * SECOND, [KEY])
    assert heartbeat.next(100 * SECOND).step is HeartbeatStep.RENEW

    assert heartbeat.handle_reply(live(KEY), HeartbeatStep.RENEW, 100 * SECOND, 100 * SECOND, [KEY]).lost == []
    assert heartbeat.deadline == 181 * SECOND


def test_lease_is_no_longer_renewed_after_the_heartbeat_is_stopped() -> None:
    heartbeat = make_heartbeat()
    heartbeat.end()
    assert heartbeat.next(40 * SECOND).step is HeartbeatStep.SLEEP


def test_extension_in_a_file_counts_only_if_it_was_written_before_the_deadline() -> None:
    heartbeat = Heartbeat(WorkerConfig(), Random(1))
    heartbeat.opened(0)
    heartbeat.extended(70 * SECOND, 80 * SECOND)
    assert heartbeat.deadline == 151 * SECOND
    assert heartbeat.contact(80 * SECOND) is None, "Workers without such files still need time to renew."
    heartbeat.extended(150 * SECOND, 151 * SECOND)
    assert heartbeat.must_give_up(151 * SECOND)
