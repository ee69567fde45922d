"""How a supervisor carries out requests to scale, reload and shut down."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from relet.supervise.control import Answer, AskStatus, Delete, Reload, Request, Restart, Scale, Start, Stop
from relet.supervise.perform import RequestHandler
from relet.supervise.program import Program, ProgramKind, Restarts, Scaling
from relet.supervise.slot import Slot
from relet.work.supervised.protocol import Phase, Report
from tests.supervise.test_fleet import FleetHarness
from tests.support.units import MINUTE
from tests.support.waiting import until

MAIL = Program("mail", ProgramKind.WORKER, ("sleep", "600"))
SHOP = Program("shop", ProgramKind.OTHER, ("sleep", "600"))


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[FleetHarness]:
    with FleetHarness(tmp_path) as harness:
        yield harness


def send(handler: RequestHandler, request: Request) -> list[Answer]:
    """Send a request, and return the list that receives its answer."""
    answers: list[Answer] = []
    handler.perform(request, answers.append)
    return answers


def finish_replacement(harness: FleetHarness, name: str) -> None:
    """Report that the new process of a reloading worker is ready."""
    fleet = harness.fleet
    slot = fleet.slots[name]
    assert slot.replacement is not None
    fleet.do(slot, slot.on_report(slot.replacement.number, Report(Phase.READY), fleet.clock.steady()))
    fleet.tick()


@pytest.mark.parametrize(("before", "after"), [(1, 3), (2, 1), (3, 3), (4, 3), (8, 7)])
def test_scaling_leaves_exactly_the_requested_number_of_instances(harness: FleetHarness, before: int, after: int):
    handler = harness.start_handler([replace(MAIL, instances=before), SHOP])
    send(handler, Scale("mail", after))
    assert [slot.index for slot in harness.fleet.named(["mail"])] == list(range(1, after + 1))
    assert harness.fleet.slots["shop"].wanted


def test_scaling_down_by_signal_keeps_the_last_worker(harness: FleetHarness):
    harness.start_handler([SHOP, MAIL]).scale_by(-1)
    assert list(harness.fleet.slots) == ["shop", "mail"]


def test_scaling_by_signal_ignores_programs_that_are_not_workers(harness: FleetHarness):
    harness.start_handler([SHOP]).scale_by(1)
    assert list(harness.fleet.slots) == ["shop"]


@pytest.mark.parametrize("change", [Start(("mail",)), Restart(("mail",)), Reload(), Scale("mail", 2)])
def test_supervisor_that_is_shutting_down_refuses_changes_but_reports_status(harness: FleetHarness, change: Request):
    handler = harness.start_handler([MAIL])
    handler.ending = True
    assert "shutting down" in send(handler, change)[0].said
    assert [slot.name for slot in send(handler, AskStatus())[0].slots] == ["mail"]
    assert harness.events.count("slot.started") == 1


def test_reload_starts_added_programs_once_and_stops_removed_programs(harness: FleetHarness):
    programs = [SHOP]
    handler = harness.start_handler(programs)
    programs[:] = [MAIL]
    (answer,) = send(handler, Reload())
    assert {slot.name: slot.state for slot in answer.slots} == {"mail": "launching", "shop": "stopping"}
    assert harness.events.count("slot.started") == 2


@pytest.mark.parametrize("name", ["mial", "shop"])
def test_reload_of_a_program_that_is_not_configured_changes_nothing(harness: FleetHarness, name: str):
    programs = [MAIL, SHOP]
    handler = harness.start_handler(programs)
    programs.remove(SHOP)
    assert f"no program or slot {name!r}" in send(handler, Reload((name,)))[0].said
    assert list(harness.fleet.slots) == ["mail", "shop"]


def test_reloads_requested_during_a_reload_are_merged_into_one(harness: FleetHarness):
    programs = [MAIL]
    handler = harness.start_handler(programs)
    first = send(handler, Reload())
    programs.append(SHOP)
    later = [send(handler, Reload()) for _ in range(2)]
    handler.tick(0)
    assert list(harness.fleet.slots) == ["mail"]
    finish_replacement(harness, "mail")
    assert (len(first), later) == (1, [[], []])
    handler.tick(0)
    finish_replacement(harness, "mail")
    assert [[slot.name for slot in answer.slots] for (answer,) in later] == [["mail", "shop"]] * 2


def test_reload_finishes_when_an_instance_is_deleted_before_it_is_replaced(harness: FleetHarness):
    handler = harness.start_handler([MAIL, SHOP])
    send(handler, Reload())
    send(handler, Delete(("shop",)))
    finish_replacement(harness, "mail")
    assert "up.reloaded" in harness.events


def test_reload_does_not_start_a_stopped_program(harness: FleetHarness):
    handler = harness.start_handler([MAIL])
    send(handler, Stop(("mail",)))
    assert len(send(handler, Reload())) == 1
    assert harness.events.count("slot.started") == 1


def test_raising_the_autoscaling_maximum_keeps_the_running_workers(harness: FleetHarness):
    programs = [replace(MAIL, scaling=Scaling(3))]
    handler = harness.start_handler(programs)
    send(handler, Scale("mail", 3))
    programs[:] = [replace(MAIL, scaling=Scaling(5))]
    send(handler, Reload())
    assert len(harness.fleet.slots) == 3


def test_cron_restart_waits_for_a_reload_in_progress(harness: FleetHarness):
    handler = harness.start_handler([replace(MAIL, cron_restart="* * * * *")])
    answers = send(handler, Reload())
    handler.tick(0)
    handler.tick(MINUTE)
    finish_replacement(harness, "mail")
    assert (len(answers), harness.events.count("slot.relieving")) == (1, 1)
    handler.tick(MINUTE)
    assert harness.events.count("slot.relieving") == 2


def test_scheduled_restart_is_skipped_while_the_supervisor_shuts_down(harness: FleetHarness):
    once = replace(SHOP, command=("true",), restarts=Restarts(autorestart=False), cron_restart="* * * * *")
    handler = harness.start_handler([once])
    handler.tick(0)
    until(lambda: harness.fleet.reap() or harness.fleet.is_idle)
    handler.ending = True
    harness.fleet.each(Slot.stop)
    handler.tick(MINUTE)
    assert harness.events.count("slot.started") == 1


def report(harness: FleetHarness, name: str, phase: Phase) -> None:
    """Report the phase of a worker's current process."""
    slot = harness.fleet.slots[name]
    assert slot.current is not None
    harness.fleet.do(slot, slot.on_report(slot.current.number, Report(phase), harness.fleet.clock.steady()))


