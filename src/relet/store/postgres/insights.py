"""Read PostgreSQL's schema version, durability settings, size and connection statistics."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import psycopg

from relet.errors import Contended
from relet.store.postgres.db_connection import PostgresDbConnection
from relet.store.postgres.migrate import version as schema_version
from relet.store.relational.insights import RelationalInsights

_PROBE = "doctor"
"""The payload of the NOTIFY with which `relet doctor` tests notifications.

No worker has this id, so the test does not wake any worker.
"""


class PostgresInsights(RelationalInsights):
    """The store's read-only queries, extended with facts about PostgreSQL."""

    def __init__(self, db: PostgresDbConnection) -> None:
        super().__init__(db)
        self._postgres = db

    def schema(self) -> tuple[int, int]:
        return schema_version(self._postgres)

    def engine_facts(self) -> dict[str, Any]:
        """Return facts about the server for `relet doctor`.

        The keys are `engine`, `version`, `durable`, `durability`, `size_bytes`, `connections`, `max_connections`,
        `role_limit` and `role_connections` (the role's own limit or None, and its use of it),
        `oldest_transaction_us`, `missing_privileges`, `pooled`, `listen` (whether notifications reach this connection),
        `notifications_percent` (how full the server's notification queue is), `logical_replication` (whether it covers
        the jobs) and `has_alembic` (whether Alembic's version table is in the same database). For a pooler,
        `keeps_statements` and `has_listen_url` tell whether statements stay prepared and whether `listen_url` is set.
        `oldest_snapshot` and `public_access` are the results of the statements that are named after them.
        """
        can_listen = self._receives_notifications()
        with self._postgres.read() as tx:
            keeps_statements = tx.wire.keeps_statements
            role_limit, role_connections = tx.all("engine_role_limit")[0]
            version, commit, fsync, size, max_connections, connections, oldest_us, queue_percent = tx.all(
                "engine_facts"
            )[0]
            missing_privileges = [
                privilege for (privilege,) in tx.all("engine_lacks", schema=self._postgres.address.schema)
            ]
            oldest_snapshot = next(iter(tx.all("engine_oldest_snapshot")), None)
            public_access = tx.all("engine_public_access", schema=self._postgres.address.schema)
            has_alembic = tx.all("catalog_has_alembic")[0][0]
            is_replicated = tx.all("engine_is_replicated")[0][0]
        return {
            "engine": "postgresql",
            "version": version,
            "durable": commit != "off" and fsync == "on",
            "durability": f"synchronous_commit = {commit}, fsync = {fsync}",
            "size_bytes": size,
            "connections": connections,
            "max_connections": max_connections,
            "role_limit": role_limit,
            "role_connections": role_connections,
            "oldest_transaction_us": oldest_us,
            "oldest_snapshot": oldest_snapshot,
            "public_access": public_access,
            "missing_privileges": missing_privileges,
            "pooled": self._postgres.pooled,
            "keeps_statements": keeps_statements,
            "has_listen_url": self._postgres.address.listen is not None,
            "listen": can_listen,
            "notifications_percent": queue_percent,
            "logical_replication": bool(is_replicated),
            "has_alembic": bool(has_alembic),
        }

    def _receives_notifications(self) -> bool:
        db = self._postgres
        if not db.listen():
            return False
        db.take_notifications()
        channel = f"relet_{db.address.schema}"
        with suppress(Contended), db.translating_errors():  # The server's notification queue may be full.
            db.wire.command(f"notify \"{channel}\", '{_PROBE}'".encode())
        if db.pooled and (listening := db.listening_wire) is not None:
            with suppress(psycopg.Error):  # An empty query makes the server deliver any pending notifications.
                listening.command(b"select")
        return bool(db.take_notifications())
