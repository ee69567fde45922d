"""Run a node's etcd as a child process that never outlives its parent, and check that its version is compatible."""

from __future__ import annotations

import mmap
import os
import platform
import re
import subprocess
from collections import deque
from collections.abc import Mapping
from contextlib import closing, suppress
from shutil import which
from ssl import SSLContext
from typing import NamedTuple

import msgspec

from relet.errors import SettingsError
from relet.runtime.clock import SECOND
from relet.runtime.threads import Thread
from relet.store.cluster.channel import Channel
from relet.store.cluster.config import Cluster, NodeAddress
from relet.store.cluster.etcd import QUOTA_BYTES
from relet.store.cluster.folder import NodeFolder, write_private
from relet.store.cluster.log_files import LogFile, readable
from relet.store.cluster.obstacles import Obstacle

ETCD_VARIABLE = "RELET_ETCD"

DIE_WITH_PARENT = 'exec 3<&0; (read _ <&3; kill -9 0) >/dev/null 2>&1 & exec "$@" 3<&- </dev/null'
"""A shell script that executes its arguments and kills their process group when the parent closes stdin or dies."""
_INSTALL_HINT = f"Install etcd (apt install etcd-server, brew install etcd), or set {ETCD_VARIABLE} to its path."
_EXIT_CAUSES = {
    Obstacle.PORTS: "listen tcp .*",
    Obstacle.ETCD_DISK_FULL: "no space left on device",
    Obstacle.REPLACED: "permanently removed from the cluster",
    Obstacle.ETCD_EXITS: "^(?:fatal|panic): .{0,300}",
}
"""Regular expressions that find out from etcd's last output lines why it exited. The first match counts."""


# ── The process ──


class EtcdExit(NamedTuple):
    kind: Obstacle
    cause: str


class EtcdProgram(NamedTuple):
    """The path and version of an etcd executable that has no known data-loss bug."""

    path: str
    version: tuple[int, ...]


def find_etcd() -> EtcdProgram:
    """Find the etcd executable. Raises SettingsError if there is none, or if its version is known to lose data."""
    name = os.environ.get(ETCD_VARIABLE) or "etcd"
    if (path := which(name)) is None:
        raise SettingsError(f"A cluster needs the program {name}, which was not found. {_INSTALL_HINT}")
    output = ""
    with suppress(OSError):
        output = subprocess.run(
            [path, "--version"], capture_output=True, text=True, env=_environment(), check=False
        ).stdout
    if (match := re.search(r"etcd Version: (\d+\.\d+\.\d+)", output)) is None:
        raise SettingsError(f"The program {path} cannot be run on this machine, or is not etcd. {_INSTALL_HINT}")
    version = tuple(map(int, match[1].split(".")))
    if version < (3, 4, 22) or (3, 5) <= version < (3, 5, 6):
        raise SettingsError(
            f"{path} is etcd {match[1]}, which can lose data. Install 3.4.22 or a later 3.4, or at least 3.5.6, "
            f"and set {ETCD_VARIABLE} to its path."
        )
    return EtcdProgram(path, version)


def member_name(node: int) -> str:
    return f"node{node}"


def has_etcd_data(folder: NodeFolder) -> bool:
    """Return whether the node's folder contains etcd data, which shows that the node has already joined the cluster."""
    return any((folder.etcd / "data/member/wal").glob("*.wal"))


