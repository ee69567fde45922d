"""The supervisor's event loop, which handles signals, control requests, process reports and timers.

The loop runs in one thread and never blocks on a process or a client.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from selectors import EVENT_READ, DefaultSelector
from types import FrameType

from relet.errors import Refused, SettingsError
from relet.runtime.clock import MS, SECOND, SystemClock, jitter
from relet.runtime.events import Emitter
from relet.supervise import strays
from relet.supervise.control import ControlSocket, Reload, Reply, Request
from relet.supervise.fleet import Fleet, Printer
from relet.supervise.perform import RequestHandler
from relet.supervise.program import EXIT_UNFINISHED, Program, ProgramKind
from relet.supervise.record import ProcessRecord
from relet.supervise.release_follower import ReleaseFollower
from relet.supervise.slot import Slot
from relet.supervise.state_dir import StateDirectory
from relet.supervise.systemd import SystemdNotifier
from relet.work.system.wakeup import Wake

SIGNAL_DEBOUNCE_US = 200 * MS
"""The time within which two stop signals count as one. A terminal and a wrapper program may both send the signal."""
_SHUTDOWN_MESSAGES = (
    "running jobs may finish; signal again to requeue them now",
    "running jobs are being requeued; signal again to kill all processes",
    "killing all processes",
)
Handler = Callable[[int, FrameType | None], object] | int | None


class Supervisor:
    """Runs the configured programs until it is stopped, or until all have finished or failed for good."""

    def __init__(
        self,
        read: Callable[[], Sequence[Program]],
        state_dir: StateDirectory,
        printer: Printer,
        emit: Emitter,
        *,
        patient: bool = False,
        follower: ReleaseFollower | None = None,
    ) -> None:
        """Set up the supervisor. `read` returns the programs to run, and is called at the start and for each reload.

        The supervisor normally exits once all programs have finished or failed permanently. With `patient=True`, it
        keeps running and waits for a reload. With a `follower`, each reload first follows a link to the new release.
        """
        self.clock = SystemClock()
        self._state_dir = state_dir
        self._printer = printer
        self._emit = emit
        self._patient = patient
        self._selector = DefaultSelector()
        record = ProcessRecord(state_dir.folder)
        self.fleet = Fleet(self._selector, record, printer, emit, self.clock, jitter(), follower)
        self._follower = follower
        self._requests = RequestHandler(self.fleet, read, self._escalate_shutdown, emit, follower)
        self._posted: SimpleQueue[tuple[Request, Reply]] = SimpleQueue()
        self._wake = Wake()
        self._signals: dict[int, None] = {}
        """The signals that have arrived but are not handled yet.

        They are recorded here instead of being read from the wake-up socket, which loses signals when its buffer is
        full.
        """
        self._shutdown_requests = 0
        """The number of shutdown requests so far. Each one makes the shutdown more forceful."""
        self._shutdown_requested_at = -SIGNAL_DEBOUNCE_US
        self._status = 0
        self._notify = SystemdNotifier(os.environ)
        self._terminal = _has_terminal()

    def post(self, request: Request, reply: Reply = lambda _: None) -> None:
        """Submit a control request from any thread. `reply` is called in the supervisor's thread."""
        self._posted.put((request, reply))
        self._wake.set()

    def run(self) -> int:
        """Run the supervisor and return its exit status.

        Raises Refused if another supervisor uses the state directory, and SettingsError for an invalid configuration.
        """
        self._state_dir.acquire()
        previous_handlers = self._install_signal_handlers()
        self._control = ControlSocket(self._state_dir, self._selector, self._requests.perform)
        try:
            strays.become_subreaper()
            self.fleet.record.begin()
            if self._follower is not None:
                self._follower.begin()
            self._requests.begin()
            while not self._should_exit():
                self._run_once()
            self.fleet.record.end()
        finally:
            signal.set_wakeup_fd(-1)
            for number, handler in previous_handlers.items():
                signal.signal(number, handler)
            self._control.close()
            self._state_dir.release()
            self._notify.close()
            self._wake.close()
        return self._status or (EXIT_UNFINISHED if self.fleet.unfinished or self._shutdown_requests > 1 else 0)

    def _should_exit(self) -> bool:
        if self._shutdown_requests:
            return self.fleet.is_idle
        if self._patient or not self.fleet.is_exhausted:
            return False
        self._status = self.fleet.exit_status
        return True

    def _run_once(self) -> None:
        next_at = min(self.fleet.next_at, self._notify.next_at or self.fleet.next_at)
        for key, _ in self._selector.select(max(0, next_at - self.clock.steady()) / SECOND):
            # Skip a descriptor that an earlier callback closed during this iteration of the event loop.
            if self._selector.get_map().get(key.fd) == key:
                key.data()
        self.fleet.tick()
        self._requests.tick(self.clock.now())
        self._notify.update(self.fleet.summary(ending=self._shutdown_requests > 0), self.clock.steady())
        if not self._shutdown_requests and self._state_dir.lost:
            self._restore_state_dir()

    def _restore_state_dir(self) -> None:
        """Recreate the deleted state directory, or shut down if another supervisor has taken it."""
        self._control.close()
        try:
            self._state_dir.acquire()
            self._control = ControlSocket(self._state_dir, self._selector, self._requests.perform)
        except Refused:
            self._escalate_shutdown()
        except (SettingsError, OSError):
            pass  # The state directory cannot be used right now, so the next iteration of the event loop tries again.
        else:
            self._printer.reopen()
            self.fleet.record_processes()

    # ── signals ───────────────────────────────────────────────────────────────────────────────────────────────────────
    def _install_signal_handlers(self) -> dict[int, Handler]:
        """Install the signal handlers and their wake-up socket, and return the previous handlers."""
        self._selector.register(self._wake, EVENT_READ, self._on_wakeup)
        self._wake.set_on_signals()
        return {
            number: signal.signal(number, self._record_signal) for number in (signal.SIGCHLD, *self._signal_actions)
        }

    def _record_signal(self, number: int, _frame: FrameType | None) -> None:
        self._signals[number] = None

    @property
    def _signal_actions(self) -> Mapping[int, Callable[[], None]]:
        return {
            signal.SIGTERM: self._escalate_shutdown,
            signal.SIGINT: self._escalate_shutdown,
            signal.SIGQUIT: self._shut_down_fast,
            signal.SIGHUP: self._on_hangup,
            signal.SIGUSR1: self._printer.reopen,
            signal.SIGUSR2: self._dump_state,
            signal.SIGTSTP: self._pause_workers,
            signal.SIGCONT: lambda: self.fleet.each(Slot.resume),
            signal.SIGTTIN: lambda: self._requests.scale_by(1),
            signal.SIGTTOU: lambda: self._requests.scale_by(-1),
        }

    def _on_wakeup(self) -> None:
        self._wake.clear()
        signals, self._signals = self._signals, {}
        for number in signals:
            self._signal_actions.get(number, _ignore_signal)()
        self.fleet.reap()
        with suppress(Empty):
            while True:
                self._requests.perform(*self._posted.get_nowait())

    def _escalate_shutdown(self) -> None:
        """Shut down, more forcefully with each call.

        The first call stops the programs gracefully. The second makes workers requeue their running jobs. The third
        kills all processes.
        """
        now = self.clock.steady()
        if now - self._shutdown_requested_at < SIGNAL_DEBOUNCE_US:
            return
        self._shutdown_requested_at = now
        if not self._shutdown_requests:
            self.fleet.unfinished = False
        self._shutdown_requests += 1
        self._requests.ending = True
        self._emit("up.ending", how=_SHUTDOWN_MESSAGES[min(self._shutdown_requests, 3) - 1])
        self.fleet.each((Slot.stop, Slot.stop_fast, Slot.kill)[min(self._shutdown_requests, 3) - 1])

    def _shut_down_fast(self) -> None:
        self._shutdown_requests = max(self._shutdown_requests, 1)
        self._requests.ending = True
        self._status = 128 + signal.SIGQUIT
        self.fleet.each(Slot.stop_fast)

    def _on_hangup(self) -> None:
        """Handle SIGHUP: shut down if the controlling terminal has closed, and otherwise reload."""
        if self._terminal and not _has_terminal():
            self._escalate_shutdown()
        else:
            self._requests.perform(Reload(), lambda _: None)

    def _pause_workers(self) -> None:
        """Handle SIGTSTP: drain the workers until SIGCONT. The web server and other programs keep running."""
        self._emit("up.resting", pid=os.getpid())
        self.fleet.each(
            Slot.pause, [slot for slot in self.fleet.slots.values() if slot.program.kind is ProgramKind.WORKER]
        )

    def _dump_state(self) -> None:
        """Handle SIGUSR2: log the state of every program instance, and print the supervisor's stack traces."""
        import faulthandler

        for slot in self.fleet.slots.values():
            self._emit("slot.stands", slot=slot.name, state=str(slot.state), trouble=slot.error)
        with suppress(OSError, ValueError):
            faulthandler.dump_traceback()


def _ignore_signal() -> None:
    """Do nothing for SIGCHLD, because exited children are reaped after every wake-up anyway."""


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
