"""What is done to the workers, and what is seen of it in the store and in the ledger."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from relet.cli.demo.crew import Crew
from relet.cli.demo.stage import Stage
from relet.cli.demo.workload import Effect
from relet.errors import Contended
from relet.runtime.clock import SECOND, SystemClock, pause
from relet.store.open import sqlite_file
from relet.store.port.records import uuid_of
from relet.store.port.rows import LeaseRow
from relet.store.port.store import Store
from relet.store.sqlite.open import visiting

PATIENCE_US = 12 * SECOND
"""Four leases: more than a paused worker has."""
REFUSED = "job.fenced"
"""The event with which a worker tells that the store refused what it wrote late."""


@dataclass
class Kill:
    """A worker that was killed while it held jobs, and what the next run of one of them was."""

    at: int
    fences: dict[str, int]
    """Of each job that it held (by idempotency key), the fencing token."""
    rerun: Effect | None = None

    def look(self, ledger: list[Effect]) -> bool:
        """True once a run of one of its jobs, by a later claim, is in the ledger."""
        again = [e for e in ledger if e.fence > self.fences.get(e.key, 2**62) and e.at >= self.at]
        self.rerun = min(again, key=lambda effect: effect.at, default=None)
        return self.rerun is not None

    @property
    def seconds(self) -> float | None:
        """From the kill to that run."""
        return None if self.rerun is None else (self.rerun.at - self.at) / SECOND


@dataclass
class Acts:
    """All that was done so far."""

    store: Store
    crew: Crew
    stage: Stage
    clock: SystemClock = field(default_factory=SystemClock)
    kills: list[Kill] = field(default_factory=list[Kill])
    pauses: int = 0

    @property
    def refused(self) -> int:
        """Late writes that the store refused, as the workers have told."""
        return self.store.insights.event_counts().get(REFUSED, 0)

    def kill(self) -> bool:
        """SIGKILL to the busiest worker. False: none is at anything at this moment."""
        busiest = self._busiest()
        if busiest is None:
            return False
        worker, pid, session_id = busiest
        self._stop(pid)  # so that it is still at them when it is killed
        fences = {str(uuid_of(lease.job_id)): lease.epoch for lease in self._held(session_id)}
        if not fences:
            self.crew.resume(pid)
            return False
        self.kills.append(Kill(self.clock.now(), fences))
        self.crew.kill(pid)
        words = f"kill -9 to worker {worker} (process {pid}), which holds {len(fences)} jobs"
        self.stage.tell("kill", words, worker=worker, pid=pid, held=len(fences))
        return True

    def pause(self) -> bool:
        """Stop a worker that holds jobs until its lease is over and its jobs are let to others; then let it go on."""
        busiest = self._busiest()
        if busiest is None:
            return False
        worker, pid, session_id = busiest
        self._stop(pid)
        self.pauses += 1
        self.stage.tell("pause", f"SIGSTOP to worker {worker}: it does not know that time passes", worker=worker)
        return self._outlast(worker, pid, session_id)

    def _busiest(self) -> tuple[str, int, bytes] | None:
        """The worker that holds most jobs now: its name, its process, its session."""
        names = {slot.pid: slot.name for slot in self.crew.workers()}
        busy = [one for one in self.store.insights.sessions() if one.held and one.live and one.pid in names]
        found = max(busy, key=lambda session: session.held, default=None)
        return None if found is None else (names[found.pid], found.pid, found.id)

    def _held(self, session_id: bytes) -> list[LeaseRow]:
        return [lease for lease in self.store.insights.leases() if lease.session_id == session_id]

    def _stop(self, pid: int) -> None:
        """SIGSTOP, but not in the middle of a write: SQLite has one writer, and a writer that stands still holds up all."""
        file = sqlite_file(self.crew.url)
        self.crew.pause(pid)
        while not _stands_still(pid) or (file is not None and not _free(self.crew.url, str(file))):
            self.crew.resume(pid)
            pause(5_000)
            self.crew.pause(pid)

    def _outlast(self, worker: str, pid: int, session_id: bytes) -> bool:
        """True if it was seen that what it wrote late was refused."""
        before = self.refused
        if self._until(lambda: all(session.id != session_id for session in self.store.insights.sessions())):
            words = f"The lease of worker {worker} is over; its jobs were let again"
            self.stage.tell("lapse", words, worker=worker)
        self.crew.resume(pid)
        if self._until(lambda: self.refused > before):
            refused = self.refused - before
            words = f"SIGCONT: worker {worker} goes on, and {refused} late writes are refused"
            self.stage.tell("refused", words, worker=worker, refused=refused)
            return True
        self.stage.tell("again", f"Worker {worker} had nothing to write late; it is tried again", worker=worker)
        return False

    def _until(self, reached: Callable[[], bool]) -> bool:
        """False: it was not reached in time."""
        deadline = self.clock.steady() + PATIENCE_US
        while not reached():
            if self.clock.steady() > deadline:
                return False
            pause(50_000)
        return True


def _stands_still(pid: int) -> bool:
    """Wait until each thread has heard of the stop: one that is inside the kernel may still take a lock on its way there."""
    tasks = Path(f"/proc/{pid}/task")
    for _ in range(100):
        try:
            states = {(task / "stat").read_text().rpartition(")")[2].split()[0] for task in tasks.iterdir()}
        except OSError:  # no such system, or the process is gone
            pause(50_000)
            return True
        if states <= {"T", "t"}:
            return True
        pause(2_000)
    return False


def _free(url: str, file: str) -> bool:
    """True when the writer's place is free: nobody holds it for longer than a moment."""
    try:
        with visiting(url, Path(file)) as probe:
            probe.execute("pragma busy_timeout = 100")
            probe.execute("begin immediate")
            probe.execute("rollback")
    except Contended:
        return False
    return True
