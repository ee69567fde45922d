"""The store of a cluster, which is the SQLite store running on this node's copy of the database.

Each method is retried if its write conflicts with a write by another node.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from inspect import getattr_static, isfunction
from typing import Any, TypeVar

from msgspec.structs import replace

from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.port.rows import JobRow
from relet.store.port.store import Insights
from relet.store.port.values import SessionInfo
from relet.store.sqlite.insights import SqliteInsights
from relet.store.sqlite.store import SqliteStore

T = TypeVar("T")


def host_prefix(node: int) -> str:
    """Return the prefix, such as "node2/", that workers on this cluster node put before their host name."""
    return f"node{node}/"


def _retry_when_overtaken(cls: type[T]) -> type[T]:
    """Make every method of the class, including private ones, retry after a write conflict with another node.

    If method `a` calls method `b` and the transaction in `b` has a conflict, only `b` runs again. Transactions that `a`
    has already committed are therefore never repeated. See `ClusterDbConnection.repeat`.
    """

    def wrap(method: Callable[..., object]) -> Callable[..., object]:
        @wraps(method)
        def call(self: Any, /, *args: object, **kwargs: object) -> object:
            return self._db.repeat(lambda: method(self, *args, **kwargs))

        return call

    for name in dir(cls):
        if (
            not name.startswith("__")
            and name not in _NO_TRANSACTION
            and isfunction(method := getattr_static(cls, name))
        ):
            setattr(cls, name, wrap(method))
    return cls


_NO_TRANSACTION = ("close", "delays", "interrupt", "set_give_way_check", "raise_if_caller_holds_lock")
"""The store methods that are exempt from the automatic retry after a write conflict between nodes.

The retry code is not safe for them, because one thread may call them while another is using the connection.
"""


@_retry_when_overtaken
class ClusterStore(SqliteStore):
    """A store for a cluster, with one connection to this machine's copy of the database."""

    def __init__(self, db: ClusterDbConnection, notifier_name: str) -> None:
        super().__init__(db, lambda: notifier_name)
        self._replica = db

    def open_session(self, info: SessionInfo, lease_us: int) -> int:
        host = host_prefix(self._replica.writer.node.number) + info.host
        return super().open_session(replace(info, host=host), lease_us)

    def _refuse_other_host(self, info: SessionInfo) -> None:
        """Do nothing, because a cluster allows workers on several hosts.

        The SQLite base class refuses workers on other hosts. In a cluster, each node has its own database file.
        """

    @property
    def insights(self) -> Insights:
        return ClusterInsights(self._replica)


@_retry_when_overtaken
class ClusterInsights(SqliteInsights):
    """Statistics and health queries on this node's copy of the database, which may lag by a few milliseconds."""

    def __init__(self, db: ClusterDbConnection) -> None:
        super().__init__(db)
        self._node = db.writer.node
        self._replica = db

    def catch_up(self) -> bool:
        self._replica.confirm_reads()
        return True

    def job(self, job_id: bytes) -> JobRow | None:
        """Return a job, or None if it does not exist.

        Before returning None, this node catches up with the cluster. A wrong None could make the caller enqueue the job
        twice.
        """
        if (row := super().job(job_id)) is not None:
            return row
        self.catch_up()
        return super().job(job_id)

    def engine_facts(self) -> dict[str, Any]:
        """Return SQLite's diagnostic details, plus these entries about the cluster.

        - `node`: this node's number.
        - `obstacle`: why this node refuses writes, if it does. Its data may then be out of date.
        - `healthy_times`: when this node and the whole cluster were last healthy.
        """
        state = self._node.state()
        facts = super().engine_facts()
        return facts | {
            "engine": "cluster",
            "version": f"of SQLite {facts['version']}",
            "durable": True,
            "durability": "a write is on the disks of two nodes before it is acknowledged",
            "node": self._node.number,
            "obstacle": "is not running" if state is None else state.obstacle,
            "healthy_times": self._node.healthy_times(),
        }
