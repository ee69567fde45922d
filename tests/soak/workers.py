"""The worker processes of the soak test: ordinary `relet worker` commands, restarted when they exit."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import psutil

from tests.soak.ledger import DIRECTORY_VARIABLE
from tests.support import warm

ROOT = Path(__file__).parents[2]
LEASE_S = 2.0
SETTINGS = {"LEASE": "2s", "HEARTBEAT": "500ms", "POLL": "200ms", "SLOTS": "12", "GRACE": "5s", "CANCEL_GRACE": "1s"}


@dataclass
class WorkerProcess:
    """One worker process."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path
    stopped: bool = False
    terminated: bool = False
    """Whether the worker was sent SIGTERM."""

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def gone(self) -> bool:
        return self.process.poll() is not None

    @property
    def ready(self) -> bool:
        """Whether the worker has started working. Before that, SIGTERM kills it without a drain."""
        return any("{" in line for line in self.log.read_text(errors="replace").splitlines())


@dataclass
class WorkerPool:
    """The set of worker processes, with statistics on how earlier ones exited."""

    url: str
    place: Path
    size: int
    outage_grace: str = "0"
    members: dict[str, WorkerProcess] = field(default_factory=dict[str, WorkerProcess])
    started: int = 0
    deaths: Counter[str] = field(default_factory=Counter[str])
    """Number of exits by cause: killed, drained, killed by a poison job, or unexpected."""
    killed: set[int] = field(default_factory=set[int])
    errors: list[str] = field(default_factory=list[str])

    def fill(self) -> None:
        """Start every worker that is not running."""
        for name in (f"worker-{n}" for n in range(self.size)):
            member = self.members.get(name)
            if member is not None and member.gone:
                self._note(member)
            if member is None or member.gone:
                self.members[name] = self._start(name)

    def _note(self, member: WorkerProcess) -> None:
        status = member.process.returncode
        if member.pid in self.killed:
            self.deaths["killed"] += 1
        elif member.terminated and status in (0, 75):  # 75: it released jobs after the grace period
            self.deaths["drained"] += 1
        elif member.terminated and status == -signal.SIGTERM and not member.ready:
            self.deaths["not_begun"] += 1
        elif status == -signal.SIGKILL:
            self.deaths["poisoned"] += 1
        else:
            self.deaths["else"] += 1
            last = member.log.read_text(errors="replace").splitlines()[-3:]
            self.errors.append(f"worker {member.name} ended with status {status}: {last}")

    def _start(self, name: str) -> WorkerProcess:
        self.started += 1
        log = self.place / f"{self.started:04}-{name}.log"
        with log.open("wb") as stderr:
            process = warm.Popen(
                [sys.executable, "-m", "relet", "worker", "-A", "tests.soak.tasks:app", "--url", self.url],
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                env=environment(
                    self.url,
                    self.place,
                    RELET_WORKER=name,
                    RELET_LOG_FORMAT="json",
                    RELET_OUTAGE_GRACE=self.outage_grace,
                ),
                start_new_session=True,
            )
        return WorkerProcess(name, process, log)

    def living(self) -> list[WorkerProcess]:
        """Return the workers that are running and are neither frozen nor draining."""
        return [m for m in self.members.values() if not (m.gone or m.stopped or m.terminated)]

    def kill(self, member: WorkerProcess) -> None:
        """Kill the worker with SIGKILL and wait for it."""
        self.killed.add(member.pid)
        member.process.kill()
        member.process.wait()

    def shut_down(self) -> None:
        """Send SIGTERM to all workers and wait for them to drain. An unexpected exit status is recorded as an error."""
        for member in self.members.values():
            if not member.gone:
                member.terminated = True
                member.process.send_signal(signal.SIGCONT)
                member.process.terminate()
        for member in self.members.values():
            try:
                member.process.wait(30)
            except subprocess.TimeoutExpired:
                self.errors.append(f"worker {member.name} did not drain within 30 s")
                member.process.kill()
                member.process.wait()
            self._note(member)
        self.members.clear()

    def events(self) -> Counter[str]:
        """Count the events in all worker logs, by name."""
        counts: Counter[str] = Counter()
        for log in self.place.glob("*-worker-*.log"):
            for line in log.read_text(errors="replace").splitlines():
                try:
                    event = msgspec.json.decode(line[max(line.find("{"), 0) :], type=dict[str, object])
                except msgspec.MsgspecError:
                    continue
                counts[str(event.get("event", ""))] += 1
        return counts


def running(variable: str, *beginnings: str) -> list[str]:
    """Describe the processes on this host whose environment `variable` starts with one of `beginnings`."""
    found: list[str] = []
    for process in psutil.process_iter(["cmdline", "environ"]):
        environ: dict[str, str] = process.info["environ"] or {}
        if environ.get(variable, "").startswith(beginnings):
            found.append(f"process {process.pid}: {process.info['cmdline']}")
    return found


def environment(url: str, place: Path, **more: str) -> dict[str, str]:
    """Return the environment for the processes of the soak test."""
    own = {key: value for key, value in os.environ.items() if not key.startswith("RELET_")}
    settings = {f"RELET_{name}": value for name, value in SETTINGS.items()}
    return (
        own
        | settings
        | {"RELET_URL": url, "RELET_LOCK_DIR": str(place / "locks"), DIRECTORY_VARIABLE: str(place), **more}
    )
