"""Run the demo's processes under `relet up`, kill or pause them, and show what happens.

The processes are two workers and, if it is installed, the dashboard. The output is a live screen on a terminal, plain
lines elsewhere, or JSON events.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import webbrowser
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from relet.cli.demo.workload import LEDGER_VARIABLE, Effect
from relet.cli.output import Output
from relet.cli.processes.web import WEB_PACKAGES
from relet.errors import Contended, StoreUnavailable
from relet.records.record import safe_text
from relet.records.slots import SlotInfo
from relet.runtime.clock import SECOND, SystemClock, pause
from relet.store.open import sqlite_file
from relet.store.port.rows import LeaseRow
from relet.store.port.store import Store
from relet.store.port.values import uuid_of
from relet.store.sqlite.open import temporary_connection
from relet.supervise.control import AskStatus, call_supervisor
from relet.supervise.state_dir import FOLDER, StateDirectory

# ── Processes and faults ──


LEASE = "3s"
HEARTBEAT = "1s"
"""The lease and heartbeat are short, so that a paused worker loses its lease soon. The defaults are 90 s and 30 s."""

PROGRAMS = """
[tool.relet.up]
max_restarts = 100_000 # the demo and its poison job both kill workers

[tool.relet.up.primary]

[tool.relet.up.backup]
"""
WEB = """
[tool.relet.up.web]
command = "relet web --port {port}"
"""
LAPSE_TIMEOUT_US = 12 * SECOND
"""How long to wait for a frozen worker to lose its jobs.

This is four lease periods, so its lease has surely expired.
"""
FENCED_EVENT = "job.fenced"
"""The event that a worker emits when the database rejects its write for a job, because the worker's lease has expired.
"""


@dataclass
class DemoSupervisor:
    """The demo's supervisor process and the workers that it runs."""

    url: str
    folder: Path
    ledger: Path
    paused: set[int] = field(default_factory=set[int])
    """The process ids of the workers that are paused by SIGSTOP."""

    def __post_init__(self) -> None:
        self._home = self.folder / "up"
        self._control = StateDirectory(self._home / FOLDER)
        self._log = self.folder / "up.log"
        self._port = _free_port() if all(map(find_spec, WEB_PACKAGES)) else 0
        self._supervisor: subprocess.Popen[bytes] | None = None

    @property
    def dashboard(self) -> str:
        """The dashboard's URL, or "" if the web packages are not installed."""
        return f"http://127.0.0.1:{self._port}/admin/workers" if self._port else ""

    def open_dashboard(self) -> None:
        """Open the dashboard in a browser, if there is a graphical display."""
        if sys.platform == "darwin" or os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"):
            webbrowser.open(self.dashboard)

    def start(self) -> None:
        """Start the supervisor, without waiting for its workers."""
        self._home.mkdir(parents=True, exist_ok=True)
        programs = PROGRAMS + (WEB.format(port=self._port) if self._port else "")
        # Write the demo's own pyproject.toml, so that Relet settings in parent folders are not used.
        (self._home / "pyproject.toml").write_text(programs)
        with self._log.open("ab") as log:
            self._supervisor = subprocess.Popen(
                [sys.executable, "-m", "relet", "up"],
                cwd=self._home,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment(),
                start_new_session=True,
            )

    def _environment(self) -> dict[str, str]:
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("RELET_")}
        return inherited | {
            "RELET_URL": self.url,
            "RELET_APP": "relet.cli.demo.workload:app",
            "RELET_LEASE": LEASE,
            "RELET_HEARTBEAT": HEARTBEAT,
            "RELET_SLOTS": "8",
            "RELET_GRACE": "5s",
            "RELET_LOCK_DIR": str(self.folder / "locks"),
            LEDGER_VARIABLE: str(self.ledger),
        }

    def workers(self) -> list[SlotInfo]:
        """Return the workers' status. Raises StoreUnavailable if the supervisor has exited or a worker cannot start."""
        if self._supervisor is None or self._supervisor.poll() is not None:
            raise StoreUnavailable(
                f"The supervisor has exited: {self._last_log_line()}\nThe submitted jobs are still in the store."
            )
        slots = call_supervisor(self._control, AskStatus()).slots if self._control.answers() else ()
        workers = [slot for slot in slots if slot.kind == "worker"]
        for slot in workers:
            if slot.state == "errored":
                raise StoreUnavailable(
                    f"Worker {slot.name} does not start: {slot.trouble}\n{self._last_log_line()}\n"
                    "The submitted jobs are still in the store."
                )
        return workers

    def _last_log_line(self) -> str:
        lines = [line for line in self._log.read_text(errors="replace").splitlines() if line.strip()]
        return lines[-1] if lines else "(no output)"

    def pause(self, pid: int) -> None:
        """Freeze a worker with SIGSTOP."""
        os.kill(pid, signal.SIGSTOP)
        self.paused.add(pid)

    def resume(self, pid: int) -> None:
        """Resume a frozen worker with SIGCONT. It continues as if no time had passed."""
        self.paused.discard(pid)
        os.kill(pid, signal.SIGCONT)

    def kill(self, pid: int) -> None:
        """Kill a worker with SIGKILL, which gives it no chance to clean up."""
        self.paused.discard(pid)
        os.kill(pid, signal.SIGKILL)

    def shut_down(self) -> int:
        """Send SIGTERM to the supervisor and wait. Return its exit status, which is 0 if all jobs could finish."""
        for pid in tuple(self.paused):
            self.resume(pid)
        if self._supervisor is None:
            return 0
        self._supervisor.terminate()
        return self._supervisor.wait()


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


