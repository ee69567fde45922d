"""Keep forked child processes from inheriting the worker's descriptors and signal handlers.

Tasks can fork with `os.fork`, or with the `fork` start method of `multiprocessing`. A forked child inherits everything
except the other threads.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import get_ident
from weakref import WeakMethod

from relet.runtime.events import ignore
from relet.runtime.platform.processes import register_at_fork

Hook = Callable[[], None]

F_SETSIG = 10
"""The Linux `fcntl` command that selects which signal is sent for I/O events on a descriptor."""


def at_fork(*, in_child: Hook, before: Hook | None = None, after: Hook | None = None) -> None:
    """Call these bound methods at each fork, for as long as their object is alive.

    `in_child` runs in the forked child. `before` and `after` run in this process.
    """
    register_at_fork(before=_weakly(before), after_in_parent=_weakly(after), after_in_child=_weakly(in_child))


def _weakly(method: Hook | None) -> Hook:
    if method is None:
        return ignore
    reference = WeakMethod(method)
    return lambda: None if (alive := reference()) is None else alive()


def redirect_to_null(fds: Iterable[int]) -> None:
    """Make these file descriptors refer to /dev/null. This is meant for use in a forked child.

    Closing them instead would be unsafe, because other code may still write to those descriptor numbers.
    """
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for fd in fds:
        with suppress(OSError):
            os.dup2(null, fd, inheritable=False)
    os.close(null)


def flush_output() -> None:
    """Flush stdout and stderr. Errors are ignored, because a job may have closed them."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()


class DieWithParent:
    """Makes forked children die when this process exits, for whatever reason. This works only on Linux."""

    def __init__(self) -> None:
        self._pipe: tuple[int, int] | None = None
        """The pipe through which forked children detect that this process has exited.

        Nothing is written to it. Only this process holds the write end, so the pipe closes when this process exits.
        """

    def prepare(self) -> None:
        """Create the pipe through which children notice that this process has exited. Call this before forking them."""
        if self._pipe is None and sys.platform == "linux":
            self._pipe = os.pipe()

    def begin(self, *, bound: bool) -> None:
        """Set up a newly forked child. If `bound` is true, the child is killed when its parent exits."""
        if self._pipe is not None:
            reading, writing = self._pipe
            if bound:
                _die_when_closed(reading)
            redirect_to_null([writing])


def _die_when_closed(reading: int) -> None:
    """Make the kernel kill this process when the last write end of the pipe is closed."""
    import fcntl

    with suppress(OSError):
        fd = os.open(f"/proc/self/fd/{reading}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        fcntl.fcntl(fd, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(fd, F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
        # The parent may have died before the kill signal was set up, so check the pipe once.
        # An empty read means that the parent is dead.
        # If the parent is alive, the read raises BlockingIOError, which is ignored.
        if not os.read(fd, 1):
            os._exit(1)


class DefaultSigtermInForks:
    """Restores the default action of SIGTERM in forked children, for as long as this object is alive.

    `multiprocessing` ends its processes with that signal and waits for them, so an inherited handler would hang a task.
    """

    def __init__(self, applies: Callable[[], bool]) -> None:
        """`applies` is called before each fork, in the forking thread. If it returns False, the handler is kept."""
        self._applies = applies
        self._masks: dict[int, set[signal.Signals | int]] = {}
        """The signal mask to restore after a fork, for each thread that is forking right now.

        The signal is blocked during a fork, so that the child process cannot receive it before removing the parent's
        handler.
        """
        at_fork(before=self._block, after=self._unblock, in_child=self._reset_in_child)

    @classmethod
    def instead_of(cls, handler: object) -> DefaultSigtermInForks:
        """Keep this handler from all forks. A handler that a task has installed in its place is inherited as usual."""
        return cls(lambda: signal.getsignal(signal.SIGTERM) == handler)

    def _block(self) -> None:
        if self._applies():
            self._masks[get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

    def _unblock(self) -> None:
        if (mask := self._masks.pop(get_ident(), None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _reset_in_child(self) -> None:
        if get_ident() in self._masks:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self._unblock()
        self._masks.clear()  # The other threads do not exist here, and new ones may get their ids.
