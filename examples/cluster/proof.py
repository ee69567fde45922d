"""What one node's copy says, read from the shop's own tables."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from examples.cluster.tasks import TABLES


class Books(NamedTuple):
    reserved: int
    paid: int
    shipped: int
    missing: int
    """Steps without a row."""
    twice: int
    """Steps with more than one."""
    moved: int
    """Orders that began on one node and went on on another."""


def read(copy: Path, orders: int) -> Books:
    db: Any = apsw.Connection(str(copy), flags=apsw.SQLITE_OPEN_READONLY)
    with closing(db):
        db.set_busy_timeout(10_000)
        tables: list[list[tuple[int, str]]] = [
            list(db.execute(f"select number, worker from {table}")) for table in TABLES
        ]
    counts = [Counter(number for number, _ in rows) for rows in tables]
    times = [count[number] for count in counts for number in range(orders)]
    nodes = Counter(number for number, _ in {row for rows in tables for row in rows})
    reserved, paid, shipped = map(len, tables)
    return Books(reserved, paid, shipped, times.count(0), sum(n > 1 for n in times), sum(n > 1 for n in nodes.values()))
