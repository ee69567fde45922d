"""The state machine of a supervisor slot (one instance of a program), tested with a manual clock."""

from __future__ import annotations

import signal
from itertools import count
from random import Random

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from msgspec.structs import replace

from relet.supervise.program import Bounds, Program, ProgramKind, Restarts
from relet.supervise.slot import (
    DUMP_TIMEOUT_US,
    Action,
    EmitEvent,
    Launch,
    ProcessState,
    Replaced,
    SendOrder,
    Signal,
    Slot,
    SlotState,
    StopCommand,
)
from relet.work.supervised.protocol import Drain, Phase, Report, StopWorker
from tests.support.units import MINUTE, SECOND

WORKER = Program(
    "mail", ProgramKind.WORKER, ("relet", "worker"), kill_timeout_us=10 * SECOND, listen_timeout_us=5 * SECOND
)
OTHER = Program("shop", ProgramKind.OTHER, ("node", "shop.js"), kill_timeout_us=10 * SECOND)


class SlotDriver:
    """Drive a slot with simulated processes, and record its actions."""

    def __init__(self, program: Program = WORKER) -> None:
        self.now = 0
        self.slot = Slot(program, 1, count(1), Random(1))
        self.alive: list[int] = []
        self.actions: list[Action] = []
        self.do(self.slot.start(self.now))

    def do(self, actions: list[Action]) -> list[Action]:
        self.alive += [action.number for action in actions if isinstance(action, Launch)]
        self.actions += actions
        return actions

    def ready(self, number: int, **facts: object) -> list[Action]:
        return self.do(self.slot.on_report(number, Report(Phase.READY, **facts), self.now))  # type: ignore[arg-type]

    def end(self, number: int, status: int = 1) -> list[Action]:
        self.alive.remove(number)
        return self.do(self.slot.on_exit(number, status, self.now))

    def wait(self, us: int, *, silent: bool = False) -> list[Action]:
        """Advance the clock by `us`. Ready processes keep sending reports unless `silent` is set."""
        found: list[Action] = []
        until = self.now + us
        while self.slot.next_at is not None and self.slot.next_at <= until:
            self.now = max(self.now, self.slot.next_at)
            for process in tuple(self.slot.processes.values()):
                if process.ready_at is not None and not silent:
                    found += self.do(self.slot.on_report(process.number, process.report, self.now))
            found += self.do(self.slot.tick(self.now))
        self.now = until
        return found

    def signals(self, number: int) -> list[int]:
        return [
            action.signal
            for action in self.actions
            if isinstance(action, Signal | StopCommand) and action.number == number
        ]


def test_worker_is_online_only_after_reporting_ready() -> None:
    driver = SlotDriver()
    assert driver.slot.state is SlotState.LAUNCHING
    driver.ready(1)
    assert driver.slot.state is SlotState.ONLINE


def test_worker_goes_online_without_reporting_ready_if_readiness_checks_are_off() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), wait_ready=False))
    driver.wait(SECOND)
    assert driver.slot.state is SlotState.ONLINE


def test_process_that_never_becomes_ready_is_replaced() -> None:
    driver = SlotDriver()
    driver.wait(6 * SECOND)
    assert driver.signals(1) == [signal.SIGTERM]
    driver.end(1, -15)
    assert driver.slot.state is SlotState.WAITING
    driver.wait(SECOND)
    assert driver.alive == [2]


def test_process_ignoring_sigterm_gets_sigquit_then_sigkill() -> None:
    driver = SlotDriver()
    driver.ready(1)
    driver.do(driver.slot.stop(driver.now))
    driver.wait(10 * SECOND)
    assert driver.signals(1) == [signal.SIGTERM, signal.SIGQUIT]
    driver.wait(DUMP_TIMEOUT_US)
    assert driver.signals(1) == [signal.SIGTERM, signal.SIGQUIT, signal.SIGKILL]
    driver.end(1, -9)
    assert driver.slot.state is SlotState.STOPPED
    assert driver.wait(MINUTE) == []


