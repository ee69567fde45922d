"""Join the cluster and keep the node's etcd running.

etcd is not started if it could harm the other members, for example because its version is incompatible with theirs.
"""

from __future__ import annotations

from contextlib import closing, suppress
from threading import Event

from relet.errors import SettingsError
from relet.runtime.clock import SECOND
from relet.store.cluster.channel import is_from_other_cluster
from relet.store.cluster.etcd import Etcd
from relet.store.cluster.etcd_process import EtcdExit, EtcdProcess, EtcdProgram, find_etcd, has_etcd_data
from relet.store.cluster.etcd_versions import (
    MemberVersions,
    fetch_versions,
    stored_versions,
    version_conflict,
    version_text,
)
from relet.store.cluster.log import NoAnswer, NotSent
from relet.store.cluster.members import NumberTaken, join
from relet.store.cluster.node.ports import check_ports
from relet.store.cluster.node.state import NodeContext
from relet.store.cluster.obstacles import CannotStart, Obstacle

STABLE_US = 10 * SECOND
"""How long etcd must run to count as healthy. Each time it exits sooner, the node waits longer to restart it."""


def keep_etcd_running(node: NodeContext, stop: Event) -> None:
    """Start etcd, and start it again whenever it exits, until `stop` is set."""
    short_runs = 0
    was_refused = False
    while not stop.is_set():
        try:
            program = _checked_program(node)
            members = {} if has_etcd_data(node.folder) else _join(node, program)
        except CannotStart as refusal:
            node.set_etcd_obstacle(refusal.kind, refusal.text)
            was_refused = True
            stop.wait(1)
            continue
        if was_refused or (members and not short_runs):
            node.set_etcd_obstacle(Obstacle.JOINING, "is joining")
        was_refused = False
        began_at = node.clock.steady()
        ended = _run_etcd(node, EtcdProcess(program, node.cluster, node.folder, members), stop)
        short_runs = short_runs + 1 if node.clock.steady() - began_at < STABLE_US else 0
        if not stop.is_set():
            _report_exit(node, ended, is_repeated=short_runs > 1)
        stop.wait(min(0.25 * (1 + short_runs), 5))


def _run_etcd(node: NodeContext, process: EtcdProcess, stop: Event) -> EtcdExit:
    stable_at: int | None = node.clock.steady() + STABLE_US
    while process.is_running and not stop.wait(0.1):
        if stable_at is not None and node.clock.steady() > stable_at:
            # etcd has stayed up since its restart, so clear its last error, even if the cluster has no quorum yet.
            node.set_etcd_obstacle()
            stable_at = None
    return process.stop()


def _report_exit(node: NodeContext, ended: EtcdExit, *, is_repeated: bool) -> None:
    if ended.kind is Obstacle.REPLACED:
        node.set_etcd_obstacle(ended.kind, "was replaced, and cannot join again with its old data")
    elif is_repeated:
        node.set_etcd_obstacle(ended.kind, f"cannot keep its etcd running: {ended.cause}")
    else:
        node.emit("node.etcd_ended", cause=ended.cause)


def _checked_program(node: NodeContext) -> EtcdProgram:
    """Find the etcd executable, and check that its version is safe to start.

    Raises CannotStart if the version is incompatible with this node's data or with another node's etcd. The check runs
    before every start, because a package manager may replace the executable at any time.
    """
    try:
        program = find_etcd()
    except SettingsError as error:
        raise CannotStart(Obstacle.ETCD_VERSION, f"has no usable etcd: {str(error).rstrip('.')}") from None
    node.update_status(etcd_version=version_text(program.version))
    stored = stored_versions(node.folder)
    _check_version(program, stored, "its data")
    if program.version[:2] != (stored.server or stored.cluster)[:2]:
        addresses = node.cluster.reread().addresses
        for other in node.others:
            with suppress(NoAnswer):
                _check_version(program, fetch_versions(addresses[other], node.tls), f"node {other}")
    return program


def _check_version(program: EtcdProgram, member: MemberVersions, subject: str) -> None:
    if conflict := version_conflict(program.version, member):
        raise CannotStart(
            Obstacle.ETCD_VERSION, f"refuses to start etcd {version_text(program.version)}: {subject} {conflict}"
        )


def _join(node: NodeContext, program: EtcdProgram) -> dict[str, str]:
    """Add this node to the etcd cluster, and return the peer URLs of all members. Raises CannotStart."""
    cluster = node.cluster.reread()
    urls = " nor ".join(cluster.addresses[other].client.url for other in node.others)
    refusal = CannotStart(Obstacle.JOINING, f"is waiting to join: it reaches neither {urls}")
    for other in node.others:
        address = cluster.addresses[other]
        try:
            with closing(Etcd(address, node.tls)) as etcd:
                # Check that the other node's etcd responds, because the port and version checks below depend on it.
                etcd.call("cluster/member/list")
                check_ports(node.cluster.addresses[node.number], address, node.tls)
                _check_version(program, fetch_versions(address, node.tls), f"node {other}")
                return join(node.cluster, node.folder, etcd)
        except NumberTaken:
            raise CannotStart(Obstacle.DATA_LOST, "has lost its data, or is running elsewhere") from None
        except NotSent as failure:
            if is_from_other_cluster(failure):
                text = f"is waiting to join: {address} uses a different {cluster.file.name}"
                refusal = CannotStart(Obstacle.OTHER_CLUSTER, text)
        except NoAnswer:
            refusal = CannotStart(Obstacle.JOINING, "is joining")
    raise refusal
