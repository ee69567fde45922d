"""The state of one supervised process: its readiness deadline, its shutdown sequence and the restart policy.

This module does no I/O.
"""

from __future__ import annotations

import signal
from typing import NamedTuple

import msgspec

from relet.runtime.clock import MS, SECOND, Rng
from relet.supervise.program import Program, ProgramKind, Restarts
from relet.work.supervised.protocol import Drain, Order, Phase, Report

ASSUME_READY_US = SECOND
"""The time after which a process that does not report its readiness is considered online."""
CHANGED_COMMAND_US = 30 * SECOND
"""How long a changed command may take to announce a worker. It may no longer be one, so a reload must not wait long."""
DUMP_TIMEOUT_US = 5 * SECOND
"""How long to wait between SIGQUIT and SIGKILL. On SIGQUIT, Relet's processes print their stack traces."""
FAST_STOP_US = 3 * SECOND
"""How long the supervisor waits before it kills a worker that must stop quickly.

In a fast shutdown, the worker uses this time to requeue its jobs. A worker that is far above its memory limit uses it
to finish them.
"""
MAX_OVERSIZED_SAMPLES = 3
HARD_MEMORY_FACTOR = 1.5
"""The multiple of the memory limit above which a process is killed rather than replaced gracefully."""
LIFETIME_JITTER = 0.1
STALL_AILMENTS = frozenset({"loop", "thread"})
"""The health problems in a worker's report that only a restart can fix.

"loop" means that its event loop is stalled, and "thread" that one of its internal threads has stopped working.
"""

INITIAL_REPORT = Report(Phase.STARTING)
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGQUIT, signal.SIGKILL)
DUMP = 1
"""The stage of a process's shutdown that sends SIGQUIT, to get a dump of its stack traces."""
KILL = 2
"""The last stage of a process's shutdown, which sends SIGKILL."""
BACKOFF_FACTOR = 1.5
MAX_BACKOFF_US = 15 * SECOND
BACKOFF_JITTER = 0.2
HEALTHY_US = 30 * SECOND
"""The uptime after which the restart backoff is reset."""


class Launch(NamedTuple):
    """An instruction to the supervisor to start a process. Later actions refer to that process by `number`."""

    number: int


class SendOrder(NamedTuple):
    """The action of sending a control message, such as a drain request, from the supervisor to a process."""

    number: int
    order: Order


class Signal(NamedTuple):
    """The action of sending a signal to a process, or with `to_all` to its whole process group."""

    number: int
    signal: int
    to_all: bool


class StopCommand(NamedTuple):
    """The action of sending the stop signal to a command that is not one of Relet's own, and may contain workers."""

    number: int
    signal: int


class EndGrace(NamedTuple):
    """The action of telling the workers inside another command to requeue their running jobs."""

    number: int


class EmitEvent(NamedTuple):
    """Tells the supervisor to log an event."""

    event: str
    fields: dict[str, object]


class Replaced(NamedTuple):
    """The result of replacing a supervised process. `error` is empty on success, or else describes the failure."""

    error: str = ""


Action = Launch | SendOrder | Signal | StopCommand | EndGrace | EmitEvent | Replaced


