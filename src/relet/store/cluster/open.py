"""Open this machine's copy of the cluster's database, without creating or migrating it."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from ssl import SSLContext

from relet.errors import StoreUnavailable
from relet.runtime.clock import Clock, SystemClock
from relet.store.cluster.channel import tls_context
from relet.store.cluster.config import Cluster, locate
from relet.store.cluster.db_connection import ClusterDbConnection
from relet.store.cluster.etcd import Etcd
from relet.store.cluster.etcd_log import EtcdLog
from relet.store.cluster.folder import NodeFolder
from relet.store.cluster.relay_client import HttpsTransport, RelayClient
from relet.store.cluster.replica import connect
from relet.store.cluster.store import ClusterStore
from relet.store.cluster.writer import Writer
from relet.store.db.tables import check
from relet.store.sqlite.driver import Driver
from relet.store.sqlite.file_identity import WatchedFile
from relet.store.sqlite.migrate import intact_version


class _WatchedReplica(WatchedFile):
    def prepare_reopening(self, unfinished_jobs: int) -> None:
        """Do nothing. A plain SQLite store warns here that its file was deleted, but a cluster node loses no jobs.

        The node downloads a new copy of the database.
        """


def open_cluster(url: str, clock: Clock, folder: Path | None = None) -> ClusterStore:
    """Open the store of a `cluster:///` URL. Raises SettingsError, StoreUnavailable or SchemaMismatch."""
    cluster = locate(url, folder)
    node = cluster.local_folder()
    transport = HttpsTransport(cluster, _tls_context(node))
    db = open_connection(cluster, node, clock, url)
    try:
        with db.read() as tx:
            check("sqlite", *intact_version(tx.driver.execute, url), url)
    except BaseException:
        db.close()
        raise
    return ClusterStore(db, node.notifier_name, RelayClient(db, transport))


def local_connection(cluster: Cluster) -> closing[ClusterDbConnection]:
    """Return a connection to the local replica for use in a `with` block. The schema version is not checked."""
    return closing(open_connection(cluster, cluster.local_folder(), SystemClock()))


def open_connection(cluster: Cluster, node: NodeFolder, clock: Clock, url: str = "") -> ClusterDbConnection:
    """Return a connection that opens the replica at first use. Raises StoreUnavailable if the node has never run."""

    def open_copy() -> Driver:
        if not node.replica.exists():
            raise _no_replica_error(node)
        driver = connect(node.replica)
        driver.execute("pragma busy_timeout = 100")
        return driver

    etcd = Etcd(cluster.addresses[node.number], _tls_context(node))
    url = url or cluster.url(node.number)
    writer = Writer(EtcdLog(etcd, node.number), node)
    return ClusterDbConnection(url, open_copy, clock, cluster.config.id, writer, _WatchedReplica(node.replica, url))


def _tls_context(node: NodeFolder) -> SSLContext:
    try:
        return tls_context(node)
    except FileNotFoundError:
        raise _no_replica_error(node) from None
    except OSError as error:
        raise StoreUnavailable(
            f"{node.certificate} cannot be read: {error}. Run as the same user as the node."
        ) from None


def _no_replica_error(node: NodeFolder) -> StoreUnavailable:
    state = node.state()
    if state is None:
        return StoreUnavailable(f"Node {node.number} is not running here, and has no replica. Start it with: relet up")
    obstacle = state.obstacle or "has no replica yet"
    return StoreUnavailable(f"Node {node.number} {obstacle}. Nothing was written. See: relet cluster health")
