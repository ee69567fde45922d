"""The state machine that keeps one instance of a program running. Such an instance is called a "slot".

It receives events and returns the actions to take. This module does no I/O and uses monotonic time. The states are:

    launching → online → draining → stopped | waiting → launching | errored → launching

An instance briefly has two processes while a replacement starts and the old process keeps working. The old process then
exits once it has finished its jobs, however long they take.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

import msgspec

from relet.formats.duration import format_us
from relet.runtime.clock import MINUTE, MS, SECOND, Rng
from relet.supervise.program import Program, ProgramKind, Restarts
from relet.work.supervised.protocol import Drain, Order, Phase, Report, StopWorker

REPLACEMENT_RETRY_US = MINUTE
"""The wait before the next automatic replacement after one has failed. Operators can still reload meanwhile."""


class SlotState(StrEnum):
    """The state of one instance of a supervised program, as shown by `relet up status`."""

    LAUNCHING = "launching"
    ONLINE = "online"
    STANDBY = "standby"
    DRAINING = "draining"
    STOPPING = "stopping"
    STOPPED = "stopped"
    WAITING = "waiting"
    """The program instance has exited and is waiting for its restart delay to pass."""
    ERRORED = "errored"


class Slot:
    """One instance of a supervised program, across the restarts and replacements of its process."""

    def __init__(self, program: Program, index: int, numbers: Iterator[int], rng: Rng) -> None:
        """Set up one instance of `program`. `index` says which one, counting from 1.

        `numbers` is a counter that the whole supervisor shares. It gives each new process a unique number.
        """
        self.program = program
        self.index = index
        self.name = program.slot_name(index)
        self.processes: dict[int, ProcessState] = {}
        """The processes by number.

        During a reload there can be several: the current process, its replacement, and old ones that are draining.
        """
        self.current: ProcessState | None = None
        self.replacement: ProcessState | None = None
        self.wanted = False
        self.paused = False
        """True if this program instance was paused by SIGTSTP and will start again on SIGCONT."""
        self.history = ExitHistory()
        self.restart_at: int | None = None
        self.error = ""
        """The reason why the supervisor gave up restarting this program instance, or empty."""
        self.cause = ""
        """The description of how the last process of this program instance exited."""
        self.is_finished = False
        """True if this program instance has completed or failed permanently. A stop by an operator does not count."""
        self.misconfigured = False
        self._numbers = numbers
        self._rng = rng
        self._reloading = False
        self._no_replacement_until = 0
        self._worker_command: tuple[str, ...] = ()
        """The command inside which a worker has last announced itself, or empty if the program is not known to run one."""

    @property
    def state(self) -> SlotState:
        process = self.current
        if process is None and self.processes:
            return (
                SlotState.STOPPING
                if all(process.stop_stage for process in self.processes.values())
                else SlotState.DRAINING
            )
        if process is None and self.error:
            return SlotState.ERRORED
        if process is None:
            return SlotState.STOPPED if self.restart_at is None else SlotState.WAITING
        if process.is_ending:
            return SlotState.STOPPING
        if process.ready_at is None:
            return SlotState.LAUNCHING
        phases = {Phase.DRAINING: SlotState.DRAINING, Phase.STANDBY: SlotState.STANDBY}
        return phases.get(process.report.phase, SlotState.ONLINE)

    @property
    def displayed_process(self) -> ProcessState | None:
        """The process that `relet up status` shows: the current one, or else the newest one that is still draining."""
        return self.current or next(reversed(self.processes.values()), None)

    @property
    def next_at(self) -> int | None:
        """The monotonic time at which `tick` must be called next, or None if no timer is pending."""
        times = [
            at for process in self.processes.values() for at in (process.due_at, process.hangs_at, process.retire_at)
        ]
        return min((at for at in (*times, self.restart_at) if at is not None), default=None)

    # ── commands ──────────────────────────────────────────────────────────────────────────────────────────────────────
    def start(self, now: int) -> list[Action]:
        """Start a process unless one is running, and clear the record of recent exits."""
        self.wanted = True
        self.paused = False
        self.history = self.history.cleared()
        if self.current is None:
            return self._launch(now)
        self.current.restart_on_exit = self.current.restart_on_exit or self.current.is_shutting_down
        return []

    def stop(self, now: int, reason: str = "stop requested") -> list[Action]:
        """Stop all processes of this program instance, giving each its grace period."""
        actions = self._deactivate()
        return actions + [action for process in self.processes.values() for action in process.stop(reason, now)]

    def stop_fast(self, now: int) -> list[Action]:
        """Stop all processes quickly. Workers requeue their running jobs instead of finishing them."""
        actions = self._deactivate()
        for process in self.processes.values():
            actions += process.stop("stop requested", now)
            process.stop_stage, process.due_at = KILL, min(process.due_at or now, now + FAST_STOP_US)
            if process.program.reports:
                actions.append(SendOrder(process.number, StopWorker()))
            elif not process.is_unhealthy:
                actions.append(EndGrace(process.number))
        return actions

    def kill(self, now: int) -> list[Action]:
        """Kill all processes of this program instance at once."""
        actions = self._deactivate()
        return actions + [
            action for process in self.processes.values() for action in process.stop("stop requested", now, KILL)
        ]

    def restart(self, now: int) -> list[Action]:
        """Stop the processes of this program instance, and then start a new one."""
        actions = self.stop(now, "restarted")
        self.wanted = True
        self.history = self.history.cleared()
        if self.current is None:
            return actions + self._launch(now)
        self.current.restart_on_exit = True
        return actions

    def drain(self, now: int) -> list[Action]:
        """Let the processes finish their jobs and exit, and start no new process until `start` is called."""
        actions = self._deactivate()
        self.current = None
        return actions + [action for process in self.processes.values() for action in self._retire(process, now)]

    def pause(self, now: int) -> list[Action]:
        """Let the processes finish their jobs and exit, and start no new one until `resume` or another command."""
        paused = self.paused or self.wanted
        actions = self.drain(now)
        self.paused = paused
        return actions

    def resume(self, now: int) -> list[Action]:
        """Start this program instance again if it is paused."""
        return self.start(now) if self.paused else []

    def replace(self, now: int, reason: str) -> list[Action]:
        """Start a new process. Once it is ready, let the old process finish its jobs and exit.

        Success or failure is reported as a `Replaced` action. The outcome is usually not known yet, so a later call on
        this object returns that action.
        """
        if not self.wanted:
            return [Replaced()]
        self._reloading = True
        actions: list[Action] = [EmitEvent("slot.relieving", {"slot": self.name, "reason": reason})]
        if self.current is None:
            self.history = self.history.cleared()
            return actions + self._launch(now)
        if self.program.kind is ProgramKind.OTHER and self.program.listens is None:
            # Stop the old process first, because a non-Relet program may bind a port that two processes cannot share.
            self.current.restart_on_exit = True
            return actions + self.current.stop(reason, now)
        older, self.replacement = self.replacement, self._new_process(now)
        if older is not None:
            actions += older.stop("superseded by a newer process", now)
        return [*actions, Launch(self.replacement.number)]

    # ── events ────────────────────────────────────────────────────────────────────────────────────────────────────────
    def on_report(self, number: int, report: Report, now: int) -> list[Action]:
        """Handle a status report from a process."""
        process = self.processes[number]
        process.record_report(report, now)
        if report.phase in (Phase.READY, Phase.STANDBY) and process.ready_at is None and not process.is_ending:
            return self._on_ready(process, now)
        if process.is_stalled(now):
            return (
                process.stop_stalled(now)
                if process.is_ending
                else self._replace_automatically(process, process.stall_reason, now)
            )
        bound = process.program.bounds.max_jobs
        runs = report.done + report.failed
        return self._replace_automatically(process, f"it has run {runs} jobs", now) if bound and runs >= bound else []

    def on_announcement(self, number: int, now: int) -> list[Action]:
        """Handle the news that another command contains a worker. Its successors must then start one too."""
        process = self.processes[number]
        self._worker_command = process.program.command
        return self._on_ready(process, now) if process.awaits_announcement else []

    def on_memory_sample(self, number: int, size: int, now: int) -> list[Action]:
        """Handle a memory sample. `size` is the number of bytes that the process and its descendants use."""
        process = self.processes[number]
        verdict = process.check_memory(size)
        reason = f"it uses {size >> 20} MB of memory"
        if verdict == "huge":
            return process.drain_then_kill(reason, now, FAST_STOP_US, KILL)
        return self._replace_automatically(process, reason, now) if verdict else []

    def on_exit(self, number: int, status: int, now: int) -> list[Action]:
        """Handle the exit of a process, and decide whether another one is started."""
        process = self.processes.pop(number)
        if process is self.replacement:
            self.replacement, self._no_replacement_until = None, now + REPLACEMENT_RETRY_US
            return self._finish_replacement(_exit_reason(process, status))
        if process is not self.current:
            return []
        self.current = None
        if process.report.asked and not process.restart_on_exit:
            return self.drain(now)
        if self.replacement is not None:
            self.current, self.replacement = self.replacement, None
            return []
        if process.restart_on_exit and self.wanted:
            return self._launch(now)
        return self._finish_replacement(_exit_reason(process, status)) + self._schedule_restart(process, status, now)

    def tick(self, now: int) -> list[Action]:
        """Handle the due timers: readiness and stop deadlines, hangs, maximum lifetimes and delayed restarts."""
        actions: list[Action] = []
        for process in tuple(self.processes.values()):
            if process.due_at is not None and process.due_at <= now:
                actions += self._on_deadline(process, now)
            if process.hangs_at is not None and process.hangs_at <= now:
                actions += process.stop(f"no report for {(now - process.reported_at) // SECOND} s", now, DUMP)
            if process.retire_at is not None and process.retire_at <= now:
                process.retire_at = now + REPLACEMENT_RETRY_US
                actions += self._replace_automatically(process, "it has reached its max_lifetime", now)
        if self.restart_at is not None and self.restart_at <= now:
            self.history = self.history.cleared() if self.error else self.history
            actions += self._launch(now)
        return actions

    # ── helpers ───────────────────────────────────────────────────────────────────────────────────────────────────────
    def _deactivate(self) -> list[Action]:
        """Mark this instance as not supposed to run, and cancel any pending restart or replacement."""
        self.wanted = False
        self.paused = False
        self.restart_at = None
        self.error = ""
        self.is_finished = False
        self.replacement = None
        return self._finish_replacement()

    def _replace_automatically(self, process: ProcessState, reason: str, now: int) -> list[Action]:
        """Start a new process to take over from `process`.

        Do nothing if `process` is no longer the current one, if its replacement is already starting, or if a
        replacement has failed recently.
        """
        is_exempt = process is not self.current or self.replacement is not None or now < self._no_replacement_until
        return [] if is_exempt else self.replace(now, reason)

    def _new_process(self, now: int) -> ProcessState:
        process = ProcessState.begin(next(self._numbers), self.program, now, self._rng)
        if self._worker_command:
            process.expect_worker(self._worker_command)
        self.processes[process.number] = process
        return process

    def _launch(self, now: int) -> list[Action]:
        self.restart_at = None
        self.error = ""
        self.is_finished = False
        self.misconfigured = False
        self.current = self._new_process(now)
        return [Launch(self.current.number)]

    def _on_ready(self, process: ProcessState, now: int) -> list[Action]:
        process.ready_at = now
        process.due_at = None
        actions: list[Action] = [
            EmitEvent("slot.ready", {"slot": self.name, "took": format_us(now - process.started_at)})
        ]
        if process is self.replacement:
            old, self.current, self.replacement = self.current, process, None
            actions += self._retire(old, now) if old is not None else []
        return actions + (self._finish_replacement() if process is self.current and self.replacement is None else [])

    def _retire(self, process: ProcessState, now: int) -> list[Action]:
        """Ask a process that is no longer needed to exit. A healthy worker first finishes its running jobs."""
        if process.is_ending:  # The process is already being stopped.
            return []
        if process.program.kind is not ProgramKind.WORKER or process.ready_at is None:
            return process.stop("retired", now)
        if process.is_stalled(now):
            return process.stop_stalled(now)
        process.reason = "retired"
        timeout_us = process.program.drain_timeout_us
        process.due_at = now + timeout_us + process.program.kill_timeout_us if timeout_us else None
        return [SendOrder(process.number, Drain(timeout_us or None))]

    def _on_deadline(self, process: ProcessState, now: int) -> list[Action]:
        if process.is_ending:
            return process.escalate(now)
        if not process.program.reports_readiness:
            self._worker_command = ()  # A command that keeps running without announcing a worker is taken to have none.
            return self._on_ready(process, now)
        seconds = process.program.listen_timeout_us // SECOND
        return process.stop(f"not ready within {seconds} s, its listen_timeout", now)

    def _finish_replacement(self, error: str = "") -> list[Action]:
        """End this instance's reload, if one is in progress, and return the action that reports its result."""
        reloading, self._reloading = self._reloading, False
        return [Replaced(error)] if reloading else []

    def _schedule_restart(self, process: ProcessState, status: int, now: int) -> list[Action]:
        if not self.wanted:
            return []
        self.history, verdict = self.history.after(
            ProcessExit(now, process.lasted_us(now), status), process.program.restarts, self._rng
        )
        match verdict:
            case RestartAt(at):
                # Even a restart without delay waits for the next iteration of the supervisor's event loop.
                # Restarting at once would block the event loop forever if the program always fails to start.
                self.restart_at = at
                return []
            case GaveUp(until, reason):
                self.restart_at, self.error, self.is_finished = until, reason, until is None
                self.misconfigured = status in process.program.restarts.config_error_exit_codes
                return [EmitEvent("slot.errored", {"slot": self.name, "reason": reason})]
            case Finished():
                self.wanted = False
                self.is_finished = True
                return []


def _exit_reason(process: ProcessState, status: int) -> str:
    if process.report.is_checking_flows and not process.reason:
        return "the new code has not passed the check of unfinished flows (--skip-flow-check deploys it anyway)"
    return process.reason or f"it exited with status {status}"


# ── One process: its readiness deadline and its shutdown sequence ─────────────────────────────────────────────────────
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
        if report.is_checking_flows and not self.is_ending:  # The check takes as long as there are flows.
            self.due_at = now + self.program.listen_timeout_us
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


# ── The restart policy ────────────────────────────────────────────────────────────────────────────────────────────────
BACKOFF_FACTOR = 1.5
MAX_BACKOFF_US = 15 * SECOND
BACKOFF_JITTER = 0.2
HEALTHY_US = 30 * SECOND
"""The uptime after which the restart backoff is reset."""


class ProcessExit(NamedTuple):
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
    """The times of the recent exits that count towards `Restarts.max_restarts`."""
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
