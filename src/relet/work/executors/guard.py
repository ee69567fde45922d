"""The guard: a small supervising process that ensures that no process of a job outlives its worker.

Each child process of a worker has a guard as its parent. The guard runs as a script that imports nothing from Relet, or
is forked from a fork server. It forks the child, and waits.

When the worker dies or asks for it, the guard kills the child and all its descendants. That includes processes that
left the child's process group, because the guard adopts orphans (as a subreaper on Linux). When the child exits, the
guard kills any remaining descendants and reports the exit status.

Only the guard signals the child. As the child's parent, it can be sure that the pid has not been reused.

    guard.py CHILD_FD GUARD_FD    two inherited sockets to the worker: the child's and the guard's
"""

import ctypes
import json
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from io import FileIO
from pathlib import Path
from pkgutil import resolve_name

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
TERM = b"T"
RUN_JOBS = "relet.work.executors.child_main:serve_jobs"
"""The function that a child process runs unless the worker names another, as `module:function`."""
ROUNDS = 20
POLL_MS = 50
TRACKER_WAIT_MS = 1000
"""How long to wait for the resource trackers of `multiprocessing` to remove leaked shared memory and exit."""
CAN_WAIT = hasattr(os, "pidfd_open") and hasattr(os, "waitid")


def main(child_fd: int, guard_fd: int, run_child: Callable[[int], None]) -> None:
    """Fork a child that calls `run_child`, and supervise it. This function exits the process instead of returning."""
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    guard = os.getpid()
    child = os.fork()
    if child == 0:
        os.close(guard_fd)
        os.setsid()
        # Make the child process adopt orphaned subprocesses, so that it notices if a job leaves one running.
        # The child process is then not reused for another job.
        prctl(PR_SET_CHILD_SUBREAPER, 1)
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() == guard:
            run_child(child_fd)
        sys.exit()
    os.close(child_fd)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1):
        # Ignore termination signals, because this process must kill the job's processes if the worker dies.
        # It notices the worker's death when the worker's socket closes.
        signal.signal(number, signal.SIG_IGN)
    os._exit(supervise(child, guard_fd))


def survive_sigusr1() -> None:
    """Do what the function of this name in `runtime/platform/processes.py` does, and end the worker's block of the signal.

    The child inherits the handler, and so do a fork server and its children.
    """
    signal.signal(signal.SIGUSR1, lambda _number, _frame: None)
    signal.siginterrupt(signal.SIGUSR1, False)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGUSR1})


def serve(child_fd: int) -> None:
    """Run the child: receive `sys.path`, `sys.argv` and a function name from the worker, and call that function."""
    hello = json.loads(read_frame(child_fd))
    sys.path[:] = hello["path"]
    sys.argv[:] = hello["argv"]
    resolve_name(hello.get("entry") or RUN_JOBS)(child_fd, hello["main_module"], hello["main_file"])


def read_frame(fd: int) -> bytes:
    """Read one length-prefixed message, and no byte beyond it."""
    return read_exactly(fd, int.from_bytes(read_exactly(fd, 4), "big"))


def read_exactly(fd: int, count: int) -> bytes:
    data = b""
    while len(data) < count:
        more = os.read(fd, count - len(data))
        if not more:
            os._exit(0)
        data += more
    return data


def supervise(child: int, guard_fd: int) -> int:
    """Wait for the child process that runs jobs to exit. If the worker dies first, kill the child.

    Then kill any processes that the child has left behind, and send the child's exit status to the worker.
    """
    poller = select.poll()
    poller.register(guard_fd, select.POLLIN)
    if CAN_WAIT:
        poller.register(os.pidfd_open(child), select.POLLIN)
    while not has_ended(child):
        for fd, _ in poller.poll(None if CAN_WAIT else POLL_MS):
            if fd == guard_fd and not handle_command(child, guard_fd):
                poller.unregister(guard_fd)
    kill_group(child)  # The child has not been reaped yet, so its pid cannot have been reused.
    _, status = os.waitpid(child, 0)
    kill_descendants()
    with suppress(OSError):
        os.write(guard_fd, os.waitstatus_to_exitcode(status).to_bytes(4, "big", signed=True))
    return 0


