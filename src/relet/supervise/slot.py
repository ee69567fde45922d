"""The state machine that keeps one instance of a program running. Such an instance is called a "slot".

It receives events and returns the actions to take. This module does no I/O and uses monotonic time. The states are:

    launching → online → draining → stopped | waiting → launching | errored → launching

An instance briefly has two processes while a replacement starts and the old process keeps working. The old process then
exits once it has finished its jobs, however long they take.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum

from relet.formats.duration import format_us
from relet.runtime.clock import MINUTE, SECOND, Rng
from relet.supervise.lifecycle import (
    DUMP,
    FAST_STOP_US,
    KILL,
    Action,
    EmitEvent,
    EndGrace,
    ExitHistory,
    Finished,
    GaveUp,
    Launch,
    ProcessExit,
    ProcessState,
    Replaced,
    RestartAt,
    SendOrder,
)
from relet.supervise.program import Program, ProgramKind
from relet.work.supervised.protocol import Drain, Phase, Report, StopWorker

REPLACEMENT_RETRY_US = MINUTE
"""How long the supervisor waits before it automatically replaces a process again, after a replacement has failed.

Operators can still reload during that time.
"""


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
        """The processes of this program instance, by process number.

        During a reload there can be several: the current process, its replacement, and old processes that are finishing
        their jobs.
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
        """Pause this program instance: let its processes finish their jobs and exit.

        No new process starts until `resume` or another command is called.
        """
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
        """Handle the timers that are due: readiness and stop deadlines, hangs, maximum lifetimes and
        delayed restarts.
        """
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
        """Mark this program instance as not supposed to run, and cancel any pending restart or replacement of its
        process.
        """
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
        """End this instance's reload, and return an action that reports its success or its `error`.

        The list is empty if no reload was in progress.
        """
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
    return process.reason or f"it exited with status {status}"
