"""The job queue systems that are compared, and their configuration."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Runtime = Literal["relet", "python", "node"]
Store = Literal["postgresql", "sqlite", "redis", "rabbitmq"]


@dataclass(frozen=True)
class System:
    """One job queue on one database engine, as it is measured in the comparison.

    `unfinished` is an SQL query that returns whether the store still has jobs to run or to settle. `consumer` is the
    project's own worker command, if that must be used. `packages` lists the packages whose versions are reported.
    """

    name: str
    title: str
    runtime: Runtime
    store: Store
    adapter: str
    unfinished: str
    configuration: str
    packages: tuple[str, ...] = ()
    consumer: tuple[str, ...] = ()
    variables: tuple[tuple[str, str], ...] = ()
    """The environment variables of its processes. `{url}` in a value stands for the store's URL."""
    server_flags: tuple[str, ...] = ()
    """The flags of its Redis server."""
    round_trip_ms: float = 0
    """How much longer a round trip to its server takes than on loopback."""
    commit: str = ""
    """The commit of Relet that it runs, if that is not the working tree."""

    @property
    def baseline(self) -> str:
        """The name of the Relet system on the same database engine, which is the baseline for this one."""
        return f"relet-{self.store}"


SYSTEMS = (
    System(
        "relet-postgresql",
        "Relet, PostgreSQL",
        "relet",
        "postgresql",
        "with_relet",
        "select exists (select from relet.ready) or exists (select from relet.running)",
        "`slots=1000`, `turn_size=500`",
        ("relet", "psycopg", "uvloop"),
    ),
    System(
        "pgqueuer",
        "PGQueuer",
        "python",
        "postgresql",
        "with_pgqueuer",
        "select exists (select from pgqueuer)",
        "asyncpg, `batch_size=500`, `pgq autovac` applied, uvloop",
        ("pgqueuer", "asyncpg", "uvloop"),
    ),
    System(
        "procrastinate",
        "Procrastinate",
        "python",
        "postgresql",
        "with_procrastinate",
        "select exists (select from procrastinate_jobs where status in ('todo', 'doing'))",
        "psycopg (binary), `concurrency=20`, a pool of 21 connections",
        ("procrastinate", "psycopg"),
    ),
    System(
        "graphile-worker",
        "Graphile Worker",
        "node",
        "postgresql",
        "with_graphile",
        "select exists (select from graphile_worker._private_jobs)",
        "`concurrentJobs: 24`, `maxPoolSize: 25`, `localQueue: { size: 500 }`, `completeJobBatchDelay: 0`",
        ("graphile-worker", "pg"),
    ),
    System(
        "pg-boss",
        "pg-boss",
        "node",
        "postgresql",
        "with_pgboss",
        "select exists (select from pgboss.job where state < 'completed')",
        "`batchSize: 500`, `localConcurrency: 2`, `burstWhenBatchFull`, `notify` and `useListenNotify`",
        ("pg-boss", "pg"),
    ),
    System(
        "relet-sqlite",
        "Relet, SQLite",
        "relet",
        "sqlite",
        "with_relet",
        "select exists (select 1 from relet_ready) or exists (select 1 from relet_running)",
        "`slots=1000`, `turn_size=500`, full sync (default)",
        ("relet", "apsw", "uvloop"),
    ),
    System(
        "huey",
        "Huey, SQLite",
        "python",
        "sqlite",
        "with_huey",
        "select exists (select 1 from task)",
        "`SqliteHuey(fsync=True)`, WAL (default), `huey_consumer -w 1 -k thread`",
        ("huey",),
        ("huey_consumer", "with_huey.huey", "-w", "1", "-k", "thread", "-q"),
    ),
)
PEERS = tuple(system.name for system in SYSTEMS if system.runtime != "relet")


def select_systems(names: list[str]) -> list[System]:
    """Return the named systems together with their Relet baselines. Raises ValueError for an unknown name."""
    unknown = sorted(set(names) - set(PEERS))
    if unknown:
        raise ValueError(f"no such peer: {', '.join(unknown)} (choose from {', '.join(PEERS)})")
    needed = {system.baseline for system in SYSTEMS if system.name in names}
    return [system for system in SYSTEMS if system.name in needed | set(names)]
