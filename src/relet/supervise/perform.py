"""Handle the supervisor's control requests, and run scheduled reloads and autoscaling."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from relet.errors import ReletError
from relet.formats.redact import redact, redact_command
from relet.formats.suggest import nearest
from relet.records.slots import SlotInfo
from relet.runtime.clock import FAR_FUTURE, SECOND
from relet.runtime.events import Emitter
from relet.supervise.autoscale import RequestEstimate, Scaler, ScaleTo
from relet.supervise.control import Answer, AskStatus, Delete, End, Reload, Reply, Request, Restart, Scale, Start, Stop
from relet.supervise.fleet import Fleet
from relet.supervise.program import Program, ProgramKind
from relet.supervise.release_follower import ReleaseFollower
from relet.supervise.slot import INITIAL_REPORT, ProcessState, Slot, SlotState
from relet.work.supervised.protocol import FlowCheckMode

NEVER = FAR_FUTURE


class RequestHandler:
    """Applies control requests, such as stop or reload. Each is answered at once, or when its effect is complete."""

    def __init__(
        self,
        fleet: Fleet,
        read: Callable[[], Sequence[Program]],
        end: Callable[[], None],
        emit: Emitter,
        follower: ReleaseFollower | None = None,
    ) -> None:
        """Set up the handler. `read` returns the configured programs, and `end` shuts the supervisor down."""
        self._fleet = fleet
        self._read_programs = read
        self._follower = follower
        self._shut_down = end
        self._emit = emit
        self._programs: dict[str, Program] = {}
        """The programs from the latest reading of the configuration, by name."""
        self._cron_due_at: dict[str, int] = {}
        """The wall-clock time of the next reload for each program that has a `cron_restart`."""
        self._waiting: list[tuple[Callable[[], bool], Callable[[], Answer], Reply]] = []
        self._shutdown_replies: list[Reply] = []
        self._queued_reloads: dict[Reload, list[Reply]] = {}
        """Reload requests that arrived during another reload.

        They run afterwards, because the reload in progress may have read the configuration before the latest changes.
        """
        self._folders: list[Path] = []
        """The working directories in which programs have run, the present one last. Each release has its own."""
        self._scalers: dict[str, Scaler] = {}
        self.ending = False
        """True once the supervisor is shutting down, after which nothing may be started."""

    def begin(self) -> None:
        """Read the configuration and start all programs. Raises SettingsError."""
        self._programs = {program.name: program for program in self._read_programs()}
        self._folders = _working_directory()
        self._check_flows(self._programs.values(), FlowCheckMode.REPORT)
        for program in self._programs.values():
            self._fleet.add(program)

    def _check_flows(self, programs: Iterable[Program], mode: FlowCheckMode) -> None:
        """Let the next process of each worker program check the unfinished flows. One report is enough."""
        workers = [program.name for program in programs if program.kind is ProgramKind.WORKER]
        self._fleet.flow_checks |= dict.fromkeys(workers if mode is FlowCheckMode.STOP else workers[:1], mode)

    def perform(self, request: Request, reply: Reply) -> None:
        """Carry out a control request, and call `reply` with the answer, either now or from a later `tick`."""
        names = (request.name,) if isinstance(request, Scale) else getattr(request, "names", ())
        leaving = isinstance(request, AskStatus | Stop)
        if self.ending and not isinstance(request, AskStatus | End):
            reply(Answer(False, "This supervisor is shutting down. Nothing was changed."))
        elif isinstance(request, Reload):
            self._reload(request, reply)
        elif unknown := _unknown_name_error(names, self._fleet.named(leaving=leaving)):
            reply(Answer(False, unknown))
        elif isinstance(request, End):
            self._shut_down()  # No answer is sent. The client sees its connection close when the supervisor exits.
            self._shutdown_replies.append(reply)
        else:
            slots = self._fleet.named(names, leaving=leaving)
            self._apply(request, slots)
            touched = {*slots, *self._fleet.named(names)}
            at_once = isinstance(request, AskStatus)
            self._reply_when(lambda: at_once or all(map(_is_steady, touched)), lambda: self._answer(names), reply)

    def _apply(self, request: Request, slots: Sequence[Slot]) -> None:
        match request:
            case Scale(_, instances, going):
                self._fleet.scale(slots[0].program, instances, going)
            case Delete():
                self._fleet.delete(slots)
            case Restart():
                self._check_flows((slot.program for slot in slots), FlowCheckMode.REPORT)
                self._fleet.each(Slot.restart, slots)
            case Start() | Stop():
                self._fleet.each(_SLOT_METHODS[type(request)], slots)
            case _:
                pass

    def _answer(self, names: Sequence[str]) -> Answer:
        slots = self._fleet.named(names, leaving=True)
        answer = Answer(slots=tuple(slot_info(self._fleet, slot) for slot in slots), pid=os.getpid())
        with suppress(OSError):  # The working directory may have been deleted.
            is_used = any(Path(slot.program.cwd).resolve().is_relative_to(Path.cwd()) for slot in slots)
            paths = (Path(path).absolute() for path in os.environ.get("PYTHONPATH", "").split(os.pathsep))
            is_linked = any(path != path.resolve() for path in paths)
            return replace(
                answer, folder=os.fsencode(Path.cwd()), is_folder_used=is_used, has_linked_python_path=is_linked
            )
        return answer

    def _reply_when(self, done: Callable[[], bool], answer: Callable[[], Answer], reply: Reply) -> None:
        if done():
            reply(answer())
        else:
            self._waiting.append((done, answer, reply))

    def tick(self, wall: int) -> None:
        """Run queued and scheduled reloads, answer completed requests, and autoscale.

        This is called in each iteration of the supervisor's loop, at least every few seconds.
        """
        if self._queued_reloads and self._fleet.rolling is None:
            request, replies = self._queued_reloads.popitem()
            self.perform(request, _reply_to_all(replies))
        waiting, self._waiting = self._waiting, []
        for pending in waiting:
            self._reply_when(*pending)
        for program in self._programs.values():
            if program.scaling.max_instances and not self.ending:
                self._autoscale(program)
            if not program.cron_restart:
                continue
            due = self._cron_due_at.get(program.name)
            if due is None or (due <= wall and self._fleet.rolling is None):
                self._cron_due_at[program.name] = _next_due(program, wall)
                if due is not None:
                    self._run_cron_restart(program)

    def _run_cron_restart(self, program: Program) -> None:
        """Restart a program because its `cron_restart` time has come.

        Instances that have finished normally are started again, and the others get a rolling reload.
        """
        slots = self._fleet.named((program.name,))
        done = [slot for slot in slots if slot.is_finished and not slot.error]
        for slot in done:
            self._fleet.do(slot, slot.start(self._fleet.clock.steady()))
        self._fleet.reload([slot for slot in slots if slot not in done], "cron_restart is due", lambda _: None)

    def _autoscale(self, program: Program) -> None:
        slots = self._fleet.named((program.name,))
        online = {slot.index: slot for slot in slots if slot.state is SlotState.ONLINE and slot.current is not None}
        reports = {index: slot.current.report for index, slot in online.items() if slot.current is not None}
        scaler = self._scalers.setdefault(program.name, Scaler())
        match scaler.next(program, reports, len(slots), self._fleet.clock.steady()):
            case RequestEstimate(index, request):
                self._fleet.request_estimate(online[index], request)
            case ScaleTo(number, going):
                self._emit("up.scaled", program=program.name, count=number, before=len(slots))
                self._fleet.scale(program, number, going)
            case None:
                pass

    def scale_by(self, change: int) -> None:
        """Change the number of instances of the first worker program by `change`, keeping at least one."""
        workers = [slot.program for slot in self._fleet.slots.values() if slot.program.kind is ProgramKind.WORKER]
        if workers and not self.ending:
            own = self._fleet.named((workers[0].name,))
            self._fleet.scale(workers[0], max(1, len(own) + change))

    # ── reload ────────────────────────────────────────────────────────────────────────────────────────────────────────
    def _reload(self, request: Reload, reply: Reply) -> None:
        """Read the configuration again and start a rolling reload. If the configuration is invalid, nothing changes."""
        if self._fleet.rolling is not None:
            self._queued_reloads.setdefault(request, []).append(reply)
            return
        names = request.names
        try:
            found, warning = self._read_for_reload()
        except ReletError as error:
            self._emit("up.not_reloaded", reason=str(error).replace("\n", " "))
            reply(Answer(False, str(error)))
            return
        if warning:
            self._emit("up.release_kept", reason=warning)
        programs = {program.name: program for program in found}
        staying = [slot for slot in self._fleet.slots.values() if slot.program.name in programs]
        if unknown := _unknown_name_error(names, staying, programs):
            self._return_to_old_release()
            reply(Answer(False, unknown))
            return
        old, self._programs = self._programs, programs
        self._cron_due_at.clear()
        running = self._update_programs(old, programs)
        slots = [slot for slot in self._fleet.named(names) if slot.name in running]
        folder = _working_directory()
        is_rollback = folder != self._folders[-1:] and any(each in self._folders for each in folder)
        mode = FlowCheckMode.REPORT if request.skips_flow_check or is_rollback else FlowCheckMode.STOP
        self._check_flows((slot.program for slot in slots), mode)
        slots.sort(
            key=lambda slot: slot.program.kind is not ProgramKind.WORKER
        )  # A failed check must find nothing replaced.

        def finish(error: str) -> None:
            self._fleet.flow_checks.clear()
            if not error:
                self._folders += folder
            is_stopping = not any(slot.wanted for slot in self._fleet.slots.values())
            if error and not is_stopping and self._return_to_old_release():
                self._programs = old  # A process that crashes must not restart in the release that has failed.
                self._update_programs(programs, old)
            reply(_aborted_reload_answer(error) if error else replace(self._answer(names), warning=warning))

        self._fleet.reload(slots, "reload requested", finish)

    def _return_to_old_release(self) -> bool:
        return self._follower is not None and self._follower.go_back()

    def _read_for_reload(self) -> tuple[Sequence[Program], str]:
        """Return the programs to run, and a warning if they belong to an old release. Raises ReletError."""
        return self._follower.follow(self._read_programs) if self._follower else (self._read_programs(), "")

    def _update_programs(self, old: dict[str, Program], new: dict[str, Program]) -> set[str]:
        """Add, remove and update programs to match the new configuration. Return the names of the kept instances."""
        running = set(self._fleet.slots)
        self._fleet.delete(
            [slot for slot in self._fleet.slots.values() if slot.program.name in old.keys() - new.keys()]
        )
        for program in new.values():
            slots = self._fleet.named((program.name,))
            for slot in slots:
                slot.program = program
            if not slots:
                self._fleet.add(program)
            elif not program.scaling.max_instances and _configured_count(program) != _configured_count(
                old[program.name]
            ):
                self._fleet.scale(program, program.instances)
        return running & set(self._fleet.slots)


def _working_directory() -> list[Path]:
    """Return the working directory in a list, which is empty if it has been deleted."""
    with suppress(OSError):
        return [Path.cwd()]
    return []


def _configured_count(program: Program) -> tuple[int, int]:
    """Return the program's configured (minimum, maximum) number of instances.

    An operator can override the number of instances with `scale`. A reload keeps that override unless this pair has
    changed in the configuration.
    """
    return program.instances, program.scaling.max_instances


def _reply_to_all(replies: Sequence[Reply]) -> Reply:
    """Return a callback that passes one answer to all of `replies`."""

    def reply(answer: Answer) -> None:
        for callback in replies:
            callback(answer)

    return reply


def _unknown_name_error(names: Iterable[str], slots: Iterable[Slot], programs: Iterable[str] = ()) -> str:
    """Return an error message if a name matches no program or program instance, and otherwise an empty string."""
    known = {*programs, *(name for slot in slots for name in (slot.name, slot.program.name))}
    name = next((name for name in names if name not in known), None)
    if name is None:
        return ""
    suggestion = nearest(name, known)
    advice = f"Did you mean {suggestion}?" if suggestion else f"The known names are: {', '.join(sorted(known))}."
    return f"There is no program or slot {name!r}.\nNothing was changed.\n{advice}"


_SLOT_METHODS = {Start: Slot.start, Stop: Slot.stop}


def _aborted_reload_answer(error: str) -> Answer:
    slot = error.partition(":")[0]
    return Answer(
        False, f"The reload was aborted: {error}.\nThe old processes keep running.\nSee: relet up logs {slot}"
    )


def _next_due(program: Program, wall: int) -> int:
    """Return the next time after `wall` that matches the program's `cron_restart`."""
    from relet.rules.schedules.recurrence import Recurrence

    due = Recurrence.of(cron=program.cron_restart, tz=program.cron_tz).next_after(wall)
    return NEVER if due is None else due


