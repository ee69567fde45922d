"""Start, signal and monitor the processes of all supervised programs.

A program runs as one or more instances. Each instance has a `Slot`, a state machine that decides when to start and stop
its process. This module carries out those decisions, and tells the `Slot` what happens to the process.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import count
from pathlib import Path
from selectors import EVENT_READ, BaseSelector
from signal import SIGKILL, SIGQUIT
from socket import socket
from typing import NamedTuple, Protocol

from msgspec import DecodeError
from msgspec.structs import replace

from relet.errors import StoreUnavailable
from relet.runtime.clock import SECOND, Clock, Rng
from relet.runtime.events import Emitter
from relet.supervise import strays
from relet.supervise.child import NOT_FOUND, ProcessEnd, SlotProcess
from relet.supervise.memory import ProcessUsage, oom_kills, usage
from relet.supervise.program import EXIT_CONFIG_ERROR, EXIT_UNFINISHED, Program, ProgramKind
from relet.supervise.record import ProcessRecord
from relet.supervise.release_follower import ReleaseFollower
from relet.supervise.slot import (
    Action,
    EmitEvent,
    EndGrace,
    Launch,
    ProcessState,
    Replaced,
    SendOrder,
    Signal,
    Slot,
    SlotState,
    StopCommand,
)
from relet.supervise.systemd import SupervisorState
from relet.work.supervised.protocol import FLOW_CHECK_VARIABLE, Died, FlowCheckMode, Phase, Weigh, reports
from relet.work.system.host import host_name
from relet.work.system.server_socket import listen

SAMPLE_US = 5 * SECOND
POLL_US = SECOND // 4

OUT_OF_MEMORY = "out of memory, according to the kernel's OOM kill counter"


class Printer(Protocol):
    """A destination for the output lines of supervised processes. Its methods must not block."""

    def line(self, slot: str, line: bytes) -> None: ...
    def reopen(self) -> None: ...


class UsageSample(NamedTuple):
    """The latest measurement of a process's memory and CPU usage."""

    at: int
    usage: ProcessUsage
    cpu_percent: float