class EtcdProcess:
    """An etcd child process, which starts when this object is created."""

    def __init__(
        self,
        program: EtcdProgram,
        cluster: Cluster,
        folder: NodeFolder,
        members: Mapping[str, str],
        *,
        new: bool = False,
    ) -> None:
        """Start etcd.

        `members` maps member names to peer URLs, and is needed only for a first start. `new` creates a new etcd cluster
        instead of joining one, so it may be passed only once in the life of a cluster.
        """
        members = members or {member_name(folder.number): cluster.addresses[folder.number].peer.url}
        flags = _flags(program, cluster, folder) | {
            "initial-cluster": ",".join(f"{name}={url}" for name, url in members.items()),
            "initial-cluster-state": "new" if new else "existing",
        }
        self._process = subprocess.Popen(
            [
                "/bin/sh",
                "-c",
                DIE_WITH_PARENT,
                "etcd",
                program.path,
                *(f"--{name}={value}" for name, value in flags.items()),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=_environment(),
            start_new_session=True,
        )
        with suppress(OSError):
            folder.etcd_pid.write_text(f"{self._process.pid}\n")
        self._folder = folder
        self._lines = deque[str](maxlen=200)
        self._reader = Thread(target=self._read_output, daemon=True)
        self._reader.start()

    def _read_output(self) -> None:
        log = LogFile(self._folder, "etcd")
        for data in self._process.stdout or ():
            line = data.decode(errors="replace").rstrip()
            log.write(line)
            self._lines.append(line)

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def stop(self) -> EtcdExit:
        """Stop etcd, and return why it exited. It gets 3 seconds to hand over leadership before it is killed."""
        with self._process as process:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(3)
            process.kill()
            self._reader.join()
        with suppress(OSError):
            self._folder.etcd_pid.unlink(missing_ok=True)
        output = "\n".join(map(readable, self._lines))
        for kind, pattern in _EXIT_CAUSES.items():
            if match := re.search(pattern, output, re.M):
                return EtcdExit(kind, match[0])
        return EtcdExit(Obstacle.ETCD_EXITS, f"exit status {process.returncode}")


def _flags(program: EtcdProgram, cluster: Cluster, folder: NodeFolder) -> dict[str, object]:
    address = cluster.addresses[folder.number]
    tls = {
        "cert-file": folder.certificate,
        "key-file": folder.certificate,
        "trusted-ca-file": folder.authority,
        "client-cert-auth": "true",
    }
    return {
        "name": member_name(folder.number),
        "data-dir": folder.etcd / "data",
        "initial-cluster-token": cluster.config.id,
        "listen-client-urls": address.client.listen_address.url,
        "advertise-client-urls": address.client.url,
        "listen-peer-urls": address.peer.listen_address.url,
        "initial-advertise-peer-urls": address.peer.url,
        **tls,
        **{f"peer-{name}": value for name, value in tls.items()},
        # Do not match a peer's IP address against its certificate, because its machine may have several addresses.
        f"{'experimental-' if program.version < (3, 6) else ''}peer-skip-client-san-verification": "true",
        "pre-vote": "true",  # With pre-vote, a node that rejoins does not force the leader to step down.
        "snapshot-count": 500,  # etcd keeps this many of its Raft log entries in memory, plus a fixed 5,000.
        "quota-backend-bytes": QUOTA_BYTES,
        "max-request-bytes": 9_000_000,
        "logger": "zap",
        "log-level": "warn",
    }


def _environment() -> dict[str, str]:
    """Return the environment variables for etcd.

    `ETCD_*` variables are removed because they belong to another etcd on this machine. Proxy variables are removed
    because etcd would call its peers through the proxy.
    """
    variables = {
        name: value for name, value in os.environ.items() if not re.fullmatch("ETCD_.*|.*_PROXY", name.upper())
    }
    # Set a memory target for etcd, because Go's garbage collector would otherwise let its memory use double.
    variables["GOMEMLIMIT"] = "200MiB"
    return variables | ({"ETCD_UNSUPPORTED_ARCH": "arm64"} if platform.machine() in ("aarch64", "arm64") else {})


# ── Versions ──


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
    """Return why the etcd executable `program` is incompatible with this etcd member or its data, or "" if it is not.

    Relet enforces etcd's upgrade rules (etcd.io/docs/latest/upgrades), because etcd does not. A member that is too new
    writes Raft entries that crash the others at every start.
    """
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
    # A folder need not have that file, so search etcd's database file instead.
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