def _describe_problem(slot: Slot) -> str:
    if slot.current is not None and slot.current.ready_at is not None:
        return ""
    paused = "paused until SIGCONT" if slot.paused else ""
    return "; ".join(part for part in (paused, slot.error, slot.cause) if part)


def _is_steady(slot: Slot) -> bool:
    """Return whether the program instance is neither starting nor stopping."""
    return slot.state not in (SlotState.LAUNCHING, SlotState.STOPPING)


def _lease_age(process: ProcessState, now: int) -> float | None:
    """Return the seconds since a worker last renewed its lease, or None if it reported no lease.

    The time since the worker's last status report is added, so the result keeps growing if reports stop.
    """
    reported_age = process.report.lease_age_seconds
    return None if reported_age is None else reported_age + (now - process.reported_at) / SECOND


def slot_info(fleet: Fleet, slot: Slot) -> SlotInfo:
    now = fleet.clock.steady()
    process = slot.displayed_process
    child = fleet.children.get(process.number) if process else None
    size = fleet.sizes.get(process.number) if process else None
    report = process.report if process else INITIAL_REPORT
    return SlotInfo(
        name=slot.name,
        program=slot.program.name,
        kind=slot.program.kind.value,
        state=slot.state.value,
        pid=child.pid if child else None,
        up_seconds=(now - process.ready_at) / SECOND if process and process.ready_at is not None else None,
        restarts=slot.history.restarts,
        recent_ends=len(slot.history.ends),
        running=report.busy,
        done=report.done,
        failed=report.failed,
        lag_seconds=report.lag_seconds if report.session else None,
        lease_age_seconds=_lease_age(process, now) if process else None,
        draining=len(slot.processes) - (process is not None) - (slot.replacement is not None),
        cpu_percent=size.cpu_percent if size else None,
        rss_bytes=size.usage.rss_bytes if size else None,
        ailments=list(report.ailments),
        trouble=redact(_describe_problem(slot)),
        session=report.session.hex(),
        queues=list(report.queues),
        version=report.version,
        command=redact_command(slot.program.command),
    )
