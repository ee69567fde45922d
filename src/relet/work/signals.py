"""Run a worker in the foreground and control it with process signals."""

from __future__ import annotations

import faulthandler
import os
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import timedelta
from queue import Empty, SimpleQueue
from threading import current_thread, main_thread
from types import FrameType
from typing import Any, Protocol

from relet.errors import UsageError
from relet.formats.duration import MAX_US, Duration
from relet.logs.output import print_at_once
from relet.runtime.clock import SECOND, Clock, SystemClock
from relet.runtime.platform.greenlets import was_patched_too_late
from relet.runtime.platform.processes import dump_stacks_at_crash
from relet.runtime.threads import Thread
from relet.work.system import announcement
from relet.work.system.fork_safety import DefaultSigtermInForks
from relet.work.system.pool_exit import limit_wait_for_pools_at_exit

FOREVER = timedelta(microseconds=MAX_US)

SIGNAL_POLL_S = 0.5
"""The longest time that the main thread blocks before it checks for signals again.

Python runs a signal handler only when the main thread executes Python code. A signal that arrives just before that
thread blocks does not interrupt the wait.
"""
FORWARDING_US = SECOND
"""The time within which stop signals count as one, for a worker inside another command of `relet up`.

The supervisor signals both the worker and its launcher, and a launcher such as `uv run` forwards the signal.
"""


class SignalledWorker(Protocol):
    """A worker that can be started and shut down."""

    def start(self) -> None: ...
    def drain(self, grace: Duration | None = None) -> None: ...
    def hurry(self) -> None: ...
    def stop(self) -> None: ...
    def wait(self) -> bool: ...


def run_until_signal(worker: SignalledWorker) -> None:
    """Start the worker and block until it shuts down, by itself or because of SIGTERM or SIGINT.

    No signal handlers are installed when this is called outside the main thread.
    """

    def begin() -> SignalledWorker:
        worker.start()
        return worker

    print_at_once()
    lifecycle = WorkerLifecycle(begin)
    in_other_thread = current_thread() is not main_thread()
    previous = (
        {} if in_other_thread else lifecycle.install_handlers({"SIGTERM": lifecycle.terminate, "SIGINT": lifecycle.end})
    )
    try:
        lifecycle.run()
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