class Fleet:
    """All program instances (`Slot` objects) of one supervisor, with their processes and listening sockets.

    Only one thread may use this object.
    """

    def __init__(
        self,
        selector: BaseSelector,
        record: ProcessRecord,
        printer: Printer,
        emit: Emitter,
        clock: Clock,
        rng: Rng,
        follower: ReleaseFollower | None = None,
    ) -> None:
        self.slots: dict[str, Slot] = {}
        self.children: dict[int, SlotProcess] = {}
        self.sizes: dict[int, UsageSample] = {}
        self.rolling: RollingReload | None = None
        self.flow_checks: dict[str, FlowCheckMode] = {}
        """The programs whose next process checks the unfinished flows."""
        self._leaving: list[Slot] = []
        """The program instances that were removed but still have running processes."""
        self.unfinished = False
        """True if a process did not shut down cleanly: it had to be killed, or it had to requeue unfinished jobs."""
        self._selector = selector
        self.record = record
        self._printer = printer
        self._emit = emit
        self.clock = clock
        self._rng = rng
        self._follower = follower
        self._numbers: Iterator[int] = count(1)
        self._sockets: dict[tuple[str, int], socket] = {}
        self._deaths: list[Died] = []
        """The worker deaths that must still be reported to a live worker, which then requeues the lost jobs."""
        self._sampled_at = clock.steady()
        self._oom_kills = oom_kills()

    # ── slots ─────────────────────────────────────────────────────────────────────────────────────────────────────────
    def add(self, program: Program) -> None:
        """Create and start all instances of the program."""
        for index in range(1, program.instances + 1):
            self._start_slot(program, index)

    def _start_slot(self, program: Program, index: int) -> None:
        slot = Slot(program, index, self._numbers, self._rng)
        self.slots[slot.name] = slot
        self.do(slot, slot.start(self.clock.steady()))

    def scale(self, program: Program, instances: int, going: Sequence[int] = ()) -> None:
        """Start or remove instances of a program, so that it has `instances` of them.

        When scaling down, the instances whose indexes are listed in `going` are removed first. After those, the
        instances with the highest indexes are removed. A removed worker still finishes its running jobs.
        """
        own = [slot for slot in self.slots.values() if slot.program.name == program.name]
        leaving = sorted(own, key=lambda slot: (slot.index in going, slot.index))[instances:]
        self.each(Slot.drain, leaving)
        self._forget_slots(leaving)
        taken = {slot.index for slot in own}
        missing = max(0, instances - len(own))
        for index in [index for index in range(1, 2 * instances + 1) if index not in taken][:missing]:
            self._start_slot(program, index)

    def delete(self, slots: Sequence[Slot]) -> None:
        """Stop the given program instances and remove them from the supervisor."""
        self.each(lambda slot, now: slot.stop(now, "its slot was removed"), slots)
        self._forget_slots(slots)

    def _forget_slots(self, slots: Sequence[Slot]) -> None:
        forgotten = [self.slots.pop(slot.name) for slot in slots]
        self._leaving += [slot for slot in forgotten if slot.processes]

    def each(self, method: Callable[[Slot, int], list[Action]], slots: Sequence[Slot] | None = None) -> None:
        """Call `method`, such as `Slot.stop`, on the program instances in `slots`, or on all of them by default.

        Each call returns actions, such as "signal this process". These run only after all the calls are done. If an
        action ran earlier, it could start an instance that is about to be stopped.
        """
        now = self.clock.steady()
        for slot, actions in [(slot, method(slot, now)) for slot in (self._all if slots is None else slots)]:
            self.do(slot, actions)

    def request_estimate(self, slot: Slot, request: Weigh) -> None:
        """Ask this instance's worker how many workers are needed. It answers in its next status reports."""
        if slot.current is not None:
            self.do(slot, [SendOrder(slot.current.number, request)])

    def named(self, names: Sequence[str] = (), *, leaving: bool = False) -> list[Slot]:
        """Return the program instances that match `names`, or all instances if `names` is empty.

        A name may refer to one instance or to a whole program. With `leaving`, instances that were removed but still
        have running processes are included.
        """
        slots = self._all if leaving else self.slots.values()
        return [slot for slot in slots if not names or slot.name in names or slot.program.name in names]

    @property
    def _all(self) -> tuple[Slot, ...]:
        return (*self.slots.values(), *self._leaving)

    @property
    def is_idle(self) -> bool:
        """Whether no child process is running."""
        return not self.children

    @property
    def is_exhausted(self) -> bool:
        """Whether nothing is left to run, because every program instance has finished or failed permanently.

        An instance that an operator has stopped does not count as finished.
        """
        return bool(self.slots) and self.is_idle and all(slot.is_finished for slot in self.slots.values())

    @property
    def exit_status(self) -> int:
        """The exit status for a supervisor that has nothing left to run."""
        errored = [slot for slot in self.slots.values() if slot.error]
        return 0 if not errored else EXIT_CONFIG_ERROR if all(slot.misconfigured for slot in errored) else 1

    def summary(self, *, ending: bool) -> SupervisorState:
        """Return the summary of all program instances that is reported to systemd."""
        online = sum(slot.state in (SlotState.ONLINE, SlotState.STANDBY) for slot in self.slots.values())
        idle = not any(slot.wanted for slot in self.slots.values())
        # A process that is draining or stopping may still run jobs, which systemd's watchdog would kill.
        working = any(process.ready_at is not None for slot in self._all for process in slot.processes.values())
        reloading = self.rolling is not None
        return SupervisorState(online, len(self.slots), reloading, ending, working or reloading or idle or ending)

    @property
    def next_at(self) -> int:
        """The monotonic time at which `tick` must be called next."""
        times = [at for slot in self._all if (at := slot.next_at) is not None]
        if self._must_poll_exits or self._awaiting_announcements:
            times.append(self.clock.steady() + POLL_US)
        return min([self._sampled_at + SAMPLE_US, *times])

    @property
    def _must_poll_exits(self) -> bool:
        return any(child.has_lost_launcher for child in self.children.values())

    @property
    def _awaiting_announcements(self) -> list[Slot]:
        return [slot for slot in self._all if any(process.awaits_announcement for process in slot.processes.values())]

    def _read_announcements(self, slots: Sequence[Slot]) -> None:
        for slot in slots:
            for number in tuple(slot.processes):
                if number in self.children and self.children[number].has_announced_worker:
                    self.do(slot, slot.on_announcement(number, self.clock.steady()))

    def tick(self) -> None:
        """Handle due timers, continue a reload, close unused ports and sample the processes' resource usage."""
        if self._must_poll_exits:
            self.reap()
        self._read_announcements(self._awaiting_announcements)
        now = self.clock.steady()
        for slot in self._all:
            if slot.next_at is not None and slot.next_at <= now:
                self.do(slot, slot.tick(now))
        self._continue_reload()
        self._close_unused_ports()
        if now - self._sampled_at >= SAMPLE_US:
            self._sampled_at = now
            self._sample_usage(now)

    def reload(self, slots: Sequence[Slot], reason: str, on_done: Callable[[str], None]) -> None:
        """Replace the processes of the given program instances, one or a few at a time.

        `on_done` is called at the end with an empty string, or with the reason why the reload was aborted.
        """
        self._read_announcements(slots)
        self.rolling = RollingReload(
            {slot.name: slot.program.reload_parallel for slot in slots if slot.wanted}, reason, on_done
        )
        self._continue_reload()

    def _continue_reload(self) -> None:
        rolling = self.rolling
        if rolling is None:
            return
        while (name := rolling.next()) is not None:
            if name in self.slots:
                self.do(self.slots[name], self.slots[name].replace(self.clock.steady(), rolling.reason))
            else:  # This program instance was deleted during the reload, so count it as done.
                rolling.finish_slot(name, "")
        if rolling.is_over:
            self.rolling = None
            # Log the reload's result, unless it ended only because all programs were stopped.
            if rolling.error or any(slot.wanted for slot in self.slots.values()):
                self._emit("up.not_reloaded" if rolling.error else "up.reloaded", reason=rolling.error)
            rolling.on_done(rolling.error)

    # ── carrying out the slots' actions ───────────────────────────────────────────────────────────────────────────────
    def do(self, slot: Slot, actions: Sequence[Action]) -> None:
        """Carry out the actions that a program instance's state machine has returned, such as starting a process."""
        for action in actions:
            match action:
                case Launch(number):
                    self._launch(slot, number)
                case SendOrder(number, order) if number in self.children:
                    self.children[number].send_order(order)
                case Signal(number, signal, to_all) if number in self.children:
                    self.unfinished = self.unfinished or signal in (SIGQUIT, SIGKILL)
                    self.children[number].signal(signal, to_all=to_all)
                case StopCommand(number, signal) if number in self.children:
                    slot.processes[number].add_grace(self.children[number].stop(signal))
                case EndGrace(number) if number in self.children:
                    self.children[number].end_grace()
                case EmitEvent(event, fields):
                    self._emit(event, **fields)
                case Replaced(error) if self.rolling is not None:
                    self.rolling.finish_slot(slot.name, error)
                case _:
                    pass

    def _launch(self, slot: Slot, number: int) -> None:
        program = slot.processes[number].program
        python = self._follower.python_for(program) if self._follower else sys.executable
        if program.command[0] == sys.executable:
            program = replace(program, command=(python, *program.command[1:]))
        variables = _environment(slot, number, python)
        if mode := self.flow_checks.pop(program.name, None):
            variables[FLOW_CHECK_VARIABLE] = (
                mode if slot.current and slot.current.number != number else FlowCheckMode.REPORT
            )
        try:
            child = SlotProcess(program, variables, self.record.workers_file(number), self._listening_socket(program))
        except (OSError, ValueError, StoreUnavailable) as error:
            self._on_exit(slot, number, ProcessEnd(NOT_FOUND, _describe_start_failure(program, error)))
            return
        self.children[number] = child
        self._selector.register(child.channel, EVENT_READ, lambda: self._read_reports(slot, number, child))
        self._selector.register(child.output.fd, EVENT_READ, lambda: self._forward_output(slot, child))
        self.record_processes()
        self._emit("slot.started", slot=slot.name, pid=child.pid)

    def _listening_socket(self, program: Program) -> socket | None:
        """Return the program's listening socket, which is opened at its first start and then kept open.

        Raises StoreUnavailable if another process uses the port.
        """
        if program.listens is not None and program.listens not in self._sockets:
            self._sockets[program.listens] = listen(*program.listens)
        return self._sockets[program.listens] if program.listens is not None else None

    def _close_unused_ports(self) -> None:
        """Close the ports of programs that are not running, so that clients are refused instead of left waiting."""
        used = {slot.program.listens for slot in self._all if slot.processes or (slot.wanted and not slot.error)}
        for address in self._sockets.keys() - used:
            self._sockets.pop(address).close()

    def record_processes(self) -> None:
        """Record the running processes in a file, so that they can be stopped if the supervisor is killed."""
        processes = [process for slot in self._all for process in slot.processes.values()]
        previous_error = self.record.error
        self.record.write(
            (self.children[process.number].pid, process.number, process.program)
            for process in processes
            if process.number in self.children
        )
        if self.record.error and not previous_error:
            self._emit("up.unrecorded", reason=self.record.error)

    # ── reports and output of the processes ───────────────────────────────────────────────────────────────────────────
    def _read_reports(self, slot: Slot, number: int, child: SlotProcess) -> None:
        try:
            data = child.channel.recv(65536)
            received = [reports.decode(body) for body in child.frames.feed(data)]
        except BlockingIOError:
            return
        # If a status report cannot be decoded, as from another Relet version, stop reading the process's reports.
        except (OSError, ValueError, DecodeError):
            data = b""
            received = []
        if not data:
            self._selector.unregister(child.channel)
        for report in received:
            self.do(slot, slot.on_report(number, report, self.clock.steady()))
            if self._deaths and slot.processes[number].ready_at is not None:
                self._notify_workers_of_deaths()

    def _forward_output(self, slot: Slot, child: SlotProcess) -> bool:
        """Forward the process's available output to the printer. Returns False if there was no complete line."""
        lines = child.output.read()
        if lines is None:
            self._selector.unregister(child.output.fd)
            lines = child.output.close()
        for line in lines:
            self._printer.line(slot.name, line)
        return bool(lines)

    # ── process exits ─────────────────────────────────────────────────────────────────────────────────────────────────
    def reap(self) -> None:
        """Reap the child processes that have exited, handle each exit, and kill any daemons that they left behind."""
        for slot in self._all:
            for number in tuple(slot.processes):
                child = self.children.get(number)
                ended = child.reap() if child is not None else None
                if child is not None and ended is not None:
                    self._close_child(slot, number, child)
                    self._on_exit(slot, number, ended)
        self._leaving = [slot for slot in self._leaving if slot.processes]
        known = [child.pid for child in self.children.values()]
        strays.reap_adopted(known)
        strays.kill_abandoned(known, self.children)

    def _close_child(self, slot: Slot, number: int, child: SlotProcess) -> None:
        """Read an exited process's last reports and output, which may explain its exit, and close its descriptors."""
        registered = self._selector.get_map()
        if child.channel in registered:
            self._read_reports(slot, number, child)
        if child.channel in registered:
            self._selector.unregister(child.channel)
        child.channel.close()
        while not child.output.closed and self._forward_output(slot, child):
            pass
        # The output has not ended, because another process still holds the write end of the pipe. Stop reading anyway.
        if not child.output.closed:
            self._selector.unregister(child.output.fd)
            child.output.close()
        del self.children[number]
        self.sizes.pop(number, None)
        self.record_processes()

    def _on_exit(self, slot: Slot, number: int, ended: ProcessEnd) -> None:
        process = slot.processes[number]
        cause = self._describe_exit(process, ended)
        self._emit("slot.ended" if process.reason else "slot.died", slot=slot.name, cause=cause)
        self.unfinished = self.unfinished or ended.status == EXIT_UNFINISHED
        if process.report.session and (
            ended.status not in (0, EXIT_UNFINISHED) or process.report.phase is not Phase.DRAINING
        ):
            self._deaths.append(Died(process.report.session, cause))
            self._notify_workers_of_deaths()
        slot.cause = cause
        self.do(slot, slot.on_exit(number, ended.status, self.clock.steady()))

    def _describe_exit(self, process: ProcessState, ended: ProcessEnd) -> str:
        before, self._oom_kills = self._oom_kills, oom_kills()
        if ended.status == -9 and process.stop_stage < 3 and self._oom_kills > before:
            return f"{ended.description}: {OUT_OF_MEMORY}"
        return f"{ended.description} ({process.reason})" if process.reason else ended.description

    def _notify_workers_of_deaths(self) -> None:
        """Tell all live workers which workers have died.

        The first live worker to react requeues the dead workers' jobs. If a dead worker was the active member of an
        active/standby group, a standby worker also takes over.
        """
        living = [slot for slot in self.slots.values() if slot.state in (SlotState.ONLINE, SlotState.STANDBY)]
        processes = [
            slot.current for slot in living if slot.current is not None and slot.program.kind is ProgramKind.WORKER
        ]
        children = [self.children[process.number] for process in processes if process.number in self.children]
        for child in children:
            for death in self._deaths:
                child.send_order(death)
        if children:
            self._deaths.clear()

    def _sample_usage(self, now: int) -> None:
        if self.record.error:
            self.record_processes()
        self._oom_kills = oom_kills()
        self.record.ensure_watcher()
        for slot in self._all:
            for number in tuple(slot.processes):
                child = self.children.get(number)
                current_usage = usage(child.pid) if child is not None else None
                if current_usage is not None:
                    self.sizes[number] = _usage_sample(self.sizes.get(number), current_usage, now)
                    self.do(slot, slot.on_memory_sample(number, current_usage.rss_bytes, now))


