"""`relet worker --reload`: run the worker in a child process, and replace it whenever the code changes."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from threading import Event

from relet.cli.exits import Exit
from relet.cli.output import Output
from relet.errors import UsageError
from relet.runtime.clock import MS, SystemClock, pause
from relet.runtime.platform.processes import refusal, survive_sigusr1
from relet.runtime.threads import Thread

CHECK_INTERVAL_US = 100 * MS


def run_reloading(arguments: Sequence[str], out: Output) -> int:
    """Run `relet` with these arguments until a signal stops it, and return the last worker's exit status."""
    if reason := refusal("--reload", "restart the worker by hand there"):
        raise UsageError(reason)
    return _Reloader([sys.executable, "-m", "relet", *arguments], out).run()


class _Reloader:
    def __init__(self, command: Sequence[str], out: Output) -> None:
        self._command = command
        self._out = out
        self._changed = Event()
        self._is_stopping = False
        self._unsent_signals: list[int] = []

    def run(self) -> int:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, self._on_signal)
        survive_sigusr1()
        Thread(target=self._watch, name="relet-watch", daemon=True).start()
        status = 0
        while not self._is_stopping:
            self._changed.clear()
            status = self._run_worker()
            if self._is_idle():
                self._out.info(f"the worker has exited with status {status}; it starts again when a file changes")
            while self._is_idle():
                pause(CHECK_INTERVAL_US)
        return status if status >= 0 else Exit.FORCED

    def _run_worker(self) -> int:
        # In its own session, the worker gets each Ctrl-C only once, from this process.
        with subprocess.Popen(self._command, start_new_session=True) as worker:
            is_draining = False
            while worker.poll() is None:
                if self._unsent_signals or (self._changed.is_set() and not is_draining):
                    worker.send_signal(self._unsent_signals.pop() if self._unsent_signals else signal.SIGTERM)
                    is_draining = True
                pause(CHECK_INTERVAL_US)
            return worker.returncode

    def _is_idle(self) -> bool:
        return not (self._is_stopping or self._changed.is_set())

    def _on_signal(self, number: int, _frame: object) -> None:
        self._is_stopping = True
        self._unsent_signals.append(number)

    def _watch(self) -> None:
        from relet.cli.processes.up_dev import watch_changes  # This cannot be imported on Windows.

        for name in watch_changes(Path.cwd(), Event(), SystemClock()):
            self._out.info(f"{name} has changed; restarting the worker")
            self._changed.set()
