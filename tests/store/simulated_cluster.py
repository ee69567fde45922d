"""Simulate a cluster in one process, with an in-memory log and one replica for each connection.

The log injects faults. It lets another entry win a race, loses requests and replies, and delivers lost requests late. A
replica sees other writers' entries only when its connection reads, so every write starts on a replica that is as stale
as possible.

With `relayed=True`, enqueues and turns go through a relay, which is one more connection.
"""

from collections.abc import Generator
from contextlib import contextmanager
from functools import cache
from random import Random
from threading import RLock
from uuid import uuid4

import msgspec
from apsw import Connection

from relet.clock import Clock, ManualClock
from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.folder import HealthyTimes, NodeState
from relet.store.cluster.log import Entry, LoggedEntry, NoAnswer, NotSent, Queued, WriterTicket
from relet.store.cluster.relay_calls import RelayOutcome, RelayRequest
from relet.store.cluster.relay_client import RelayClient
from relet.store.cluster.relay_commit import RelayCommitter
from relet.store.cluster.replica import Replica
from relet.store.cluster.store import ClusterStore, LeaseWatch
from relet.store.cluster.writer import Writer
from relet.store.sqlite.driver import ApswDriver
from relet.store.sqlite.tx import SqliteTx
from tests.store.beds import Bed, Row, SqliteBed
from tests.support.sqlite import BEGINNING, made

FAULTS = ("overtaken",) * 4 + ("request lost", "answer lost", "request late") + ("",) * 13


class MemoryLog:
    """An in-memory implementation of `relet.store.cluster.log.Log`.

    An entry's revision equals its number. Random faults never hit a writer that has joined the writer queue.
    """

    def __init__(self, layout: int, seed: str | None) -> None:
        self.entries = [LoggedEntry(1, 1, Entry(0, b"", layout).encode())]
        self.faults: list[str] = []
        """The faults to inject into the next appends. Later appends get random faults if a seed was given."""
        self._rng = None if seed is None else Random(seed)
        self._late: list[tuple[int, bytes]] = []
        self._lock = RLock()

    def append(self, after: int, data: bytes, ticket: WriterTicket) -> LoggedEntry | Queued:
        with self._lock:
            while self._late:
                self._put(*self._late.pop())
            by_chance = self._rng.choice(FAULTS) if self._rng and not ticket.join_revision else ""
            fault = self.faults.pop(0) if self.faults else by_chance
            if fault == "overtaken":
                self._put(after, Entry(0, b"", Entry.decode(self.entries[-1].data).layout).encode())
            if fault == "request late":
                self._late.append((after, data))
            answer = None if fault.startswith("request") else self._put(after, data)
            if answer is None or fault == "answer lost":
                raise NoAnswer(fault)
            return answer

    def _put(self, after: int, data: bytes) -> LoggedEntry | Queued:
        if after != self.head():
            return Queued(self.head(), 1)
        self.entries.append(LoggedEntry(after + 1, after + 1, data))
        return self.entries[-1]

    def head(self) -> int:
        return len(self.entries)

    def entry_after(self, revision: int) -> LoggedEntry:
        return self.entries[revision]

    def join(self, ticket: WriterTicket) -> Queued:
        return Queued(self.head(), 1)

    def leave(self, ticket: WriterTicket) -> None:
        pass

    def release_memory(self) -> None:
        pass

    def close(self) -> None:
        pass


def _cloned(source: Connection, target: str) -> Replica:
    copy = Replica(ApswDriver(target))
    with copy.raw.backup("main", source, "main") as backup:
        backup.step()
    return copy


@cache
def _template_replica() -> Replica:
    copy = _cloned(made(), ":memory:")
    copy.mark("twin")
    return copy


class SimulatedNode(ClusterDbConnection):
    """A cluster connection that also acts as its own node and applies the log to its own replica."""

    def __init__(self, log: MemoryLog, number: int, clock: Clock) -> None:
        target = f"file:/twin-{uuid4().hex}?vfs=memdb"
        self.number, self.log, self.copy = number, log, _cloned(_template_replica().raw, target)
        # This saves some milliseconds in each test.
        self.copy._checked = self.copy.cookie(), self.copy.position().layout
        self.node_state: NodeState | None = NodeState(barrier=2)
        self.reads_lag = False
        self.has_relay = False
        self.contended_at: int | None = None
        """None means that other nodes write all the time."""
        super().__init__("cluster:///twin", lambda: ApswDriver(target), clock, "twin", Writer(log, self))
        self.follow()

    def state(self) -> NodeState | None:
        if self.node_state is None or not self.has_relay:
            return self.node_state
        now = self.clock.steady()
        contended_at = now if self.contended_at is None else self.contended_at
        return self.node_state._replace(relay=1, relay_known_at=now, contended_at=contended_at)

    def note_contention(self, now: int) -> None:
        if self.contended_at is not None:
            self.contended_at = now

    def healthy_times(self) -> HealthyTimes:
        return HealthyTimes(0, 0)

    def follow(self) -> None:
        if not self.in_long_transaction:
            for one in self.log.entries[self.copy.position().number :]:
                self.copy.apply(one, Entry.decode(one.data))

    def position(self):
        self.follow()
        return super().position()

    @contextmanager
    def read(self) -> Generator[SqliteTx]:
        if not self.reads_lag:
            self.follow()
        with super().read() as tx:
            yield tx


