"""Stop the processes that a dead supervisor has left behind.

This module runs as a separate small program beside the supervisor, so it imports almost nothing. It waits for the end
of its standard input, which means that the supervisor has exited.

The supervisor lists its child processes in the file RECORD. This program then stops each listed process, and kills any
that is still running after its timeout. A PID may have been reused, so a process is signalled only if its start time
and the host's boot id match the file.

    python -m relet.supervise.orphans RECORD < PIPE_FROM_SUPERVISOR
"""

import os
import select
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from relet.runtime.platform.host import boot_id
from relet.supervise import strays
from relet.supervise.process_group import members_of, stop_targets
from relet.work.executors.guard import descendants, signal_to
from relet.work.system.announcement import announced_workers, end_grace

POLL_INTERVAL_S = 0.05
REQUEUE_S = 2
"""How long before it is killed a worker inside another command is told to requeue its jobs."""
WORKERS_SUFFIX = ".workers"
"""The suffix of the files beside RECORD in which such workers have announced themselves."""


def main(record: Path) -> None:
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, signal.SIG_IGN)
    while os.read(0, 64):
        pass
    files = record.parent.glob(f"{record.stem}.*{WORKERS_SUFFIX}")
    announced = {pid for file in files for pid in announced_workers(file)}
    remaining = [
        terminate(orphan, announced) if orphan.needs_sigterm and orphan.is_running else orphan
        for orphan in read_record(record)
    ]
    waited = 0.0
    while remaining:
        for orphan in remaining:
            if waited >= orphan.timeout_s and orphan.is_running:
                kill(orphan)
            elif waited >= orphan.timeout_s - REQUEUE_S:
                for pid in orphan.running_workers:
                    end_grace(pid)
        exited = [orphan for orphan in remaining if not orphan.is_running]
        if exited:
            strays.kill_marked({orphan.mark for orphan in exited if orphan.mark})
            remaining = [orphan for orphan in remaining if orphan not in exited]
        else:
            select.select((), (), (), POLL_INTERVAL_S)
            waited += POLL_INTERVAL_S
    with suppress(OSError):
        record.unlink()


class Orphan(NamedTuple):
    """A possibly still running child of a dead supervisor, as listed in that supervisor's process file."""

    pid: int
    start_time: str
    timeout_s: float
    """The number of seconds for which the process may keep running before it is killed."""
    needs_sigterm: bool
    """True if the process must be sent SIGTERM, because it does not notice the supervisor's exit by itself."""
    mark: str
    """The value of the environment variable `RELET_RUN`, which the process's descendants inherit.

    It is used to find those descendants and kill them too. If it is empty, they are left running.
    """
    workers: tuple[tuple[int, str], ...] = ()
    """The PID and the start time of each worker inside the command. They may outlive their launcher."""

    @property
    def running_workers(self) -> list[int]:
        return [pid for pid, start_time in self.workers if _is_running(pid, start_time)]

    @property
    def is_running(self) -> bool:
        """Whether the process, or a worker that it has started, is still running."""
        return _is_running(self.pid, self.start_time) or bool(self.running_workers)


def _is_running(pid: int, start_time: str) -> bool:
    """Return whether a process is still running, and its PID has not been reused."""
    return bool(start_time) and strays.start_time_of(pid) == start_time


def terminate(orphan: Orphan, announced: set[int]) -> Orphan:
    """Send SIGTERM to the same processes of a command as the supervisor would. Return the orphan with its workers."""
    members = members_of(orphan.pid)
    workers = announced & (members.keys() if orphan.mark else {orphan.pid})
    if orphan.mark and workers:
        for pid in stop_targets(members, workers):
            signal_to(pid, signal.SIGTERM)
    else:
        signal_to(-orphan.pid if orphan.mark else orphan.pid, signal.SIGTERM)
    return orphan._replace(workers=tuple((pid, strays.start_time_of(pid)) for pid in workers))


def read_record(record: Path) -> list[Orphan]:
    """Return the processes listed in `record`, or an empty list if the file is unreadable or from an earlier boot."""
    try:
        boot, *lines = record.read_text().splitlines()
    except (OSError, ValueError):
        return []
    recorded: list[Orphan] = []
    for pid, start_time, timeout_s, needs_sigterm, mark in (line.split("\t") for line in lines if boot == boot_id()):
        recorded.append(Orphan(int(pid), start_time, float(timeout_s), needs_sigterm == "1", mark))
    return recorded


def kill(orphan: Orphan) -> None:
    """Kill the process. If it has a `mark`, also kill its process group and all its descendants."""
    for target in (-orphan.pid, *descendants(orphan.pid)) if orphan.mark else (orphan.pid,):
        signal_to(target, signal.SIGKILL)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
