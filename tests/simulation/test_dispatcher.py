"""Test in virtual time how the dispatcher acts on each event of the lease. Random scenarios miss most faults here."""

import pytest

from relet.clock import MINUTE, SECOND
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionStats
from relet.work.claiming.slot_lending import ClaimAwaited
from relet.work.claiming.unconfirmed import ListClaims
from tests.simulation.executor import TASK
from tests.simulation.fleet import Fleet

ONE_JOB = ClaimRequest(limit=1, lanes=(Lane("default", -1),), tasks=(TASK,))


def test_worker_claims_nothing_while_its_lease_is_overdue_and_resumes_after_a_renewal(fleet: Fleet):
    node = fleet.start_worker(outage_grace="10m", slots="2")
    fleet.enqueue(10 * MINUTE)
    fleet.wait(5)
    fleet.cut_off(node, 120)
    fleet.wait(100)

    assert node.consumer._session_in_doubt

    fleet.enqueue(SECOND)
    assert fleet.claims_until_success() == 1
    assert node.runner.runs
    assert len(node.sessions) == 1


def test_renewal_that_overtakes_the_overdue_notice_leaves_the_worker_claiming(fleet: Fleet):
    node = fleet.start_worker()
    fleet.wait(1)
    node.dispatcher.lease_overdue(node.heartbeat)
    fleet.enqueue(SECOND)
    fleet.wait(5)

    assert fleet.checker.succeeded


def test_lost_lease_stops_runs_and_claims_until_a_new_session_opens(fleet: Fleet):
    node = fleet.start_job()
    fleet.cut_off(node, 100)
    fleet.wait(85)

    assert (node.runner.runs, node.consumer.session_id) == ({}, None)
    assert fleet.claims_until_success() == 2


def test_heartbeat_finds_a_claim_that_commits_after_the_worker_has_stopped_looking(fleet: Fleet):
    node = fleet.start_worker()
    fleet.wait(5)
    fleet.enqueue(SECOND)
    fleet.network._execute(
        node.process, lambda store: store.turn(node.session_id, (), JobUpdates(), ONE_JOB), late=True
    )

    assert fleet.claims_until_success() == 1


@pytest.mark.parametrize("call_for", [ListClaims, lambda session_id: ClaimAwaited(session_id, ONE_JOB)])
def test_any_reply_that_reports_an_expired_lease_prompts_a_renewal(fleet: Fleet, call_for):
    node = fleet.start_worker()
    fleet.wait(1)
    renewed_at = node.heartbeat.accepted_at
    fleet.bed.store.renew(node.session_id, 1, SessionStats(), ())
    fleet.wait(0.01)
    call = call_for(node.session_id)
    node.dispatcher.handle_reply(call, node.dispatcher.send(fleet.bed.store, call))
    fleet.wait(0.01)

    assert node.heartbeat.accepted_at > renewed_at


def test_standby_worker_claims_only_after_its_current_session_gets_the_seat(fleet: Fleet):
    node = fleet.start_worker(seat="billing")
    fleet.wait(1)
    node.dispatcher.seat_changed(b"a former session", True)
    fleet.wait(1)
    assert node.consumer.standby

    node.dispatcher.seat_changed(node.session_id, True)
    fleet.wait(1)
    assert not node.consumer.standby
