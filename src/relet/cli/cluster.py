"""`relet cluster`: a store on several machines. Each verb has a module of its own."""

from __future__ import annotations

from relet.cli import cluster_demo, cluster_health, cluster_nodes
from relet.cli.parser import Parser, Verbs


def configure(parser: Parser) -> None:
    verbs = Verbs(parser)
    cluster_demo.configure(verbs.add("demo", "run three nodes here, kill the leader, and prove that nothing was lost"))
    cluster_nodes.add_verbs(verbs)
    cluster_health.configure(
        verbs.add("health", "show which nodes answer and which leads; exit status 1 if none can write")
    )