def test_old_worker_drains_only_after_replacement_is_ready() -> None:
    driver = SlotDriver()
    driver.ready(1)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    assert driver.alive == [1, 2]
    assert driver.slot.state is SlotState.ONLINE
    assert driver.ready(2)[-2:] == [SendOrder(1, Drain()), Replaced()]
    driver.wait(60 * MINUTE)
    assert driver.signals(1) == []  # there is no time limit for its jobs
    driver.end(1, 0)
    assert driver.slot.state is SlotState.ONLINE
    assert driver.alive == [2]


def test_failed_replacement_leaves_old_worker_running() -> None:
    driver = SlotDriver()
    driver.ready(1)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    assert driver.end(2, 1) == [Replaced("it exited with status 1")]
    assert driver.alive == [1]
    assert driver.signals(1) == []
    assert driver.slot.state is SlotState.ONLINE


def test_replacement_takes_over_when_old_worker_dies_during_reload() -> None:
    driver = SlotDriver()
    driver.ready(1)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    driver.end(1, -9)
    assert driver.slot.state is SlotState.LAUNCHING
    assert Replaced() in driver.ready(2)


def test_non_worker_program_is_stopped_before_replacement_starts() -> None:
    """Two processes at once might compete for the same port."""
    driver = SlotDriver(OTHER)
    driver.wait(2 * SECOND)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    assert driver.alive == [1]
    driver.end(1, -15)
    assert driver.alive == [2]
    assert Replaced() in driver.wait(2 * SECOND)


def test_worker_is_replaced_after_three_memory_readings_in_a_row_exceed_the_limit() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), bounds=Bounds(max_memory_bytes=100)))
    driver.ready(1)
    for size in (120, 120, 90, 120, 120):
        assert driver.do(driver.slot.on_memory_sample(1, size, driver.now)) == []
    driver.do(driver.slot.on_memory_sample(1, 120, driver.now))
    assert driver.alive == [1, 2]
    assert driver.signals(1) == []


def test_worker_far_over_its_memory_limit_is_killed_after_a_short_grace_period() -> None:
    """This also applies to a draining worker.

    A released job would use no attempt, and exhaust memory again and again.
    """
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), bounds=Bounds(max_memory_bytes=100)))
    driver.ready(1)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    driver.ready(2)
    for number in (1, 2):
        assert driver.do(driver.slot.on_memory_sample(number, 151, driver.now)) == [SendOrder(number, Drain())]
    driver.wait(3 * SECOND)
    assert driver.signals(1) == driver.signals(2) == [signal.SIGKILL]


def test_non_worker_program_far_over_memory_limit_gets_sigterm() -> None:
    driver = SlotDriver(Program("shop", ProgramKind.OTHER, (), bounds=Bounds(max_memory_bytes=100)))
    driver.wait(SECOND)
    driver.do(driver.slot.on_memory_sample(1, 151, driver.now))
    assert driver.signals(1) == [signal.SIGTERM]


def test_worker_that_stops_reporting_its_status_gets_sigquit_after_the_hang_timeout() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), bounds=Bounds(hang_us=MINUTE)))
    driver.ready(1)
    driver.wait(59 * SECOND, silent=True)
    assert driver.signals(1) == []
    driver.wait(2 * SECOND, silent=True)
    assert driver.signals(1) == [signal.SIGQUIT]


def test_worker_with_blocked_event_loop_is_replaced_then_killed() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), bounds=Bounds(hang_us=MINUTE)))
    for _ in range(2):
        driver.ready(1, ailments=("loop",))
        driver.wait(50 * SECOND)
        driver.ready(1, ailments=("store",))
    assert driver.alive == [1]
    driver.ready(1, ailments=("store", "loop"))
    driver.wait(61 * SECOND)
    driver.ready(1, ailments=("store", "loop"))
    assert driver.alive == [1, 2]
    assert SendOrder(1, Drain()) in driver.ready(2)
    driver.wait(31 * SECOND)
    assert driver.signals(1) == [signal.SIGQUIT]