def has_ended(child: int) -> bool:
    """Return True if the child has exited, without reaping it."""
    if hasattr(os, "waitid"):
        return os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(child)], capture_output=True, check=False).stdout.strip()
    return state[:1] in (b"Z", b"")


def handle_command(child: int, guard_fd: int) -> bool:
    """Read one command from the worker and signal the child accordingly.

    If the worker is gone, kill the child and return False.
    """
    try:
        command = os.read(guard_fd, 1)
    except OSError:
        command = b""
    if command == TERM:
        signal_to(child, signal.SIGTERM)
    else:
        kill_group(child)
        signal_to(child, signal.SIGKILL)
    return bool(command)


def kill_group(child: int) -> None:
    """Kill the child's process group, but only where `kill_descendants` cannot find its members in `/proc`."""
    if not Path(f"/proc/self/task/{os.getpid()}/children").exists():
        signal_to(-child, signal.SIGKILL)


def kill_descendants() -> None:
    """Kill all processes that the job's child process started, including those that called `setsid`.

    The resource trackers of `multiprocessing` are killed last. Once the other processes are gone, a tracker removes the
    shared memory and semaphores that would otherwise leak, and then exits.
    """
    kill_all(spare=is_tracker)
    for _ in range(TRACKER_WAIT_MS // POLL_MS):
        reap()
        if not children(os.getpid()):
            return
        select.poll().poll(POLL_MS)
    kill_all()


def kill_all(spare: Callable[[int], bool] = lambda _: False) -> None:
    """Kill all descendants of this process, except those for whose pid `spare` returns True.

    They all get SIGSTOP before SIGKILL, so that none can fork faster than it is killed.
    """
    for _ in range(ROUNDS):
        seen: set[int] = set()
        spared: set[int] = set()
        while new := descendants(os.getpid()) - seen - spared:
            spared |= {pid for pid in new if spare(pid)}
            for pid in new - spared:
                signal_to(pid, signal.SIGSTOP)
            seen |= new - spared
        if not seen:
            return
        for pid in seen:
            signal_to(pid, signal.SIGKILL)
        for pid in seen:
            # `waitpid` fails for a grandchild, which is reaped in a later iteration, once this process has adopted it.
            with suppress(ChildProcessError):
                os.waitpid(pid, 0)


def reap() -> None:
    """Reap all children and adopted descendants that have exited."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def is_tracker(pid: int) -> bool:
    """Return True if this process is the resource tracker of `multiprocessing`, which removes leaked shared memory."""
    with suppress(OSError):
        return b"multiprocessing.resource_tracker" in Path(f"/proc/{pid}/cmdline").read_bytes()
    return False


def descendants(pid: int) -> set[int]:
    """Return the pids of all descendants of a process. The set is empty if `/proc` does not list them."""
    pids = children(pid)
    return pids.union(*[descendants(child) for child in pids])


def children(pid: int) -> set[int]:
    """Return the pids of the direct children of all threads of a process."""
    pids: set[int] = set()
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):  # noqa: PTH208  pathlib is too slow to use after every job
            with FileIO(f"/proc/{pid}/task/{thread}/children") as file:
                pids.update(map(int, file.readall().split()))
    return pids


def signal_to(pid: int, number: int) -> None:
    with suppress(OSError):
        os.kill(pid, number)


def prctl(option: int, value: int) -> None:
    """Set a process option with Linux's `prctl`.

    Do nothing on other systems, which rely on closed sockets to detect exits.
    """
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, value, 0, 0, 0)


if __name__ == "__main__":
    survive_sigusr1()
    main(int(sys.argv[1]), int(sys.argv[2]), serve)