class SimulatedRelay:
    """A relay and the transport to it, which can lose a request or its reply. Each request is a group of its own."""

    def __init__(self, db: SimulatedNode) -> None:
        self.committer = RelayCommitter(db, "")
        self.faults: list[str] = []
        """The faults of the next requests: "not sent", "request late", "answer lost" or "interrupted"."""
        self.outcomes: list[RelayOutcome] = []
        self._late: list[RelayRequest] = []
        self._lock = RLock()

    def post(self, node: int, body: bytes) -> bytes:
        request = msgspec.msgpack.decode(body, type=RelayRequest)
        with self._lock:
            fault = self.faults.pop(0) if self.faults else ""
            if fault == "not sent":
                raise NotSent(fault)
            if fault in ("request late", "interrupted"):
                self._late.append(request)
                raise KeyboardInterrupt if fault == "interrupted" else NoAnswer(fault)
            (reply,) = self.committer.commit([request])
            self.outcomes.append(reply.outcome)
            if fault == "answer lost":
                raise NoAnswer(fault)
            return msgspec.msgpack.encode(reply)

    def deliver_late_requests(self) -> list[RelayOutcome]:
        late, self._late = self._late, []
        return [reply.outcome for reply in self.committer.commit(late)]

    def close(self) -> None:
        pass


class ClusterBed(Bed):
    """A simulated cluster as a test database. Closing it asserts that all replicas are equal."""

    tables = SqliteBed.tables

    def __init__(self, seed: str | None = None, *, relayed: bool = False) -> None:
        super().__init__("cluster:///twin")
        self.clock = ManualClock(BEGINNING)
        self.log = MemoryLog(_template_replica().position().layout, seed)
        self._nodes: list[SimulatedNode] = []
        self._lock = RLock()
        self._own = self.db()
        self._leases = LeaseWatch(self._own, self.clock.boot())
        self.relay = SimulatedRelay(self.db()) if relayed else None

    def db(self) -> SimulatedNode:
        """Add a node and return its connection."""
        with self._lock:
            self._nodes.append(SimulatedNode(self.log, len(self._nodes), self.clock))
            return self._nodes[-1]

    def _open(self) -> ClusterStore:
        return self.store_on(self.db())

    def store_on(self, db: SimulatedNode) -> ClusterStore:
        db.has_relay = self.relay is not None
        return ClusterStore(db, "", self.relay and RelayClient(db, self.relay))

    def close(self) -> None:
        super().close()
        digests = set()
        for db in self._nodes:
            db.close()
            db.follow()
            digests.add(db.copy.digest())
            db.copy.close()
        assert len(digests) == 1, "the copies differ"

    def rows(self, sql: str) -> list[Row]:
        def run() -> list[Row]:
            with self._own.write() as tx:
                return tx.driver.execute(sql.replace("relet.", "relet_"))

        self._own.follow()
        if sql.startswith("select"):
            return self._own.copy.driver.execute(sql.replace("relet.", "relet_"))
        return self._own.repeat(run)

    def save(self) -> None:
        self._saved_at = self._wall()
        self._saved = {table: self.rows(f"select * from relet.{table}") for table in self.tables}

    def restore(self) -> None:
        self.clock.advance(self._saved_at - self._wall())
        with self._own.long_transaction() as tx:
            for table, rows in self._saved.items():
                tx.driver.execute(f"delete from relet_{table}")
                for row in rows:
                    tx.driver.execute(f"insert into relet_{table} values ({', '.join('?' * len(row))})", row)
        for db in self._nodes:
            db.follow()

    def literal(self, some_id: bytes) -> str:
        return f"x'{some_id.hex()}'"

    def _wall(self) -> int:
        return self.clock.now()

    def advance(self, us: int) -> None:
        self._leases.check(0)
        self.clock.advance(us)
        self._leases.check(us)

    def jump(self, us: int) -> None:
        self.clock.jump(us)
