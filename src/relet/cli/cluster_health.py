"""`relet cluster health`: show which nodes respond, which one leads, and whether the cluster can lose another."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator

from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output, format_table
from relet.cli.parser import Parser
from relet.operations.cluster import health_at
from relet.records.cluster import ClusterHealth, node_statistics, role_text
from relet.records.record import safe_text
from relet.store.node_status import has_nodes

CANNOT_WRITE = 1
"""The exit status if the cluster cannot accept writes. Container health checks treat 1 as unhealthy."""


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)


def run(host: CommandHost, _args: Namespace, out: Output) -> int:
    if not has_nodes(host.settings.url):
        host.store.now()  # Open the store, so that a mistyped URL does not appear healthy.
    health = health_at(host.settings.url)
    out.record(health, lambda: lines(health, out))
    return Exit.OK if health.is_healthy else CANNOT_WRITE


def lines(health: ClusterHealth, out: Output) -> Iterator[str]:
    """Format the summary, a table of the nodes, and any problems and advice."""
    yield safe_text(health.summary) if health.is_healthy else out.style.paint(safe_text(health.summary), "31")
    yield from format_table(health.nodes, _columns(health), out.style, out.width)
    yield from (safe_text(f"node {node.number}: {node.problem}") for node in health.nodes if node.problem)
    yield from map(safe_text, health.advice)


def _columns(health: ClusterHealth) -> list[Column]:
    def metric_column(heading: str) -> Column:
        return Column(heading, lambda node: node_statistics(health.kind, node)[heading], right=True)

    return [
        Column("node", lambda node: node.number),
        Column("address", lambda node: node.address, flexible=True),
        Column("role", lambda node: role_text(health.kind, node)),
        *map(metric_column, node_statistics(health.kind, health.nodes[0])),
    ]