def test_replaced_worker_is_terminated_after_drain_timeout() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), drain_timeout_us=MINUTE, kill_timeout_us=10 * SECOND))
    driver.ready(1)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    assert SendOrder(1, Drain(MINUTE)) in driver.ready(2)
    driver.wait(69 * SECOND)
    assert driver.signals(1) == []
    driver.wait(2 * SECOND)
    assert driver.signals(1) == [signal.SIGTERM]


def test_worker_is_replaced_after_max_jobs_or_max_lifetime() -> None:
    driver = SlotDriver(
        Program("mail", ProgramKind.WORKER, (), bounds=Bounds(max_jobs=10, max_lifetime_us=MINUTE, hang_us=0))
    )
    driver.ready(1, done=6, failed=4)
    driver.ready(1, done=6, failed=4)
    assert driver.alive == [1, 2]
    driver.ready(2)
    driver.wait(2 * MINUTE)
    assert driver.alive == [1, 2, 3]


def test_max_lifetime_varies_randomly_by_up_to_ten_percent_between_processes() -> None:
    program = Program("mail", ProgramKind.WORKER, (), bounds=Bounds(max_lifetime_us=100 * SECOND))
    rng = Random(1)
    ages = {ProcessState.begin(number, program, 0, rng).retire_at or 0 for number in range(10)}
    assert len(ages) == 10
    assert 90 * SECOND <= min(ages) < max(ages) <= 110 * SECOND


def test_worker_drained_by_operator_is_not_restarted() -> None:
    driver = SlotDriver()
    driver.ready(1)
    driver.do(driver.slot.on_report(1, Report(Phase.DRAINING, asked="drain"), driver.now))
    assert driver.slot.state is SlotState.DRAINING
    driver.end(1, 0)
    assert driver.slot.state is SlotState.STOPPED
    driver.do(driver.slot.start(driver.now))
    assert driver.alive == [2]


def test_fast_shutdown_kills_a_worker_that_does_not_exit_within_seconds() -> None:
    driver = SlotDriver()
    driver.ready(1)
    driver.do(driver.slot.stop(driver.now))
    assert SendOrder(1, StopWorker()) in driver.do(driver.slot.stop_fast(driver.now))
    driver.wait(4 * SECOND)
    assert driver.signals(1)[:2] == [signal.SIGTERM, signal.SIGKILL]


def reloading_worker_command(successor: Program = OTHER) -> SlotDriver:
    """Reload a command that contains a worker, up to the start of process 2."""
    driver = SlotDriver(OTHER)
    driver.wait(SECOND)
    driver.do(driver.slot.on_announcement(1, driver.now))
    driver.slot.program = successor
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    driver.end(1, 0)
    return driver


def test_reload_fails_if_a_command_exits_before_it_has_started_its_worker_again() -> None:
    driver = reloading_worker_command()
    assert driver.wait(MINUTE) == []
    assert Replaced("it exited with status 1") in driver.end(2)

    driver.wait(MINUTE)
    assert driver.slot.state is SlotState.LAUNCHING
    driver.do(driver.slot.on_announcement(3, driver.now))
    assert driver.slot.state is SlotState.ONLINE


@pytest.mark.parametrize(
    ("successor", "wait_us"),
    [
        (OTHER, OTHER.listen_timeout_us),
        (replace(OTHER, command=("other",)), 30 * SECOND),
        (replace(OTHER, wait_ready=False), SECOND),
    ],
    ids=["same command", "changed command", "wait_ready off"],
)
def test_command_that_no_longer_runs_a_worker_delays_only_one_reload(successor: Program, wait_us: int) -> None:
    driver = reloading_worker_command(successor)
    assert Replaced() in driver.wait(wait_us)

    driver.do(driver.slot.replace(driver.now, "reloaded"))
    driver.end(2, 0)
    assert Replaced() in driver.wait(SECOND)


