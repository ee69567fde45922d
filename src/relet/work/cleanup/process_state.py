"""Restore the process-wide state that a job has changed, and detect changes that cannot be restored.

A child process runs one job after another, so one job's changes would affect the next. Examples are a pending alarm, a
different working directory or redirected output.
"""

from __future__ import annotations

import gc
import locale
import os
import random  # noqa: TID251  jobs may change its global seed
import resource
import signal
import socket
import sys
import threading
import time  # noqa: TID251  needed for tzset()
from asyncio import AbstractEventLoop
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from relet.introspection.stdlib import executor_threads, raw_environment, signal_handlers
from relet.work.system.fork_safety import flush_output

TIMERS = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)
SIGNALS = tuple(int(number) for number in signal.valid_signals())
LIMITS = tuple(getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_"))


class StateItem(NamedTuple):
    """One restorable piece of process state, with the functions that read and restore it."""

    read: Callable[[], Any]
    restore: Callable[[Any], object]


class ProcessState:
    """Saves the state of the process before a job (`begin`), and restores it after the job (`restore`)."""

    def __init__(self, loop: Callable[[], AbstractEventLoop]) -> None:
        """Take a snapshot. `loop` returns the event loop of async jobs, on which they may set signal handlers."""
        self._loop = loop
        self._items = (
            StateItem(_timers, _stop_timers),  # Timers are restored first, because an alarm may fire at any moment.
            StateItem(_handlers, self._restore_handlers),
            StateItem(
                lambda: signal.pthread_sigmask(signal.SIG_BLOCK, ()),
                partial(signal.pthread_sigmask, signal.SIG_SETMASK),
            ),
            StateItem(_umask, os.umask),
            StateItem(os.getcwd, os.chdir),
            StateItem(raw_environment, _restore_environment),
            StateItem(lambda: (sys.stdin, sys.stdout, sys.stderr), _restore_streams),
            StateItem(lambda: locale.setlocale(locale.LC_ALL), partial(locale.setlocale, locale.LC_ALL)),
            StateItem(socket.getdefaulttimeout, socket.setdefaulttimeout),
            StateItem(sys.getrecursionlimit, sys.setrecursionlimit),
            StateItem(gc.isenabled, _restore_gc),
        )
        self._modules = 0

    def begin(self) -> None:
        """Take a snapshot of the process state before a job, so that it can be restored afterwards.

        Normally the snapshot from before the previous job is reused. A new one is needed if a module has been imported
        between the jobs. Restoring the old snapshot would undo whatever the import has set up, such as a signal
        handler.
        """
        if self._modules != len(sys.modules):
            self._before = [_read_or_none(item.read) for item in self._items]
            self._unrestorable = _unrestorable_state()
            self._threads = set(threading.enumerate())

    def discard_snapshot(self) -> None:
        """Make the next `begin` take a new snapshot, so that the changes until then are kept."""
        self._modules = 0

    def restore(self) -> bool:
        """Restore as much as possible. Return True if nothing is left behind, so that another job may run here."""
        for item, before in zip(self._items, self._before, strict=True):
            if _read_or_none(item.read) != before:
                try:
                    item.restore(before)
                except Exception:  # noqa: BLE001  after any error the process must not be reused
                    return False
        self._modules = len(sys.modules)
        random.seed()  # A seed set by this job would give later jobs the same "random" values.
        return self._unrestorable == _unrestorable_state() and not self.threads()

    def threads(self) -> list[threading.Thread]:  # noqa: TID251  any thread
        """Return the non-daemon threads that the job left running.

        Threads of a `ThreadPoolExecutor` are left out, because they are only waiting for work.
        """
        new = set(threading.enumerate()) - self._threads - executor_threads()
        return [thread for thread in new if not thread.daemon]

    def _restore_handlers(self, before: Mapping[int, Any]) -> None:
        for number, handler in before.items():
            if signal.getsignal(number) != handler:
                with suppress(Exception):
                    self._loop().remove_signal_handler(number)
                signal.signal(number, handler)


def _read_or_none(read: Callable[[], Any]) -> Any:
    """Return `read()`, or None if it raises OSError, for example because the working directory was removed."""
    try:
        return read()
    except OSError:
        return None


def _timers() -> list[int]:
    return [timer for timer in TIMERS if any(signal.getitimer(timer))]


def _stop_timers(before: list[int]) -> None:
    for timer in set(TIMERS) - set(before):
        signal.setitimer(timer, 0)


def _handlers() -> dict[int, Any]:
    return signal_handlers(SIGNALS)


def _umask() -> int:
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


def _restore_environment(before: dict[bytes, bytes]) -> None:
    for name in os.environb.keys() - before.keys():
        del os.environb[name]
    os.environb.update(before)
    time.tzset()


def _restore_streams(before: tuple[Any, Any, Any]) -> None:
    flush_output()
    sys.stdin, sys.stdout, sys.stderr = before


def _restore_gc(before: bool) -> None:
    (gc.enable if before else gc.disable)()


def _unrestorable_state() -> tuple[object, ...]:
    """Return the process state that cannot be restored reliably. If it changes, the process is not reused."""
    return (
        *map(resource.getrlimit, LIMITS),
        os.getpriority(os.PRIO_PROCESS, 0),
        os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else None,
        (os.getuid(), os.geteuid(), os.getgid(), os.getegid(), os.getsid(0), os.getpgrp()),
        *map(_file_identity, (0, 1, 2)),
        *(getattr(stream, "closed", True) for stream in (sys.stdin, sys.stdout, sys.stderr)),
    )


def _file_identity(fd: int) -> tuple[int, int] | None:
    """Return the device and inode of the file behind a descriptor, or None if the descriptor is closed."""
    stat = _read_or_none(lambda: os.fstat(fd))
    return None if stat is None else (stat.st_dev, stat.st_ino)