def feeds_watchdog(harness: FleetHarness) -> bool:
    return harness.fleet.summary(ending=False).is_healthy


def test_watchdog_is_fed_while_the_last_worker_drains(harness: FleetHarness):
    harness.start_handler([MAIL])
    report(harness, "mail", Phase.READY)
    report(harness, "mail", Phase.DRAINING)
    assert feeds_watchdog(harness)


def test_watchdog_is_fed_while_the_last_worker_stops_for_a_restart(harness: FleetHarness):
    handler = harness.start_handler([MAIL])
    report(harness, "mail", Phase.READY)
    send(handler, Restart())
    assert harness.fleet.slots["mail"].state == "stopping"
    assert feeds_watchdog(harness)


def test_watchdog_is_fed_while_a_reload_waits_for_a_slow_start(harness: FleetHarness):
    handler = harness.start_handler([SHOP])
    send(handler, Reload())
    until(lambda: harness.fleet.reap() or harness.events.count("slot.started") == 2)
    assert harness.fleet.slots["shop"].state == "launching"
    assert feeds_watchdog(harness)


def test_watchdog_is_not_fed_once_all_programs_have_failed(harness: FleetHarness):
    harness.start_handler([replace(MAIL, restarts=Restarts(max_restarts=0))])
    report(harness, "mail", Phase.READY)
    (child,) = harness.fleet.children.values()
    child.signal(signal.SIGKILL, to_all=True)
    until(lambda: harness.fleet.reap() or harness.fleet.is_idle)
    assert harness.fleet.slots["mail"].state == "errored"
    assert not feeds_watchdog(harness)