def test_restart_revives_a_failed_worker() -> None:
    """A restart never runs two processes at once."""
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), restarts=Restarts(max_restarts=0)))
    driver.end(1, 1)
    assert driver.slot.state is SlotState.ERRORED
    driver.do(driver.slot.restart(driver.now))
    driver.ready(2)
    driver.do(driver.slot.restart(driver.now))
    assert driver.alive == [2]
    driver.end(2, 0)
    assert driver.alive == [3]


def test_new_worker_process_can_start_while_the_old_one_finishes_its_jobs() -> None:
    driver = SlotDriver()
    driver.ready(1)
    assert driver.do(driver.slot.drain(driver.now)) == [SendOrder(1, Drain())]
    assert driver.slot.state is SlotState.DRAINING
    driver.do(driver.slot.start(driver.now))
    assert driver.alive == [1, 2]


def test_draining_a_worker_during_a_reload_also_stops_the_newly_started_process() -> None:
    """If a slot is scaled down during a reload, nothing else would ever stop the replacement process."""
    driver = SlotDriver()
    driver.ready(1)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    assert Replaced() in driver.do(driver.slot.drain(driver.now))
    assert driver.signals(2) == [signal.SIGTERM]


def test_resume_restarts_a_paused_worker_but_not_a_stopped_one() -> None:
    driver = SlotDriver()
    for stops, pids in ((False, [2]), (True, [])):
        driver.ready(driver.alive[0])
        for _ in range(2):
            driver.do(driver.slot.pause(driver.now))
        driver.end(driver.alive[0], 0)
        if stops:
            driver.do(driver.slot.stop(driver.now))
        driver.do(driver.slot.resume(driver.now))
        assert driver.alive == pids


def test_start_command_waits_for_a_stopping_worker_and_then_restarts_it() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), restarts=Restarts(autorestart=False)))
    driver.ready(1)
    driver.do(driver.slot.stop(driver.now))
    driver.do(driver.slot.start(driver.now))
    driver.end(1, 0)
    assert driver.alive == [2]


def test_worker_hanging_during_drain_is_killed() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), bounds=Bounds(hang_us=MINUTE)))
    driver.ready(1)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    driver.ready(2)
    driver.ready(1, ailments=("loop",))
    driver.wait(2 * MINUTE)
    assert driver.signals(1)[:2] == [signal.SIGQUIT, signal.SIGKILL]


def test_supervisor_waits_before_trying_again_when_a_replacement_worker_fails_to_start() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), bounds=Bounds(max_jobs=1)))
    for _ in range(50):
        driver.ready(1, done=1)
        if 2 in driver.alive:
            driver.end(2, 1)
        driver.wait(SECOND)
    assert driver.alive == [1]
    driver.wait(MINUTE)
    driver.ready(1, done=1)
    assert len(driver.alive) == 2


def test_worker_that_crashed_too_often_gets_a_fresh_set_of_restarts_after_the_cooldown() -> None:
    rules = Restarts(max_restarts=3, cooldown_us=5 * MINUTE)
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), restarts=rules))
    for _ in range(3):
        for _ in range(4):
            assert driver.slot.state is SlotState.LAUNCHING
            driver.end(driver.alive[0], 1)
            driver.wait(SECOND)
        assert driver.slot.state is SlotState.ERRORED
        driver.wait(5 * MINUTE)


@pytest.mark.parametrize("program", [WORKER, OTHER])
def test_stop_during_a_reload_terminates_both_the_old_process_and_its_replacement(program: Program) -> None:
    driver = SlotDriver(program)
    driver.ready(1) if program.reports else driver.wait(2 * SECOND)
    driver.do(driver.slot.replace(driver.now, "reloaded"))
    driver.do(driver.slot.stop(driver.now))
    for number in tuple(driver.alive):
        assert driver.signals(number) == [signal.SIGTERM]
        driver.end(number, -15)
    assert driver.slot.state is SlotState.STOPPED
    assert driver.alive == []


