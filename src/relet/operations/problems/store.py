"""Detect problems of the store itself, such as failed nodes."""

from __future__ import annotations

import shlex
from functools import lru_cache

from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.records.cluster import ClusterHealth, is_degraded
from relet.records.formatting import plural
from relet.runtime.clock import SECOND
from relet.store.move.leftovers import abandoned_stores, move_started_at
from relet.store.node_status import has_several_nodes, query_nodes

NODE_QUERY_INTERVAL_US = 10 * SECOND
_ADVICE = "relet cluster health"


def node_problems(snapshot: Snapshot) -> Problems:
    """Report problems of a replicated store.

    Either the node that this process uses refuses writes, or the cluster is degraded, for example because it would not
    survive another node failure.
    """
    store = snapshot.store
    healthy_at = snapshot.facts.nodes_healthy_at or snapshot.now
    if store.url.startswith("cluster:"):
        facts = store.insights.health(cap=1)
        times = facts["healthy_times"]
        healthy_at = times.cluster_at
        if facts["obstacle"]:
            what = f"node {facts['node']} {facts['obstacle']}"
            yield Problem(Kind.NODE_UNAVAILABLE, str(facts["node"]), "critical", what, _ADVICE, times.node_at, "/nodes")
            return
    if (cluster := read_nodes(snapshot)) and is_degraded(cluster):
        severity = "warning" if cluster.is_healthy else "critical"
        yield Problem(Kind.CLUSTER_DEGRADED, "", severity, cluster.summary, _ADVICE, healthy_at, "/nodes")


def jobs_left_behind(snapshot: Snapshot) -> Problems:
    """Report jobs that are still in the project's previous database, after the project has switched to a new one."""
    if snapshot.project is None:
        return
    store = snapshot.store
    if store.insights.has_move_record() and (started_at := move_started_at(snapshot.url)):
        what = "a move to this store has not copied all finished jobs yet"
        advice = "keep the old store; if relet move has stopped, run the same command again"
        yield Problem(Kind.MOVE_UNFINISHED, "", "warning", what, advice, started_at, "/jobs")
    for file, jobs, since_at in abandoned_stores(snapshot.project, snapshot.url, snapshot.now):
        old_url = f"sqlite:///{file}"
        what = f"the other store {file} has {plural(jobs, 'unfinished job')} and no worker"
        # Suggest `relet move` only if the current database is empty, because a move needs an empty target.
        # Otherwise, suggest running a worker on the old database to finish its jobs.
        if any(store.insights.counts(1).values()):
            advice = f"pause its routines, and finish its jobs: relet worker --url {shlex.quote(old_url)}"
        else:
            advice = shlex.join(("relet", "move", old_url, store.url))
        yield Problem(Kind.OLD_STORE, file.name, "warning", what, advice, since_at, "/jobs")


def read_nodes(snapshot: Snapshot) -> ClusterHealth | None:
    """Return the recent health of the store's nodes, or None if the store has only one."""
    if not has_several_nodes(snapshot.url):
        return None
    cluster = _query_once_per_interval(snapshot.url, snapshot.now // NODE_QUERY_INTERVAL_US)
    return cluster if len(cluster.nodes) > 1 else None


@lru_cache(maxsize=1)
def _query_once_per_interval(url: str, _interval: int) -> ClusterHealth:
    """Query the health of the database nodes, at most once per time interval.

    `_interval` is the number of the current interval, and serves only as a cache key. Without the cache, an open
    dashboard would connect to every node each second.
    """
    return ClusterHealth.of(query_nodes(url))
