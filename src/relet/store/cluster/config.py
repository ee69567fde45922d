"""Read and write `cluster.toml`.

The file holds the three node addresses, the replicated log's id, and the key of the cluster's certificate authority.
"""

from __future__ import annotations

import json
import os
import re
import socket
import tomllib
from datetime import date
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec

from relet.errors import SettingsError, UsageError
from relet.formats.textfile import decode_text_file
from relet.runtime.cluster_file import TABLE
from relet.store.cluster.folder import NodeFolder, write_private

NODES: tuple[int, ...] = (1, 2, 3)
PORT = 8710
NODE_VARIABLE = "RELET_NODE"

_ADDRESS = re.compile(r"(?:\[([0-9a-f:.]+)\]|((?:[\w-]{1,63}\.)*[\w-]{1,63}))(?::(\d{1,5}))?", re.ASCII)


class NodeAddress(NamedTuple):
    """The host and port of a node. The node also uses the next two ports, for etcd's clients and etcd's peers."""

    host: str
    port: int = PORT

    @staticmethod
    def parse(text: str) -> NodeAddress:
        """Parse HOST or HOST:PORT, where an IPv6 host is in brackets. Raises SettingsError if the text is invalid."""
        match = _ADDRESS.fullmatch(text.strip().lower())
        address = NodeAddress(match[1] or match[2], int(match[3] or PORT)) if match else None
        if address is None or not 0 < address.port < 65_534 or address.host in ("0.0.0.0", "::"):
            raise SettingsError(
                f"{text!r} is not the address of a node. Write the HOST or HOST:PORT at which the other nodes reach "
                "it. Put an IPv6 address in brackets."
            )
        return address

    @staticmethod
    def of_peer_url(url: str) -> NodeAddress:
        """Return the address of the node whose etcd has this peer URL."""
        host, _, port = url.removeprefix("https://").rpartition(":")
        return NodeAddress(host.strip("[]"), int(port) - 2)

    def __str__(self) -> str:
        return self.url.removeprefix("https://").removesuffix(f":{PORT}")

    @property
    def url(self) -> str:
        return f"https://[{self.host}]:{self.port}" if ":" in self.host else f"https://{self.host}:{self.port}"

    @property
    def client(self) -> NodeAddress:
        return NodeAddress(self.host, self.port + 1)

    @property
    def peer(self) -> NodeAddress:
        return NodeAddress(self.host, self.port + 2)

    @property
    def is_host_name(self) -> bool:
        try:
            ip_address(self.host)
        except ValueError:
            return True
        return False

    @property
    def listen_address(self) -> NodeAddress:
        """The local address on which the node's servers listen.

        A node that is configured by host name listens on all interfaces. Listening on the name would not do, because
        many machines resolve their own name to a loopback address, which other nodes cannot reach.
        """
        if not self.is_host_name:
            return self
        return NodeAddress("127.0.0.1" if self.host == "localhost" else "0.0.0.0", self.port)

    @property
    def family(self) -> socket.AddressFamily:
        return socket.AF_INET6 if ":" in self.host else socket.AF_INET

    def is_local(self) -> bool:
        """Return whether the host is an address of this machine, by binding a socket to it. No connection is made."""
        try:
            with socket.socket(self.family) as probe:
                probe.bind((self.host, 0))
        except OSError:
            return False
        return True


class Config(msgspec.Struct, frozen=True):
    """The settings that are stored in `cluster.toml`."""

    id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]+$")]
    nodes: tuple[str, str, str]
    folder: str
    expires: date
    key: str
    """The private key and the certificate of the cluster's authority, as PEM."""

    def __repr__(self) -> str:
        return f"<Config {self.id}>"


