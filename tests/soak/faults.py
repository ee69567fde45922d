"""Inject random faults into workers and the store, and record which jobs the affected worker held."""

# apsw's type stubs leave the types of bindings unknown.
# pyright: reportUnknownMemberType=false
from __future__ import annotations

import random
import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from uuid import UUID

import apsw

from relet.errors import ReletError, StoreError
from relet.store.open import open_store
from relet.store.port.store import Store
from tests.soak.checker import Fault
from tests.soak.workers import LEASE_S, WorkerPool, WorkerProcess
from tests.support.freezing import stop, writable
from tests.support.postgres import PostgresServer


class Faults:
    """Inject random faults, one for each call of `step`."""

    def __init__(self, crew: WorkerPool, rng: random.Random, server: PostgresServer | None) -> None:
        self.done: list[Fault] = []
        self.counts: Counter[str] = Counter()
        self._crew = crew
        self._rng = rng
        self._server = server
        self._store: Store | None = None
        self._file = None if server else crew.url.removeprefix("sqlite:///")
        self._resume: list[tuple[float, WorkerProcess]] = []

    def step(self) -> None:
        """Resume workers that have been frozen long enough, then try to inject a new fault."""
        now = time.monotonic()
        for at, member in tuple(self._resume):
            if at <= now:
                self._unfreeze(member)
                self._resume.remove((at, member))
        acts: dict[Callable[[], None], int] = {self._kill: 40, self._stop: 25, self._term: 15, self._store_fault: 12}
        with suppress(ReletError):  # the store may be down right now, so skip this fault
            self._rng.choices(list(acts), list(acts.values()))[0]()

    def finish(self) -> None:
        """Resume all frozen workers and make sure that the server is running."""
        for _, member in self._resume:
            self._unfreeze(member)
        self._resume.clear()
        if self._server is not None:
            self._server.start()
        if self._store is not None:
            self._store.close()
            self._store = None

    def _victim(self) -> WorkerProcess | None:
        """Choose a running worker, but never the last one."""
        living = self._crew.living()
        return self._rng.choice(living) if len(living) > 1 else None

    def _kill(self) -> None:
        victim = self._victim()
        if victim is not None:
            self._crew.kill(victim)
            self.counts["kills"] += 1
            self.done.append(Fault("kill", now_us(), self._held(victim.pid)))

    def _stop(self) -> None:
        victim = self._victim()
        if victim is None or self._resume:
            return
        if not self._freeze(victim):
            return
        victim.stopped = True
        self.counts["stops"] += 1
        self._resume.append((time.monotonic() + LEASE_S + self._rng.uniform(0.5, 2.0), victim))
        self.done.append(Fault("stop", now_us(), self._held(victim.pid)))

    def _freeze(self, victim: WorkerProcess) -> bool:
        """Freeze the worker with SIGSTOP, but not during a SQLite write, whose lock would block all workers."""
        for _ in range(50):
            stop(victim.pid)
            if self._file is None or writable(self._file):
                return True
            victim.process.send_signal(signal.SIGCONT)
            time.sleep(0.005)
        return False

    @staticmethod
    def _unfreeze(member: WorkerProcess) -> None:
        member.stopped = False
        if not member.gone:
            member.process.send_signal(signal.SIGCONT)

    def _term(self) -> None:
        victim = self._victim()
        if victim is not None:
            victim.terminated = True
            victim.process.terminate()
            self.counts["terms"] += 1

    def _store_fault(self) -> None:
        if self._server is not None:
            self._restart(self._server)
        elif self._file is not None:
            self._hold_the_writer(self._file)

    def _restart(self, server: PostgresServer) -> None:
        how = self._rng.choice(["kill", "kill", "immediate", "fast"])
        if how == "kill":
            server.kill()
        else:
            server.stop(immediate=how == "immediate")
        time.sleep(self._rng.uniform(0, 0.8 if self._crew.outage_grace == "0" else 2 * LEASE_S))
        server.start()
        self.counts["store_restarts"] += 1

    def _hold_the_writer(self, file: str) -> None:
        """Act as another program that holds a write transaction open or vacuums the file."""
        connection = apsw.Connection(file)
        connection.set_busy_timeout(3000)
        try:
            with suppress(apsw.BusyError):
                if self._rng.random() < 0.5:
                    connection.execute("begin immediate")
                    time.sleep(self._rng.uniform(0.1, 0.6))
                    connection.execute("rollback")
                else:
                    connection.execute("vacuum")
                self.counts["store_holds"] += 1
        finally:
            connection.close()

    def _held(self, pid: int) -> dict[str, int]:
        """Return the claim numbers of the jobs that the process holds, by job id.

        The result is complete once the process is killed or frozen, because it cannot claim any more.
        """
        if self._store is None:
            self._store = open_store(self._crew.url)
        with suppress(StoreError):  # this call discards a connection from before the last server restart
            self._store.now()
        insights = self._store.insights
        sessions = {row.id for row in insights.sessions() if row.pid == pid}
        return {str(UUID(bytes=row.job_id)): row.epoch for row in insights.leases() if row.session_id in sessions}


def now_us() -> int:
    return time.time_ns() // 1000
