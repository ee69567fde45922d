"""Start, signal and reap one child process of the supervisor. Its process group is killed when it exits."""

from __future__ import annotations

import errno
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from relet.introspection.stdlib import set_exit_code
from relet.supervise import socket_activation
from relet.supervise.process_group import descendants, members_of, stop_targets
from relet.supervise.program import Program, ProgramKind
from relet.work.executors.guard import has_ended, signal_to
from relet.work.supervised.protocol import VARIABLE, Order
from relet.work.system import announcement
from relet.work.system.framing import FrameDecoder, frame
from relet.work.system.server_socket import VARIABLE as LISTENING

NOT_FOUND = 127
"""The exit status for a process that could not be started, as in a shell."""
MAX_LINE_BYTES = 64 * 1024
"""The length at which a line of a process's output is split."""


class ProcessOutput:
    """Reads a process's output from a pipe and splits it into lines."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.closed = False
        """True once the pipe is closed. The descriptor number may then belong to another file."""
        self._partial_line = b""

    def read(self) -> list[bytes] | None:
        """Return the complete lines that are available without blocking, or None at the end of the output."""
        try:
            data = os.read(self.fd, MAX_LINE_BYTES)
        except BlockingIOError:
            return []
        if not data:
            return None
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        if len(self._partial_line) >= MAX_LINE_BYTES:
            lines, self._partial_line = [*lines, self._partial_line], b""
        return lines

    def close(self) -> list[bytes]:
        """Close the pipe and return the last line if it had no newline."""
        self.closed = True
        os.close(self.fd)
        return [self._partial_line] if self._partial_line else []


class ProcessEnd(NamedTuple):
    """The exit status of a process, with a description for log messages."""

    status: int
    """The exit status, or the negated number of the signal that killed the process."""
    description: str


class SlotProcess:
    """A process that the supervisor has started.

    It runs in its own OS session (`setsid`). Ctrl-C in the terminal therefore does not reach it, and it can be killed
    together with its descendants.
    """

    def __init__(
        self, program: Program, environ: Mapping[str, str], workers_file: Path, listening: socket.socket | None = None
    ) -> None:
        """Start the process. If it is not one of Relet's own, its workers announce themselves in `workers_file`.

        Raises OSError if the executable or the working directory is missing. Raises ValueError for arguments that
        cannot be passed to a process.
        """
        self.channel, child_end = socket.socketpair()
        self.channel.setblocking(False)
        self.frames = FrameDecoder()
        self._treekill = program.treekill
        self._workers_file = workers_file
        self._stopping: set[int] = set()
        """The processes that may finish their shutdown, even if the command itself has exited."""
        if not program.reports:
            environ = {**environ, announcement.VARIABLE: str(workers_file)}
        read_fd, write_fd = os.pipe()
        os.set_blocking(read_fd, False)
        inherited_fds = {VARIABLE: child_end.fileno()} if program.reports else {}
        if listening is not None:
            inherited_fds[LISTENING] = listening.fileno()
        try:
            self._process = subprocess.Popen(
                _command(program, environ, listening),
                stdin=subprocess.DEVNULL,
                stdout=write_fd,
                stderr=write_fd,
                pass_fds=tuple(inherited_fds.values()),
                start_new_session=True,
                cwd=program.cwd or None,
                env={**environ, **{name: str(fd) for name, fd in inherited_fds.items()}},
            )
        except (OSError, ValueError):
            self.channel.close()
            os.close(read_fd)
            raise
        finally:
            child_end.close()
            os.close(write_fd)
        self.output = ProcessOutput(read_fd)
        self.pid = self._process.pid

    def send_order(self, order: Order) -> None:
        """Send a control message. A failure is ignored, because missing status reports reveal a dead process."""
        with suppress(OSError):
            self.channel.send(frame(order))

    def stop(self, number: int) -> int:
        """Send the stop signal to a command that is not one of Relet's own. Return the grace of its workers, or 0.

        With `treekill`, the signal goes to the whole process group, because a shell does not pass it on. Only the
        processes that a worker needs to finish its jobs are spared.
        """
        members = members_of(self.pid)
        workers = self._workers_among(members)
        targets = stop_targets(members, workers) if self._treekill else set[int]()
        # The forks of an embedded worker's tasks have no handler, whereas those of its host have inherited the host's.
        # A task's fork blocks the signal until it has removed that handler.
        hosts = announcement.announced_workers(announcement.forks_file(self._workers_file)).keys() & targets
        forks = {pid for pid in descendants(members, hosts) if not members[pid].handles_now(number)}
        targets -= forks
        self._stopping = targets & workers.keys()
        if self._stopping or forks:
            for pid in targets:
                signal_to(pid, number)
        else:
            self.signal(number, to_all=True)
        # A launcher without a handler dies at once, while the programs that it has started are still shutting down.
        if self.pid in members and not members[self.pid].catches(number):
            self._stopping |= {pid for pid in targets if members[pid].catches(number)}
        return max(workers.values(), default=0)

    def end_grace(self) -> None:
        """Tell the workers inside a command that is stopping to requeue their running jobs."""
        for pid in self._workers_among(members_of(self.pid)):
            announcement.end_grace(pid)

    def _workers_among(self, members: Collection[int]) -> dict[int, int]:
        announced = announcement.announced_workers(self._workers_file)
        return {pid: grace_us for pid, grace_us in announced.items() if pid in members}

    def signal(self, number: int, *, to_all: bool) -> None:
        """Send a signal to the process. With `to_all`, send it to the whole process group if `treekill` is on.

        During a stop, it also goes to the programs behind a launcher. It cannot reach an unrelated process, because the
        PID and the process group cannot be reused until this process has been reaped.
        """
        signal_to(-self.pid if to_all and self._treekill else self.pid, number)
        if self._stopping and not to_all:
            for pid in self._stopping & members_of(self.pid).keys() - {self.pid}:
                signal_to(pid, number)

    @property
    def has_announced_worker(self) -> bool:
        return bool(announcement.announced_workers(self._workers_file))

    @property
    def has_lost_launcher(self) -> bool:
        """Whether the command has exited during a stop. No SIGCHLD may then announce the exit of the rest."""
        return bool(self._stopping) and has_ended(self.pid)

    def reap(self) -> ProcessEnd | None:
        """Reap the process and return how it exited, or None if it is still running.

        With `treekill`, the rest of its process group is killed first. During a stop, a launcher counts as running for
        as long as the programs behind it are shutting down.
        """
        if not has_ended(self.pid) or (self._stopping and self._stopping & members_of(self.pid).keys()):
            return None
        for file in (self._workers_file, announcement.forks_file(self._workers_file)):
            with suppress(OSError):
                file.unlink()
        if self._treekill:
            self.signal(signal.SIGKILL, to_all=True)
        _, status = os.waitpid(self.pid, 0)
        set_exit_code(self._process, os.waitstatus_to_exitcode(status))
        return ProcessEnd(self._process.returncode, describe_exit_status(self._process.returncode))


def _command(program: Program, environ: Mapping[str, str], listening: socket.socket | None) -> Sequence[str]:
    """Return the command line that starts the program.

    The supervisor may hold a listening socket for the program. `relet web` takes that socket directly. Any other
    program is started through a wrapper, which passes the socket in the same way as systemd's socket activation.
    """
    if listening is None or program.kind is not ProgramKind.OTHER:
        return program.command
    if shutil.which(program.command[0], path=environ.get("PATH")) is None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
    return (sys.executable, "-S", socket_activation.__file__, str(listening.fileno()), *program.command)


def describe_exit_status(status: int) -> str:
    """Describe an exit status, for example as "exit status 1" or "killed by SIGKILL"."""
    if status >= 0:
        return f"exit status {status}"
    with suppress(ValueError):
        return f"killed by {signal.Signals(-status).name}"
    return f"killed by signal {-status}"
