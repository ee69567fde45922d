"""Portable helpers for fork hooks, signals and crashes, and the refusal of features that Windows cannot support."""

from __future__ import annotations

import faulthandler
import os
import signal
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from subprocess import Popen

HAS_POSIX_PROCESSES = hasattr(os, "fork")
"""Whether this system has `fork`, POSIX signals and descriptors that child processes inherit. Windows does not."""


def refusal(feature: str, alternative: str) -> str:
    """Return the error message "{feature} is not available on Windows, so {alternative}.", or "" on a POSIX system.

    Call this for features that need `fork` or POSIX signals.
    """
    return "" if HAS_POSIX_PROCESSES else f"{feature} is not available on Windows, so {alternative}."


def register_at_fork(**hooks: Callable[[], object]) -> None:
    """Call `os.register_at_fork`, or do nothing on a system that cannot fork."""
    if HAS_POSIX_PROCESSES:
        os.register_at_fork(**hooks)


def survive_sigusr1() -> None:
    """Make SIGUSR1 harmless, unless the application handles it. Log rotation may send it to a whole service.

    This installs a handler that does nothing. An ignored signal would stay ignored in every program that a task starts,
    and `xvfb-run` would wait for it forever.
    """
    if HAS_POSIX_PROCESSES and signal.getsignal(signal.SIGUSR1) in (signal.SIG_DFL, signal.SIG_IGN):
        signal.signal(signal.SIGUSR1, lambda _number, _frame: None)
        signal.siginterrupt(signal.SIGUSR1, False)  # Native code may not expect an interrupted system call.


@contextmanager
def sigusr1_blocked() -> Generator[None]:
    """Block SIGUSR1 in a helper process that this block starts, so that the signal cannot kill it during its imports."""
    was_blocked = signal.SIGUSR1 in signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    try:
        yield
    finally:
        if not was_blocked:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGUSR1})


def dump_stacks_at_crash() -> None:
    """Make a crash in native code print the stack of every thread to stderr, unless something handles SIGSEGV already.

    That may be the application's own `faulthandler`. It may also be a runtime such as Java or wasmtime, which recovers
    from such faults only if its handler comes first. So call this before the application is imported, where possible.
    """
    with suppress(AttributeError, ImportError, OSError, RuntimeError, ValueError):  # There may be no ctypes or stderr.
        import ctypes

        # Unlike `signal.getsignal`, this function of Python's C API sees a handler that native code has installed.
        get_handler = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int)(("PyOS_getsig", ctypes.pythonapi))
        if not get_handler(signal.SIGSEGV):
            faulthandler.enable()


def wait_interruptibly(event: Event) -> None:
    """Wait until the event is set or Ctrl-C is pressed. Windows handles Ctrl-C only between waits."""
    while not event.wait(None if HAS_POSIX_PROCESSES else 0.2):
        pass


def kill_with_descendants(process: Popen[bytes]) -> None:
    """Kill a subprocess. On Linux, also kill the programs that it has started, such as those of a shell."""
    family = [process.pid] if process.returncode is None else []
    for pid in family:
        with suppress(OSError):
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                family.extend(map(int, children.read_bytes().split()))
    process.kill()
    for pid in family[1:]:
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)