class Cluster:
    """The configuration of a cluster, and which of its nodes runs on this machine."""

    def __init__(self, file: Path, config: Config, node: int | None = None) -> None:
        """Validate the node addresses, and raise SettingsError if one is invalid or their ports overlap.

        `node` is the number of this machine's node, if the user has specified it.
        """
        self.file = file
        self.config = config
        self.addresses = dict(zip(NODES, map(NodeAddress.parse, config.nodes), strict=True))
        self._node = node
        ports = {port for address in self.addresses.values() for port in (address, address.client, address.peer)}
        if len(ports) < 3 * len(NODES):
            raise SettingsError(
                f"The addresses {', '.join(config.nodes)} overlap: a node uses its port and the next two. "
                "Use three machines, or ports that are at least 3 apart."
            )

    def url(self, node: int) -> str:
        """Return the store URL that selects the given node."""
        return f"cluster:///{self.file}?node={node}"

    def folder(self, node: int) -> NodeFolder:
        """Return a node's data folder. Its name includes the cluster's id, so that two clusters cannot mix data."""
        return NodeFolder(self.file.parent / Path(self.config.folder).expanduser() / f"{self.config.id}-{node}", node)

    def local_folder(self) -> NodeFolder:
        """Return the data folder of this machine's node. Raises SettingsError if that node cannot be determined."""
        with_folder = [node for node in NODES if self.folder(node).path.is_dir()]
        return self.folder(self._node or (with_folder[0] if len(with_folder) == 1 else self.local_node()))

    def local_node(self) -> int:
        """Return the number of the node with this machine's address. Raises SettingsError unless exactly one has it."""
        candidates = (self._node,) if self._node else NODES
        local_nodes = [node for node in candidates if self.addresses[node].is_local()]
        if not local_nodes:
            raise SettingsError(
                f"This machine does not have the address {' or '.join(str(self.addresses[node]) for node in candidates)}. "
                "A cluster can be opened directly only on its own nodes; other machines reach it through the HTTP API."
            )
        if len(local_nodes) > 1:
            raise SettingsError(
                f"Several nodes of {self.file} are on this machine. Choose one, for example:  {NODE_VARIABLE}={local_nodes[0]}"
            )
        return local_nodes[0]

    def reread(self) -> Cluster:
        """Read `cluster.toml` again to pick up changed addresses.

        Returns this object unchanged if the file is unreadable or describes another cluster.
        """
        try:
            current = read(self.file, self._node)
        except SettingsError:
            return self
        return current if current.config.id == self.config.id else self

    def write(self) -> None:
        """Replace `cluster.toml` with this configuration. Only the file's owner can read it."""
        config = self.config
        lines = (
            "# The same on all three nodes. Keep it private. The key allows reading and changing all jobs.",
            f"[{TABLE}]",
            f'id = "{config.id}"',
            f"nodes = {json.dumps(config.nodes)}",
            f"folder = {json.dumps(config.folder, ensure_ascii=False)}",
            f"expires = {config.expires}",
            f'key = """\n{config.key}"""\n',
        )
        write_private(self.file, "\n".join(lines))


def locate(url: str, folder: Path | None = None) -> Cluster:
    """Load the cluster that a store URL names: `cluster:///FILE` or `cluster:///FILE?node=2`.

    A relative FILE is resolved against `folder`. Raises SettingsError if the URL or the file is invalid.
    """
    path, _, query = url.partition(":///")[2].partition("?")
    if not path or not re.fullmatch("(node=[123])?", query):
        raise SettingsError(
            f"Store URL {url} is not a valid cluster URL: write cluster:///cluster.toml, or "
            "cluster:///cluster.toml?node=2."
        )
    return read(((folder or Path()) / path).absolute(), int(query[-1]) if query else node_from_environment())


def node_from_environment() -> int | None:
    """Return the node number in `RELET_NODE`, or None if it is unset. Raises SettingsError if it is invalid."""
    value = os.environ.get(NODE_VARIABLE, "").strip()
    if value and value not in map(str, NODES):
        raise SettingsError(f"{NODE_VARIABLE}={value} is not the number of a node. Write 1, 2 or 3.")
    return int(value) if value else None


def read(file: Path, node: int | None = None) -> Cluster:
    """Load a cluster from its `cluster.toml`. Raises SettingsError, whose message never quotes the key."""
    try:
        if not (document := tomllib.loads(decode_text_file(file.read_bytes(), file))):
            raise UsageError(f"{file} is empty. Copy it again from another node, or delete it to use another store.")
        config = msgspec.convert(document.get(TABLE, {}), Config)
    except OSError as error:
        raise SettingsError(
            f"{file} cannot be read: {error.strerror}. Copy it from another node for the user that runs Relet, "
            "or create a cluster with: relet cluster init"
        ) from None
    except UsageError as error:
        raise SettingsError(str(error)) from None
    except (ValueError, msgspec.ValidationError) as error:
        raise SettingsError(f"{file} does not describe a cluster: {error}. Copy it from another node.") from None
    return Cluster(file, config, node)
