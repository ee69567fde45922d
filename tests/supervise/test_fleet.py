"""How a supervisor starts, tracks and stops its child processes, and manages their files."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from selectors import EVENT_READ, DefaultSelector
from typing import Any, Self

import psutil
import pytest
from msgspec.structs import replace

from relet.clock import ManualClock
from relet.runtime.clock import SystemClock, jitter
from relet.runtime.events import silent
from relet.supervise import memory
from relet.supervise.control import Answer, AskStatus, Reload, Scale, Stop
from relet.supervise.fleet import OUT_OF_MEMORY, Fleet
from relet.supervise.perform import RequestHandler, slot_info
from relet.supervise.program import Program, ProgramKind, Restarts, Scaling
from relet.supervise.record import ProcessRecord
from relet.supervise.slot import Slot
from relet.work.supervised.protocol import Phase, Report
from tests.support.units import MINUTE, SECOND
from tests.support.up import alive, python
from tests.support.waiting import until

CLOSES_OUTPUT = "import os, time; os.close(1); os.close(2); time.sleep(600)"
SENDS_UNKNOWN_MESSAGE = "import os, time; os.write(int(os.environ['RELET_TETHER']), b'\\0\\0\\0\\2{}'); time.sleep(600)"


class NullOutput:
    """An output sink that discards what programs print."""

    def line(self, slot: str, line: bytes) -> None: ...
    def reopen(self) -> None: ...


class FleetHarness:
    """A fleet with a record of its events. Its processes are killed on exit."""

    def __init__(self, folder: Path) -> None:
        self.selector = DefaultSelector()
        self.events: list[str] = []
        self.fleet = Fleet(self.selector, ProcessRecord(folder), NullOutput(), self._emit, SystemClock(), jitter())

    def _emit(self, event: str, /, **_: object) -> None:
        self.events.append(event)

    def start_handler(self, programs: list[Program]) -> RequestHandler:
        """Return a request handler that has started `programs`."""
        handler = RequestHandler(self.fleet, lambda: programs, lambda: None, self._emit)
        handler.begin()
        return handler

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.fleet.each(Slot.kill)
        until(lambda: self.fleet.reap() or self.fleet.is_idle)
        self.selector.close()


def test_programs_start_even_if_state_directory_is_missing(tmp_path: Path) -> None:
    """`git clean` can remove the directory, and a full disk has the same effect."""
    with FleetHarness(tmp_path / "gone") as harness:
        harness.fleet.add(Program("mute", ProgramKind.OTHER, tuple(python(CLOSES_OUTPUT)), instances=2))
        assert harness.events == ["up.unrecorded", "slot.started", "slot.started"]


def test_supervisor_tries_again_if_its_cleanup_process_fails_to_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When memory runs out, the kernel kills the watcher and refuses new processes.

    The supervisor must survive that.
    """

    def watchers() -> list[psutil.Process]:
        return [child for child in psutil.Process().children() if str(tmp_path) in str(child.cmdline())]

    record = ProcessRecord(tmp_path)
    record.begin()
    (watcher,) = watchers()
    watcher.kill()
    psutil.wait_procs([watcher])
    with monkeypatch.context() as without:
        without.setattr(sys, "executable", "/no/such")
        record.ensure_watcher()
    record.ensure_watcher()
    assert len(watchers()) == 1
    record.end()


def test_unreadable_worker_message_does_not_crash_supervisor(tmp_path: Path) -> None:
    """A worker of another Relet version could send such a message."""
    with FleetHarness(tmp_path) as harness:
        harness.fleet.add(Program("mail", ProgramKind.WORKER, tuple(python(SENDS_UNKNOWN_MESSAGE))))
        (child,) = harness.fleet.children.values()
        while child.channel in harness.selector.get_map():
            for key, _ in harness.selector.select():
                key.data()
        assert not harness.fleet.is_idle