class SlotMachine(RuleBasedStateMachine):
    """Apply random commands and process events to a slot in any order, and check its invariants."""

    def __init__(self) -> None:
        super().__init__()
        self.driver = SlotDriver(
            Program("mail", ProgramKind.WORKER, (), bounds=Bounds(max_memory_bytes=100, max_lifetime_us=MINUTE))
        )
        self.relieves = 0

    @rule(method=st.sampled_from(["start", "stop", "restart", "drain", "stop_fast", "kill", "pause", "resume"]))
    def operator_command(self, method: str) -> None:
        self.driver.do(getattr(self.driver.slot, method)(self.driver.now))

    @rule()
    def reload(self) -> None:
        self.driver.do(self.driver.slot.replace(self.driver.now, "reloaded"))

    @precondition(lambda self: self.driver.alive)
    @rule(data=st.data(), phase=st.sampled_from(Phase), asked=st.sampled_from(["", "", "drain"]))
    def report(self, data: st.DataObject, phase: Phase, asked: str) -> None:
        number = data.draw(st.sampled_from(self.driver.alive))
        self.driver.do(self.driver.slot.on_report(number, Report(phase, asked=asked), self.driver.now))

    @precondition(lambda self: self.driver.alive)
    @rule(data=st.data(), status=st.sampled_from([0, 1, 78, -9]))
    def end(self, data: st.DataObject, status: int) -> None:
        self.driver.end(data.draw(st.sampled_from(self.driver.alive)), status)

    @precondition(lambda self: self.driver.alive)
    @rule(data=st.data(), size=st.sampled_from([50, 120, 200]))
    def grow(self, data: st.DataObject, size: int) -> None:
        self.driver.do(
            self.driver.slot.on_memory_sample(data.draw(st.sampled_from(self.driver.alive)), size, self.driver.now)
        )

    @rule(us=st.sampled_from([SECOND, 20 * SECOND, 10 * MINUTE]))
    def time(self, us: int) -> None:
        self.driver.wait(us)

    @invariant()
    def knows_its_processes(self) -> None:
        slot = self.driver.slot
        assert sorted(slot.processes) == sorted(self.driver.alive)
        assert slot.current is None or slot.current.number in slot.processes
        assert slot.replacement is None or slot.replacement.number in slot.processes
        assert slot.replacement is None or slot.replacement is not slot.current

    @invariant()
    def unwanted_processes_are_stopping(self) -> None:
        slot = self.driver.slot
        strangers = [process for process in slot.processes.values() if process not in (slot.current, slot.replacement)]
        assert all(process.is_ending for process in (strangers if slot.wanted else slot.processes.values()))

    @invariant()
    def is_never_forgotten(self) -> None:
        """A slot that should run has a process, a scheduled restart, or an error that explains why it has neither."""
        slot = self.driver.slot
        assert not slot.wanted or slot.current is not None or slot.restart_at is not None or slot.error

    @invariant()
    def stopping_processes_have_deadline(self) -> None:
        processes = self.driver.slot.processes.values()
        assert all(process.due_at is not None for process in processes if process.stop_stage)


TestSlotInvariants = pytest.mark.slow(SlotMachine.TestCase)
TestSlotInvariants.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)


def test_supervisor_reports_the_crash_count_when_it_gives_up_on_a_worker() -> None:
    driver = SlotDriver(Program("mail", ProgramKind.WORKER, (), restarts=Restarts(max_restarts=0)))
    assert driver.end(1, 1)[-1] == EmitEvent("slot.errored", {"slot": "mail", "reason": "it exited once within 60 s"})