@dataclass
class Kill:
    """Records when the demo killed a worker, which jobs were interrupted, and which of those jobs restarted first."""

    at: int
    fences: dict[str, int]
    """The fence of each job that the killed worker was running, by the job's idempotency key.

    Every start of a job raises its fence, so a higher one shows that the job restarted after the kill.
    """
    rerun: Effect | None = None

    def find_rerun(self, ledger: list[Effect]) -> bool:
        """Return whether any job of the killed worker has run again, and save the first such run in `self.rerun`."""
        reruns = [e for e in ledger if e.fence > self.fences.get(e.key, 2**62) and e.at >= self.at]
        self.rerun = min(reruns, key=lambda effect: effect.at, default=None)
        return self.rerun is not None

    @property
    def seconds(self) -> float | None:
        """The seconds from killing the worker until one of its jobs ran again, or None if none has yet."""
        return None if self.rerun is None else (self.rerun.at - self.at) / SECOND


@dataclass
class FaultInjector:
    """Kills and pauses workers, and keeps a record of these faults."""

    store: Store
    supervisor: DemoSupervisor
    display: Display
    while_waiting: Callable[[], object]
    """Called again and again while a fault takes effect, so that the display keeps moving."""
    clock: SystemClock = field(default_factory=SystemClock)
    kills: list[Kill] = field(default_factory=list[Kill])
    pauses: int = 0

    @property
    def refused(self) -> int:
        """The number of writes that the workers have reported as rejected because their lease had expired."""
        return self.store.insights.event_counts().get(FENCED_EVENT, 0)

    def kill(self) -> bool:
        """Kill the busiest worker with SIGKILL. Return False if no worker is running a job right now."""
        busiest = self._busiest()
        if busiest is None:
            return False
        worker, pid, session_id = busiest
        # Freeze the worker first, so that its set of running jobs cannot change between reading it and the kill.
        self._freeze(pid)
        fences = {str(uuid_of(lease.job_id)): lease.epoch for lease in self._held(session_id)}
        if not fences:
            self.supervisor.resume(pid)
            return False
        self.kills.append(Kill(self.clock.now(), fences))
        self.supervisor.kill(pid)
        message = f"kill -9 to worker {worker} (process {pid}), which holds {len(fences)} jobs"
        self.display.report("kill", message, worker=worker, pid=pid, held=len(fences))
        return True

    def pause(self) -> bool:
        """Freeze the busiest worker until its lease has expired and its jobs are requeued, then resume it.

        Return True if the resumed worker tried to write to one of those jobs and the store rejected the write.
        """
        busiest = self._busiest()
        if busiest is None:
            return False
        worker, pid, session_id = busiest
        self._freeze(pid)
        if not self._held(session_id):  # It has just finished its jobs, so none of its writes could be late.
            self.supervisor.resume(pid)
            return False
        self.pauses += 1
        self.display.report(
            "pause", f"SIGSTOP to worker {worker}: it is frozen while its lease runs out", worker=worker
        )
        return self._resume_after_lapse(worker, pid, session_id)

    def _busiest(self) -> tuple[str, int, bytes] | None:
        """Return the name, process id and session id of the worker that runs the most jobs, or None if all are idle."""
        names = {slot.pid: slot.name for slot in self.supervisor.workers()}
        busy = [
            candidate
            for candidate in self.store.insights.sessions()
            if candidate.held and candidate.live and candidate.pid in names
        ]
        busiest = max(busy, key=lambda session: session.held, default=None)
        return None if busiest is None else (names[busiest.pid], busiest.pid, busiest.id)

    def _held(self, session_id: bytes) -> list[LeaseRow]:
        return [lease for lease in self.store.insights.leases() if lease.session_id == session_id]

    def _freeze(self, pid: int) -> None:
        """Freeze a worker, but not during a write, because a frozen writer would block all others on SQLite."""
        file = sqlite_file(self.supervisor.url)
        self.supervisor.pause(pid)
        while not _wait_until_frozen(pid) or (
            file is not None and not _write_lock_is_free(self.supervisor.url, str(file))
        ):
            self.supervisor.resume(pid)
            pause(5_000)
            self.supervisor.pause(pid)

    def _resume_after_lapse(self, worker: str, pid: int, session_id: bytes) -> bool:
        """Resume the frozen worker once its lease has expired.

        Return True if the worker then tried to write to a job that it no longer owned, and the store rejected that.
        """
        before = self.refused
        if self._wait_until(lambda: all(session.id != session_id for session in self.store.insights.sessions())):
            message = f"The lease of worker {worker} has lapsed; its jobs were requeued"
            self.display.report("lapse", message, worker=worker)
        self.supervisor.resume(pid)
        if self._wait_until(lambda: self.refused > before):
            # A worker saves its counters once a second, so more refusals may follow. The summary has the total.
            message = f"SIGCONT: worker {worker} resumes, and its late writes are refused"
            self.display.report("refused", message, worker=worker, refused=self.refused - before)
            return True
        self.display.report("again", f"Worker {worker} has reported no refused write; trying again", worker=worker)
        return False

    def _wait_until(self, reached: Callable[[], bool]) -> bool:
        """Wait until `reached` returns True. Return False on timeout."""
        deadline = self.clock.steady() + LAPSE_TIMEOUT_US
        while not reached():
            if self.clock.steady() > deadline:
                return False
            self.while_waiting()
            pause(100_000)
        return True