class ProcessState(msgspec.Struct):
    """The supervisor's view of one process, from its start until it exits."""

    number: int
    program: Program
    started_at: int
    retire_at: int | None
    """The time at which the process reaches its `max_lifetime`, or None if it has no such limit."""
    due_at: int | None
    """The time by which a starting process must be ready, or a stopping process must exit. None means no deadline."""
    ready_at: int | None = None
    report: Report = INITIAL_REPORT
    reported_at: int = 0
    stop_stage: int = 0
    """The stage that the shutdown has reached: 0 for no signal, 1 for the stop signal, 2 for SIGQUIT, 3 for SIGKILL."""
    reason: str = ""
    """The reason why the supervisor is stopping the process, or empty if it is not."""
    restart_on_exit: bool = False
    """True if a new process must be started in place of this one when it exits."""
    is_unhealthy: bool = False
    """True if the process is being stopped because of its health, so that its workers get no grace."""
    expects_worker: bool = False
    """True if this is another command that is online only once a worker inside it has announced itself."""
    stalled_since: int | None = None
    """The time since which the process has been reporting a stalled event loop or thread, or None."""
    oversized_samples: int = 0
    """The number of consecutive samples in which the process exceeded its memory limit."""

    @classmethod
    def begin(cls, number: int, program: Program, now: int, rng: Rng) -> ProcessState:
        lifetime = program.bounds.max_lifetime_us
        retire_at = now + round(lifetime * rng.uniform(1 - LIFETIME_JITTER, 1 + LIFETIME_JITTER)) if lifetime else None
        due_in = program.listen_timeout_us if program.reports_readiness else ASSUME_READY_US
        return cls(number, program, now, retire_at, now + due_in, reported_at=now)

    def expect_worker(self, earlier_command: tuple[str, ...]) -> None:
        """Wait for the announcement of a worker, because `earlier_command` has started one in the same slot."""
        if self.program.wait_ready and not self.program.reports:
            self.expects_worker = True
            timeout_us = self.program.listen_timeout_us
            if self.program.command != earlier_command:
                timeout_us = min(timeout_us, CHANGED_COMMAND_US)
            self.due_at = self.started_at + timeout_us

    @property
    def awaits_announcement(self) -> bool:
        return self.expects_worker and self.ready_at is None and not self.is_ending

    @property
    def is_ending(self) -> bool:
        return bool(self.stop_stage or self.reason)

    @property
    def is_shutting_down(self) -> bool:
        """Whether the process is shutting down, at the request of the supervisor or of an operator."""
        return self.is_ending or bool(self.report.asked)

    @property
    def hangs_at(self) -> int | None:
        """The time by which the process must send its next status report, or it counts as hung.

        None if the process is not checked for hangs, for example because it is still starting.
        """
        bound = self.program.bounds.hang_us
        is_exempt = not self.program.reports or self.ready_at is None or self.stop_stage
        return None if is_exempt or not bound else self.reported_at + bound

    def lasted_us(self, now: int) -> int:
        return 0 if self.ready_at is None else now - self.ready_at

    def stop(self, reason: str, now: int, stop_stage: int = 0) -> list[Action]:
        """Begin stopping the process, with signals that escalate until it exits.

        `stop_stage` selects the first signal: 0 for the program's stop signal, DUMP for SIGQUIT, or KILL for SIGKILL.
        Nothing is sent if the process has already got that signal or a stronger one.
        """
        self.reason = self.reason or reason
        if self.stop_stage > stop_stage:
            return []
        self.stop_stage = stop_stage
        return self.escalate(now)

    def escalate(self, now: int) -> list[Action]:
        """Send the next signal of the shutdown: the stop signal, then SIGQUIT for a stack dump, then SIGKILL."""
        number = _STOP_SIGNALS[min(self.stop_stage, 2)] if self.stop_stage else self.program.stop_signal
        self.stop_stage += 1
        drain_us = self.program.kill_timeout_us
        if self.report.grace_us > drain_us:
            drain_us += self.report.grace_us
        wait_us = (drain_us, min(DUMP_TIMEOUT_US, self.program.kill_timeout_us), SECOND)
        self.due_at = now + wait_us[min(self.stop_stage, 3) - 1]
        if self.stop_stage == 1 and self.program.kind is ProgramKind.OTHER:
            return [StopCommand(self.number, number)]
        return [Signal(self.number, number, to_all=number == signal.SIGKILL)]

    def add_grace(self, grace_us: int) -> None:
        """Postpone the next signal by the grace of the workers that `StopCommand` has found, unless haste is needed."""
        if self.stop_stage == 1 and self.due_at is not None and not self.is_unhealthy:
            self.due_at += grace_us

    def drain_then_kill(self, reason: str, now: int, timeout_us: int, stop_stage: int) -> list[Action]:
        """Give an unhealthy worker `timeout_us` to finish its jobs, and then kill it. `stop_stage` selects the signal.

        Jobs that are still running at that point count as crashed, because one of them may have made the worker
        unhealthy. If they were simply requeued, such a job would never reach its crash limit, and could take down one
        worker after another.
        """
        self.reason = reason
        self.is_unhealthy = True
        if not self.program.reports:
            return self.stop(reason, now)
        self.stop_stage, self.due_at = stop_stage, now + timeout_us
        return [SendOrder(self.number, Drain())]

    @property
    def stall_reason(self) -> str:
        """The description of why the process makes no progress."""
        return f"no progress: {', '.join(self.report.ailments)}"

    def stop_stalled(self, now: int) -> list[Action]:
        """Drain and then kill a stalled process, which may be unable to exit on its own."""
        return (
            [] if self.stop_stage else self.drain_then_kill(self.stall_reason, now, self.program.kill_timeout_us, DUMP)
        )

    def record_report(self, report: Report, now: int) -> None:
        """Record a status report from the process."""
        self.report = report
        self.reported_at = now
        if not STALL_AILMENTS & {*report.ailments}:
            self.stalled_since = None
        elif self.stalled_since is None:
            self.stalled_since = now

    def is_stalled(self, now: int) -> bool:
        """Return whether the process has reported a stalled event loop or thread for longer than `hang_timeout`.

        An unreachable store does not count, because a new process would have the same problem.
        """
        bound = self.program.bounds.hang_us
        return bool(bound) and self.stalled_since is not None and now - self.stalled_since >= bound

    def check_memory(self, size: int) -> str:
        """Compare the process's memory use (`size`, in bytes) with its limit.

        Return "huge" if it is far above the limit, or "large" if several samples in a row were above the limit.
        Otherwise return "".
        """
        bound = self.program.bounds.max_memory_bytes
        if not bound or self.stop_stage:
            return ""
        self.oversized_samples = self.oversized_samples + 1 if size > bound else 0
        return (
            "huge"
            if size > bound * HARD_MEMORY_FACTOR
            else "large"
            if self.oversized_samples >= MAX_OVERSIZED_SAMPLES
            else ""
        )


