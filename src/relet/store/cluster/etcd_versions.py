"""Enforce etcd's upgrade rules (etcd.io/docs/latest/upgrades).

etcd does not enforce them itself. A member that is too new writes Raft entries that crash the others at every start.
"""

from __future__ import annotations

import mmap
import re
from contextlib import closing, suppress
from ssl import SSLContext

import msgspec

from relet.runtime.clock import SECOND
from relet.store.cluster.channel import Channel
from relet.store.cluster.config import NodeAddress
from relet.store.cluster.folder import NodeFolder, write_private

Version = tuple[int, ...]

UPGRADE_FROM: dict[Version, Version] = {(3, 6): (3, 5, 26), (3, 7): (3, 6, 11)}
"""For each minor version of etcd, the oldest release that can be upgraded to it. For example, 3.6 requires 3.5.26."""
_UNDECIDED = (3, 0, 0)
"""The placeholder that etcd reports as its cluster's version until it knows the versions of all members."""


class MemberVersions(msgspec.Struct, frozen=True):
    """The versions of one etcd member. An unknown version is empty."""

    server: Version = ()
    """The version of etcd that this cluster member runs."""
    cluster: Version = ()
    """The version of the etcd cluster's data format. etcd upgrades it once all members run a newer minor version."""


def version_text(version: Version) -> str:
    return ".".join(map(str, version))


def version_conflict(program: Version, member: MemberVersions) -> str:
    """Return why the etcd executable `program` is incompatible with this etcd member or its data, or "" if it is not."""
    current = (member.cluster or member.server)[:2]
    if not current:
        return ""
    following = (current[0], current[1] + 1)
    if not current <= program[:2] <= following:
        rule = "cannot be downgraded" if program < current else "must be upgraded one minor version at a time"
        return f"is at version {version_text(current)}, and etcd {rule}. Version {version_text(current)} is required"
    oldest = UPGRADE_FROM.get(program[:2], ())
    if member.server and member.server < oldest:
        return (
            f"is at version {version_text(member.server)}. Version {version_text(oldest)} or a later "
            f"{version_text(oldest[:2])} is required on all nodes first"
        )
    return ""


def fetch_versions(node: NodeAddress, context: SSLContext) -> MemberVersions:
    """Ask a node's etcd for its versions on the peer port, which responds even without a majority. Raises NoAnswer."""
    with closing(Channel(node.peer, context)) as channel:
        reply = msgspec.json.decode(channel.get("/version", 3 * SECOND), type=dict[str, str])
    return MemberVersions(_parse(reply["etcdserver"]), _parse(reply["etcdcluster"]))


def save_versions(folder: NodeFolder, versions: MemberVersions) -> None:
    write_private(folder.etcd_versions, msgspec.json.encode(versions).decode())


def stored_versions(folder: NodeFolder) -> MemberVersions:
    """Return the etcd program version and data format version that this node last ran with, read from its folder."""
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode(folder.etcd_versions.read_bytes(), type=MemberVersions)
    # Earlier versions of Relet did not save etcd's versions, so search etcd's database file instead.
    # The version directly follows the text "clusterVersion".
    # Take the highest one, because freed pages may still hold older ones.
    with (
        suppress(OSError, ValueError),
        (folder.etcd / "data/member/snap/db").open("rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data,
    ):
        found = re.findall(rb"clusterVersion(\d\.\d+\.0)", data)
        return MemberVersions(cluster=max(_parse(text.decode()) for text in found))
    return MemberVersions()


def _parse(text: str) -> Version:
    version = tuple(map(int, re.findall(r"\d+", text)[:3]))
    return () if version == _UNDECIDED else version