def _wait_until_frozen(pid: int) -> bool:
    """Wait until every thread of a process has stopped after SIGSTOP. Return False on timeout.

    Threads do not stop instantly. One that is inside a system call could still acquire SQLite's write lock.
    """
    tasks = Path(f"/proc/{pid}/task")
    for _ in range(100):
        try:
            states = {(task / "stat").read_text().rpartition(")")[2].split()[0] for task in tasks.iterdir()}
        except OSError:  # The system has no /proc, or the process is gone.
            pause(50_000)
            return True
        if states <= {"T", "t"}:
            return True
        pause(2_000)
    return False


def _write_lock_is_free(url: str, file: str) -> bool:
    """Whether SQLite's write lock can be acquired within 100 ms."""
    try:
        with temporary_connection(url, Path(file)) as probe:
            probe.execute("pragma busy_timeout = 100")
            probe.execute("begin immediate")
            probe.execute("rollback")
    except Contended:
        return False
    return True


# ── Output ──


WIDTH = 44
LINE_EVERY_US = 2 * SECOND


@dataclass
class Display:
    """Prints the demo's events and progress in the format that suits the output stream."""

    out: Output
    live: bool
    """Whether to redraw a live screen instead of printing lines."""
    clock: SystemClock = field(default_factory=SystemClock)
    began: int = 0
    pinned: str = ""
    """A line that stays on the screen."""
    _drawn: int = 0
    _printed_at: int = 0
    _recent: deque[str] = field(default_factory=lambda: deque(maxlen=7))

    def __post_init__(self) -> None:
        self.began = self.clock.steady()

    @property
    def elapsed(self) -> float:
        """The seconds since the demo started."""
        return (self.clock.steady() - self.began) / SECOND

    def report(self, event: str, message: str, **facts: Any) -> None:
        """Report an event. Text output shows `message`, and JSON output contains `facts`."""
        if self.out.form == "jsonl":
            self._json({"event": event, "at": round(self.elapsed, 3), **facts})
        elif self.live:
            self._recent.append(f"{self.elapsed:6.1f}s  {safe_text(message)}")
        else:
            self.out.info(f"{self.elapsed:6.1f}s  {message}")

    def pin(self, event: str, message: str, **facts: Any) -> None:
        """Report an event whose message stays visible on the live screen."""
        self.pinned = message
        if not self.live:
            self.report(event, message, **facts)

    def progress(self, done: int, total: int, workers: Mapping[str, str], **counts: int) -> None:
        """Report progress.

        The live screen is redrawn on every call, whereas a line is printed at most every two seconds.
        """
        now = self.clock.steady()
        if self.live:
            self._draw(done, total, workers, counts)
        elif now - self._printed_at >= LINE_EVERY_US:
            self._printed_at = now
            self.report(
                "progress",
                " · ".join([f"{_bar(done, total, 20)} {done:,} of {total:,} jobs", *map(" ".join, workers.items())]),
                done=done,
                total=total,
                workers=dict(workers),
                **counts,
            )

    def _draw(self, done: int, total: int, workers: Mapping[str, str], counts: Mapping[str, int]) -> None:
        facts = " · ".join(f"{count:,} {word}" for word, count in counts.items())
        lines = [
            f"{_bar(done, total, WIDTH)} {done:,} of {total:,} jobs",
            f"  {facts}",
            *(f"  worker {name}  {state}" for name, state in workers.items()),
            f"  {self.pinned}",
            *self._recent,
        ]
        back = f"\x1b[{self._drawn}A" if self._drawn else ""
        self.out.stderr.write(back + "".join(f"\x1b[2K{line}\n" for line in lines))
        self.out.stderr.flush()
        self._drawn = max(self._drawn, len(lines))
        if len(lines) < self._drawn:
            self.out.stderr.write("\x1b[2K\n" * (self._drawn - len(lines)))

    def close(self, proof: Mapping[str, Any], lines: list[str]) -> None:
        """Print the final result on stdout."""
        if self.out.form == "jsonl":
            self._json({"event": "proof", "at": round(self.elapsed, 3), **proof})
        else:
            for line in lines:
                self.out.line(safe_text(line))

    def _json(self, record: Mapping[str, Any]) -> None:
        self.out.line(json.dumps(record, ensure_ascii=True))
        self.out.flush()


def _bar(done: int, total: int, width: int) -> str:
    full = width * done // max(total, 1)
    return "█" * full + "░" * (width - full)
