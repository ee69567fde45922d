"""Choose the next steps that `relet cluster health` shows. Commands in them are enclosed in backticks."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from datetime import date

from relet.store.cluster.config import NODES, Cluster, NodeAddress
from relet.store.cluster.obstacles import Obstacle, next_step
from relet.store.cluster.peers import NodeStatus

KEY_WARNING_DAYS = 60

Statuses = Mapping[int, NodeStatus]


def advise(cluster: Cluster, responding: Statuses, foreign: Sequence[int], today: date) -> tuple[str, ...]:
    """Return advice for the operator on each failure. `foreign` lists the nodes that belong to another cluster."""
    # A wrong configuration file causes further failures, for which the usual advice would not help.
    if foreign:
        steps = [next_step(Obstacle.OTHER_CLUSTER, cluster, foreign[0])]
    else:
        steps = [*_address_steps(cluster, responding)]
        if not steps or _with_majority(responding):
            steps += _node_steps(cluster, responding)
    return tuple(dict.fromkeys([*steps, *_warnings(cluster, responding, today)]))


def _with_majority(responding: Statuses) -> list[int]:
    return [node for node, status in responding.items() if status.has_majority]


def _address_steps(cluster: Cluster, responding: Statuses) -> Iterator[str]:
    """Yield advice if a node's address in `cluster.toml` differs from the one it joined with, which etcd still uses."""
    if not responding:
        return
    urls = responding[_most_current(responding)].peer_urls
    changed = {node: url for node, url in sorted(urls.items()) if url != cluster.addresses[node].peer.url}
    for node, url in changed.items():
        joined = NodeAddress.of_peer_url(url)
        yield f"Node {node} joined the cluster as {joined}, but {cluster.file.name} says {cluster.addresses[node]}."
    correct = f"If {cluster.file.name} is wrong, correct it on all machines and restart their nodes."
    if len(changed) == 1:
        (node,) = changed
        yield (
            f"{correct} If the node has moved, stop it, run `relet cluster replace {node}`, and once that has "
            f"succeeded, delete {cluster.folder(node).path} and start the node again."
        )
    elif changed:
        yield f"{correct} If the machines have moved, {_restore_step(cluster, responding)}"


def _node_steps(cluster: Cluster, responding: Statuses) -> Iterator[str]:
    can_replace = len(_with_majority(responding)) >= len(NODES) - 1
    for node in NODES:
        if (status := responding.get(node)) is None:
            lost = f" If its disk is lost, first run `relet cluster replace {node}`." if can_replace else ""
            yield f"Start node {node} with `relet up`, or check the network if it is running.{lost}"
        elif status.next_step:
            yield status.next_step
        elif status.obstacle:  # The node runs an older version of Relet.
            yield f"Read the output of node {node} on its machine."
        elif not status.has_majority:
            yield next_step(Obstacle.MAJORITY, cluster, node)
        elif status.synced is None:
            yield f"Wait for node {node} to catch up. If it does not, read `relet cluster logs --node {node}`."
    if can_replace and not any(status.is_leader for status in responding.values()):
        yield "The nodes are electing a leader. If that takes more than a few seconds, read `relet cluster logs`."
    if any(status.has_etcd_error for status in responding.values()):
        yield f"If etcd's error stays, create a new cluster: {_restore_step(cluster, responding)}"
    elif responding and not can_replace:
        yield (
            "Only if no two nodes can be made to work together, create a new cluster, which may lack the latest "
            f"writes: {_restore_step(cluster, responding)}"
        )


def _warnings(cluster: Cluster, responding: Statuses, today: date) -> Iterator[str]:
    hashed = {(status.compared, status.digest) for status in responding.values() if status.digest}
    entries = {entry for entry, _ in hashed}
    if len(hashed) == len(NODES) and len(entries) == 1:
        yield f"All three replicas differ, so none can be repaired. To keep one, {_restore_step(cluster, responding)}"
    elif len(hashed) > len(entries):
        yield "The replicas differed when they were last compared. With all nodes running, run `relet cluster compare`."
    if (cluster.config.expires - today).days <= KEY_WARNING_DAYS:
        yield (
            f"The key in {cluster.file.name} is valid until {cluster.config.expires}. "
            f"To get a new one, {_restore_step(cluster, responding)}"
        )


def _most_current(responding: Statuses) -> int:
    """Return the number of the node whose copy of the database is the most up to date."""
    return max(
        responding, key=lambda node: responding[node].applied or responding[node].opened_at_entry, default=NODES[0]
    )


def _restore_step(cluster: Cluster, responding: Statuses) -> str:
    """Return advice on rebuilding the cluster from the most up-to-date node, worded as the end of a sentence."""
    node = _most_current(responding)
    arguments = shlex.join([str(cluster.folder(node).replica), *cluster.config.nodes])
    return (
        f"stop all nodes, run `relet cluster init --from {arguments}` on node {node}, "
        f"copy the new {cluster.file.name} to the other machines, and start all nodes."
    )
