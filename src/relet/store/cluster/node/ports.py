"""Check that a node's ports work before the node joins the cluster.

A new node counts towards the quorum as soon as it joins. If an unreachable node joined a one-node cluster, the cluster
would lose its quorum. It could then not even remove that node again.
"""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack, suppress
from ssl import SSLContext

from relet.store.cluster.config import NodeAddress
from relet.store.cluster.log import NoAnswer
from relet.store.cluster.obstacles import CannotStart, Obstacle
from relet.store.cluster.peers import request_port_check

CONNECT_TIMEOUT_S = 2


def check_ports(own: NodeAddress, member: NodeAddress, context: SSLContext) -> None:
    """Raise CannotStart if etcd's ports are in use locally, or if this node and `member` cannot reach each other."""
    with ExitStack() as listeners:
        for address in (own.client.listen_address, own.peer.listen_address):
            try:
                listeners.enter_context(socket.create_server(address, family=address.family))
            except OSError as error:
                reason = os.strerror(error.errno or 0)
                raise CannotStart(Obstacle.PORTS, f"cannot listen on port {address.port}: {reason}") from None
        if ports := unreachable_ports(member):
            raise CannotStart(Obstacle.PORTS, f"cannot reach port {ports[0]} of {member.host}")
        # Ask the other node to test this node's ports. Skip the test if it does not answer.
        with suppress(NoAnswer):
            if ports := request_port_check(member, context, own):
                raise CannotStart(Obstacle.PORTS, f"cannot be reached on port {ports[0]} from {member.host}")


def unreachable_ports(node: NodeAddress) -> list[int]:
    """Return each of a node's three ports that accepts no connection from this machine."""
    ports: list[int] = []
    for address in (node, node.client, node.peer):
        try:
            socket.create_connection(address, CONNECT_TIMEOUT_S).close()
        except OSError:
            ports.append(address.port)
    return ports