def _describe_start_failure(program: Program, error: Exception) -> str:
    """Describe why a process could not be started, such as a missing executable or directory, or a port in use."""
    if isinstance(error, StoreUnavailable):
        summary = str(error).partition(". ")[0]
        return (
            f'{summary}; for another port, set args = "--port 8701" in [up.{program.name}]'
            if program.kind is ProgramKind.WEB
            else summary
        )
    command = program.command[0]
    if not isinstance(error, OSError):
        return f"{command} cannot be started: {error}"
    filename = f": {error.filename}" if error.filename not in (None, command) else ""
    return f"{command} cannot be started: {error.strerror}{filename}"


def _environment(slot: Slot, number: int, python: str) -> dict[str, str]:
    """Return the environment variables for the process of one program instance.

    They tell the process which instance it is. They also give a worker a name that is stable across restarts, unless
    the user has set one. The directory of the supervisor's interpreter comes first on PATH, so `python` runs that
    interpreter even if no virtual environment is active.
    """
    slot_variables = {"SLOT": str(slot.index), "WORKER_INSTANCE": slot.name}
    slot_variables["PATH"] = os.pathsep.join([str(Path(python).parent), os.environ.get("PATH", os.defpath)])
    if slot.program.treekill:
        slot_variables[strays.MARK] = strays.mark_of(number)
    # Without PYTHONUNBUFFERED, Python would buffer its output to a pipe until it exits.
    defaults = {"WORKER_ID": f"{host_name()}-{slot.name}", "PYTHONUNBUFFERED": "1"}
    return {**defaults, **os.environ, **slot_variables, **slot.program.env}