class WorkerLifecycle:
    """Starts, pauses and stops the worker of this process in response to signals.

    The signal handlers call `end`, `terminate`, `pause` and `resume`. Resuming after a pause starts a new worker.
    """

    def __init__(
        self,
        start_worker: Callable[[], SignalledWorker],
        on_action: Callable[[str], None] = lambda _: None,
        clock: Clock | None = None,
    ) -> None:
        """Set up the object that starts, pauses and stops the worker. `start_worker` starts a new worker.

        `on_action` is called before each change, with "drain", "hurry", "stop", "rest" (for a pause) or "go on" (for
        a resume).
        """
        self._start_worker = start_worker
        self._on_action = on_action
        self._pending_actions: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._workers: list[SignalledWorker] = []
        self._paused = False
        self._default_sigterm: DefaultSigtermInForks | None = None
        self._clock = clock or SystemClock()
        self._forwarded_until: int | None = None
        self.shutdown_requests = 0
        """The number of shutdown requests so far."""
        self.is_hurried = False
        """Whether the second request was a SIGTERM."""

    def install_handlers(
        self, actions: Mapping[str, Callable[[], None] | None], *, only_if_default: bool = False
    ) -> dict[int, Any]:
        """Install signal handlers, and return the previous ones.

        `actions` maps each signal's name to the function to call, or to None to ignore the signal. With
        `only_if_default`, a signal is skipped if its handler has already been changed, as nohup does for SIGHUP.
        """
        previous: dict[int, Any] = {}
        for name, action in actions.items():
            number = getattr(signal, name, None)  # Not every platform has every signal.
            if number is not None and not (only_if_default and signal.getsignal(number) is not signal.SIG_DFL):
                handler = signal.SIG_IGN if action is None else self._handler_for(action)
                previous[number] = signal.signal(number, handler)
                if number == signal.SIGTERM:
                    self._default_sigterm = DefaultSigtermInForks.instead_of(handler)
        return previous

    def _handler_for(self, action: Callable[[], None]) -> Callable[[int, FrameType | None], None]:
        def handler(_number: int, _frame: FrameType | None) -> None:
            self._pending_actions.put(action)  # Only queue the action, because the interrupted code may hold any lock.

        return handler

    def run(self) -> None:
        """Start a worker and handle signals until all workers have shut down and the process is not paused."""
        self._start()
        while self._workers or self._paused:
            with suppress(Empty):
                self._pending_actions.get(timeout=SIGNAL_POLL_S)()
        limit_wait_for_pools_at_exit()

    def end(self) -> None:
        """Shut down, more forcefully with each call.

        The first call lets running jobs finish, the second requeues them, and the third kills the process.
        """
        if self._is_forwarded:
            return
        self.shutdown_requests += 1
        self._paused = False
        if self.shutdown_requests > 2:
            os.kill(os.getpid(), getattr(signal, "SIGKILL", signal.SIGTERM))
        if self._workers:
            self._on_action("drain" if self.shutdown_requests == 1 else "stop")
        for worker in self._workers:
            worker.drain() if self.shutdown_requests == 1 else worker.stop()
        if announcement.is_inside_command():
            self._forwarded_until = self._clock.steady() + FORWARDING_US

    @property
    def _is_forwarded(self) -> bool:
        """Whether a stop signal that arrives now is taken for a launcher's copy of the previous one."""
        return self._forwarded_until is not None and self._clock.steady() < self._forwarded_until

    def terminate(self) -> None:
        """Like `end`, but a second request fails no job. A service manager and a wrapper may both send SIGTERM."""
        if self.shutdown_requests != 1 or self._is_forwarded:
            self.end()
            return
        self.shutdown_requests += 1
        self.is_hurried = True
        if self._workers:
            self._on_action("hurry")
        for worker in self._workers:
            worker.hurry()

    def end_grace(self) -> None:
        """Requeue the running jobs, as when the grace of a shutdown has run out. A signal handler may call this."""

        def end() -> None:
            for worker in self._workers:
                worker.drain(0)

        self._pending_actions.put(end)

    def pause(self) -> None:
        """Stop claiming jobs, and let running jobs finish without a time limit. The process stays alive."""
        if not (self.shutdown_requests or self._paused):
            self._paused = True
            self._on_action("rest")
            for worker in self._workers:
                worker.drain(FOREVER)

    def resume(self) -> None:
        """End a pause by starting a new worker. The worker that was paused may still be finishing its last jobs."""
        if self._paused:
            self._paused = False
            self._on_action("go on")
            self._start()

    def _start(self) -> None:
        worker = self._start_worker()
        self._workers.append(worker)

        def wait() -> None:
            worker.wait()
            self._pending_actions.put(lambda: self._workers.remove(worker))

        Thread(target=wait, name="relet-wait", daemon=True).start()


def refuse_late_monkey_patching() -> None:
    """Raise UsageError if gevent patched this process too late for a worker to run jobs or to handle signals."""
    if was_patched_too_late():
        raise UsageError(
            "gevent patched this process after Relet was imported, so a worker would hang. Nothing was started. "
            "Call monkey.patch_all() only in the web server's entry point, or patch before Relet is imported: "
            "python -m gevent.monkey --module relet worker"
        )


def enable_stack_dumps() -> None:
    """Make SIGQUIT, SIGUSR2 and a crash print the stack of every thread to stderr, even while the interpreter hangs.

    SIGQUIT then terminates the process as usual. After SIGUSR2 the process continues.
    """
    dump_stacks_at_crash()
    if hasattr(faulthandler, "register"):
        # Restore the default action, because shell scripts start background processes with SIGQUIT ignored.
        signal.signal(signal.SIGQUIT, signal.SIG_DFL)
        faulthandler.register(signal.SIGQUIT, chain=True)
        faulthandler.register(signal.SIGUSR2)
