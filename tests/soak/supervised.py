"""Soak test of workers under `relet up`, whose supervisor is killed repeatedly at random moments."""

from __future__ import annotations

import json
import random
import signal
import subprocess
import sys
import time
from contextlib import suppress

import psutil

from relet.errors import ReletError
from relet.supervise.strays import MARK
from tests.soak.checker import Fault
from tests.soak.faults import Faults, now_us
from tests.soak.workers import ROOT, WorkerPool, WorkerProcess, environment, running

GONE_S = 6.0
"""Time within which the children of a killed supervisor must exit. Orphaned workers get 2 s to finish their jobs."""


class SupervisedPool(WorkerPool):
    """Run all workers under one supervisor, and replace the supervisor when it exits."""

    def fill(self) -> None:
        """Start a supervisor if none is running."""
        before = self.members.get("supervisor")
        if before is None or before.gone:
            if before is not None:
                self._note(before)
            self.members["supervisor"] = self._start_supervisor()

    def _start_supervisor(self) -> WorkerProcess:
        self.started += 1
        shared = {"app": "tests.soak.tasks:app", "max_restarts": 10_000, "exp_backoff_restart_delay": "20ms"}
        sections = [f"[up.worker-{n}]\nworker = 'worker-{n}'\n" for n in range(self.size)]
        keys = "\n".join(f"{key} = {json.dumps(value)}" for key, value in shared.items())
        (self.place / "relet.toml").write_text(f"[up]\n{keys}\n{''.join(sections)}")
        log = self.place / f"{self.started:04}-worker-supervisor.log"
        with log.open("wb") as stderr:
            process = subprocess.Popen(
                [sys.executable, "-m", "relet", "up"],
                cwd=self.place,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                env=environment(self.url, self.place, RELET_LOG_FORMAT="json", PYTHONPATH=f"{ROOT / 'src'}:{ROOT}"),
                start_new_session=True,
            )
        return WorkerProcess("supervisor", process, log)


class SupervisorFaults(Faults):
    """Kill the supervisor or one of its workers."""

    def __init__(self, crew: SupervisedPool, rng: random.Random) -> None:
        super().__init__(crew, rng, None)
        self._dead: list[tuple[float, int]] = []
        """The (time, PID) of killed supervisors whose children may still be running."""

    def step(self) -> None:
        """Check for leftover processes, then possibly kill the supervisor or a worker."""
        self._check_for_strays()
        for member in self._crew.living():
            held = {job: epoch for worker in _workers(member) for job, epoch in self._held(worker.pid).items()}
            if not held and self._rng.random() < 0.7:
                continue  # usually wait until the workers hold jobs
            if self._rng.random() < 0.7:
                self._crew.kill(member)
                self.counts["kills"] += 1
                self.done.append(Fault("kill", now_us(), held))
                self._dead.append((time.monotonic(), member.pid))
            else:
                self._kill_worker(member)

    def finish(self) -> None:
        """Wait until every killed supervisor has been checked for leftover processes."""
        while self._dead:
            time.sleep(0.2)
            self._check_for_strays()
        super().finish()

    def _kill_worker(self, member: WorkerProcess) -> None:
        with suppress(psutil.Error, ReletError):
            if workers := _workers(member):
                victim = self._rng.choice(workers)
                # read first, as another worker reclaims them within milliseconds
                held = self._held(victim.pid)
                victim.send_signal(signal.SIGKILL)
                self.counts["worker_kills"] += 1
                self.done.append(Fault("worker_kill", now_us(), held))

    def _check_for_strays(self) -> None:
        due = [pid for at, pid in self._dead if time.monotonic() - at > GONE_S]
        self._dead = [(at, pid) for at, pid in self._dead if pid not in due]
        strays = running(MARK, *(f"{pid}-" for pid in due)) if due else []
        self.counts["orphaned_processes"] += len(strays)
        self._crew.errors += [f"outlived its supervisor: {process}" for process in strays]


def _workers(member: WorkerProcess) -> list[psutil.Process]:
    """Return the worker processes of a supervisor."""
    with suppress(psutil.Error):
        return [child for child in psutil.Process(member.pid).children() if "worker" in child.cmdline()]
    return []