class ProcessExit(NamedTuple):
    """The time, uptime and status with which a process exited."""

    at: int
    """The monotonic time of the exit."""
    lasted_us: int
    """How long the process ran after it had become ready, or 0 if it never became ready."""
    status: int
    """The exit status, or the negated number of the signal that killed the process."""


class RestartAt(NamedTuple):
    """The decision to restart the process at the monotonic time `at`."""

    at: int


class GaveUp(NamedTuple):
    """The decision to stop restarting a process that keeps exiting, and to mark it as errored.

    The supervisor starts it again at the time `until`. If `until` is None, only an operator can restart it.
    """

    until: int | None
    reason: str


class Finished(NamedTuple):
    """The decision not to restart the process, because its exit was expected."""


RestartDecision = RestartAt | GaveUp | Finished


class ExitHistory(msgspec.Struct, frozen=True):
    """The recent exits of one supervised process, from which the supervisor decides whether to restart it.

    Exits are counted in a sliding window, as in Erlang's supervisors and systemd. A crash loop is therefore detected
    whenever it begins, even after days of healthy running.
    """

    ends: tuple[int, ...] = ()
    """The times of the recent exits that count towards `max_restarts`.

    An exit counts if the process ran for less than `min_uptime`, or if its exit status was not zero.
    """
    unstable: int = 0
    """The number of consecutive processes that exited before `min_uptime`."""
    restarts: int = 0
    """The total number of automatic restarts."""
    was_ready: bool = False
    """True if this instance of the program has started successfully at least once.

    The supervisor then restarts it even after a configuration error. The configuration has worked before, so the error
    may be temporary, for example during a deploy.
    """

    def after(self, end: ProcessExit, rules: Restarts, rng: Rng) -> tuple[ExitHistory, RestartDecision]:
        """Return the history with this exit added, and the decision whether and when to restart."""
        unstable = end.lasted_us < rules.min_uptime_us
        ends = tuple(at for at in self.ends if end.at - at < rules.window_us)
        if unstable or end.status != 0:
            ends = (*ends, end.at)
        streak = self.unstable + 1 if unstable else 0 if end.lasted_us >= HEALTHY_US else self.unstable
        was_ready = self.was_ready or end.lasted_us > 0
        misconfigured = not was_ready and end.status in rules.config_error_exit_codes
        verdict = _decide_restart(
            end, rules, len(ends), _backoff(rules, streak, rng) if unstable else 0, misconfigured=misconfigured
        )
        return ExitHistory(ends, streak, self.restarts + isinstance(verdict, RestartAt), was_ready), verdict

    def cleared(self) -> ExitHistory:
        """Return a copy that forgets the process's recent exits, so that the delay between restarts starts over."""
        return ExitHistory(restarts=self.restarts, was_ready=self.was_ready)


def _decide_restart(
    end: ProcessExit, rules: Restarts, ends: int, backoff_us: int, *, misconfigured: bool
) -> RestartDecision:
    if not rules.autorestart or end.status in rules.stop_exit_codes:
        return Finished()
    if misconfigured:
        return GaveUp(None, "it reported a configuration error")
    if ends > rules.max_restarts:
        until = end.at + rules.cooldown_us if rules.cooldown_us else None
        how_often = "once" if ends == 1 else f"{ends} times"
        return GaveUp(until, f"it exited {how_often} within {rules.window_us // SECOND} s")
    return RestartAt(end.at + rules.delay_us + backoff_us)


def _backoff(rules: Restarts, unstable: int, rng: Rng) -> int:
    grown = min(rules.backoff_us * BACKOFF_FACTOR ** min(unstable - 1, 64), MAX_BACKOFF_US)
    return round(grown * rng.uniform(1 - BACKOFF_JITTER, 1 + BACKOFF_JITTER) / MS) * MS