def test_stop_during_reload_is_not_an_error_and_starts_no_replacement(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        harness.fleet.add(Program("mute", ProgramKind.OTHER, tuple(python(CLOSES_OUTPUT)), instances=3))
        ended: list[str] = []
        harness.fleet.reload(harness.fleet.named(), "reloaded", ended.append)
        harness.fleet.each(Slot.stop)
        until(lambda: harness.fleet.reap() or harness.fleet.is_idle)
        harness.fleet.tick()
        assert ended == [""]
        assert harness.events.count("slot.started") == 3
        assert "up.not_reloaded" not in harness.events


def test_status_lists_a_scaled_down_process_until_it_exits(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        handler, answers = (
            harness.start_handler([Program("mute", ProgramKind.OTHER, tuple(python(CLOSES_OUTPUT)), instances=2)]),
            list[Answer](),
        )
        (_, child) = harness.fleet.children.values()
        handler.perform(Scale("mute", 1), answers.append)
        handler.perform(AskStatus(), answers.append)
        assert [(slot.name, slot.state) for slot in answers[0].slots] == [
            ("mute", "launching"),
            ("mute-2", "stopping"),
        ]
        assert answers[0].slots[1].pid == child.pid
        handler.perform(Stop(("mute-2",)), answers.append)
        until(lambda: harness.fleet.reap() or child not in harness.fleet.children.values())
        handler.tick(0)
        handler.perform(AskStatus(("mute-2",)), answers.append)
        assert "no program or slot 'mute-2'" in answers[-1].said


def test_displayed_lease_age_keeps_growing_while_the_worker_is_silent(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        harness.fleet.add(Program("mail", ProgramKind.WORKER, tuple(python(CLOSES_OUTPUT))))
        slot = harness.fleet.slots["mail"]
        assert slot_info(harness.fleet, slot).lease_age_seconds is None
        report = Report(Phase.READY, b"s" * 16, lease_age_seconds=20.0)
        harness.fleet.clock = clock = ManualClock()
        slot.on_report(1, report, clock.steady())
        clock.advance(30 * SECOND)
        assert slot_info(harness.fleet, slot).lease_age_seconds == 50


def test_disabling_autoscaling_restores_configured_instance_count(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        program = Program("mail", ProgramKind.WORKER, tuple(python(CLOSES_OUTPUT)), scaling=Scaling(3))
        programs = [program]
        handler = harness.start_handler(programs)
        handler.perform(Scale("mail", 3), lambda _: None)
        programs[:] = [replace(program, scaling=Scaling())]
        handler.perform(Reload(), lambda _: None)
        assert [*harness.fleet.slots] == ["mail"]


def test_missing_executable_does_not_trap_the_supervisor_in_a_restart_loop(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        harness.fleet.add(
            Program(
                "gone", ProgramKind.OTHER, ("no-such-program",), restarts=Restarts(max_restarts=10**6, backoff_us=0)
            )
        )
        assert harness.events.count("slot.died") == 1
        harness.fleet.tick()
        assert harness.events.count("slot.died") == 2


@pytest.mark.parametrize(
    ("command", "given", "cause"),
    [
        ("no-such-program", {}, "no-such-program cannot be started: No such file or directory"),
        ("true", {"cwd": "/no/such"}, "true cannot be started: No such file or directory: /no/such"),
        ("true", {"env": {"A": "\0"}}, "true cannot be started: embedded null byte"),
    ],
)
def test_program_that_cannot_be_started_shows_the_reason(
    tmp_path: Path, command: str, given: dict[str, Any], cause: str
) -> None:
    with FleetHarness(tmp_path) as harness:
        harness.fleet.add(Program("gone", ProgramKind.OTHER, (command,), **given))
        assert harness.fleet.slots["gone"].cause == cause


def test_restart_on_a_cron_schedule_replaces_processes_one_at_a_time(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        handler = harness.start_handler(
            [Program("mute", ProgramKind.OTHER, tuple(python(CLOSES_OUTPUT)), instances=2, cron_restart="* * * * *")]
        )
        for wall in (0, 59 * SECOND):
            handler.tick(wall)
            assert "slot.relieving" not in harness.events
        for _ in range(2):
            handler.tick(MINUTE)
        assert harness.events.count("slot.relieving") == 1


def test_cron_restart_option_also_starts_a_program_that_has_exited(tmp_path: Path) -> None:
    with FleetHarness(tmp_path) as harness:
        once = Program(
            "once",
            ProgramKind.OTHER,
            ("sh", "-c", "echo x >> runs"),
            cwd=str(tmp_path),
            restarts=Restarts(autorestart=False),
            cron_restart="* * * * *",
        )
        handler = harness.start_handler([once])
        for minute in range(4):
            handler.tick(minute * MINUTE)
            until(lambda: harness.fleet.reap() or not harness.fleet.children)
        assert (tmp_path / "runs").read_text() == "x\n" * 4


def test_child_processes_outlive_a_killed_program_when_the_treekill_option_is_off(tmp_path: Path) -> None:
    leaves = "import os, time\npid = os.fork()\nif pid: open('left', 'w').write(str(pid))\ntime.sleep(60)"
    with FleetHarness(tmp_path) as harness:
        harness.fleet.add(
            Program("daemon", ProgramKind.OTHER, tuple(python(leaves)), cwd=str(tmp_path), treekill=False)
        )
        left = int(until(lambda: (tmp_path / "left").exists() and (tmp_path / "left").read_text()))
        harness.fleet.each(Slot.kill)
        until(lambda: harness.fleet.reap() or harness.fleet.is_idle)
        assert alive([left])
        os.kill(left, signal.SIGKILL)


@pytest.mark.parametrize(("kills", "cause"), [(3, "killed by SIGKILL"), (4, f"killed by SIGKILL: {OUT_OF_MEMORY}")])
def test_out_of_memory_kill_is_distinguished_from_other_kills(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kills: int, cause: str
) -> None:
    counter = tmp_path / "memory.events"
    counter.write_text("oom 9\noom_kill 3\n")
    monkeypatch.setattr(memory, "OOM_COUNTER_FILES", (str(counter),))
    with DefaultSelector() as selector:
        fleet = Fleet(selector, ProcessRecord(tmp_path), NullOutput(), silent, SystemClock(), jitter())
        fleet.add(
            Program("mute", ProgramKind.OTHER, tuple(python(CLOSES_OUTPUT)), restarts=Restarts(autorestart=False))
        )
        (child,) = fleet.children.values()
        counter.write_text(f"oom 9\noom_kill {kills}\n")
        os.kill(child.pid, signal.SIGKILL)
        until(lambda: fleet.reap() or not fleet.children)
        assert fleet.slots["mute"].cause == cause


def test_cleaning_up_a_dead_process_does_not_touch_a_reused_file_descriptor(tmp_path: Path) -> None:
    with DefaultSelector() as selector:
        fleet = Fleet(selector, ProcessRecord(tmp_path), NullOutput(), silent, SystemClock(), jitter())
        fleet.add(Program("mute", ProgramKind.OTHER, tuple(python(CLOSES_OUTPUT))))
        (child,) = fleet.children.values()
        number = child.output.fd
        while number in selector.get_map():
            for key, _ in selector.select():
                key.data()
        other, writing = os.pipe()
        os.dup2(other, number)  # reuse the descriptor, as the next opened file would
        selector.register(number, EVENT_READ)
        child.signal(signal.SIGKILL, to_all=True)
        until(lambda: fleet.reap() or not fleet.children)
        assert number in selector.get_map()
        for file in {other, writing, number}:
            os.close(file)