def _usage_sample(before: UsageSample | None, current_usage: ProcessUsage, now: int) -> UsageSample:
    spent_us = current_usage.cpu_us - before.usage.cpu_us if before else 0
    return UsageSample(
        now, current_usage, max(0.0, 100 * spent_us / (now - before.at)) if before and now > before.at else 0.0
    )


# ── Rolling reloads ───────────────────────────────────────────────────────────────────────────────────────────────────
class RollingReload:
    """The progress of a rolling reload. It chooses the next process to replace, and records each result.

    It replaces the supervised processes one or a few at a time, and is aborted as soon as a new process fails to become
    ready. This class does no I/O.
    """

    def __init__(self, slots: Mapping[str, int], reason: str, on_done: Callable[[str], None]) -> None:
        """Prepare a rolling reload of supervised processes.

        `slots` maps the name of each process to a concurrency limit. For example, {"worker-1": 2} reloads worker-1 only
        when fewer than two processes are reloading. When the reload is over, the caller must call
        `on_done(self.error)`.
        """
        self._remaining = dict(slots)
        self._in_progress: set[str] = set()
        self._first_finished = False
        """True once the reload has replaced its first process. Only then may it replace several at a time."""
        self.reason = reason
        self.on_done = on_done
        self.error = ""
        """The reason why the reload was aborted, or empty."""

    @property
    def is_over(self) -> bool:
        return not self._in_progress and (not self._remaining or bool(self.error))

    def next(self) -> str | None:
        """Return the name of the next supervised process to replace, or None if none may be replaced now."""
        name, max_parallel = next(iter(self._remaining.items()), ("", 0))
        if not name or self.error or len(self._in_progress) >= (max_parallel if self._first_finished else 1):
            return None
        del self._remaining[name]
        self._in_progress.add(name)
        return name

    def finish_slot(self, name: str, error: str) -> None:
        """Record the result of replacing one process. `error` is empty on success."""
        if name not in self._in_progress:
            return
        self._in_progress.remove(name)
        self._first_finished = True
        if error and not self.error:
            skipped = f"; {', '.join(self._remaining)} not reloaded" if self._remaining else ""
            self.error = f"{name}: {error}{skipped}"
