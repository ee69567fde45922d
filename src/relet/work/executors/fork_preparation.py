"""Prepare an imported application for `fork_children`, so that children share no connection and no random numbers."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from relet.introspection.heap import live_instances
from relet.store.external_tx.django import close_connections, has_django
from relet.work.executors.fork_hazards import SEEDED_LIBRARIES

Seeder = Callable[[], object]

POOLS = (
    ("relet.app.app", "App", "close"),
    ("sqlalchemy.pool", "QueuePool", "dispose"),
    ("redis", "ConnectionPool", "disconnect"),
    ("urllib3", "PoolManager", "clear"),
)
"""The module, class and closing method of each kind of object that reconnects when it is used again."""


def close_pooled_connections() -> None:
    """Close the connections that the import has opened, where each child can open its own on demand."""
    close_connections()
    if has_django():
        for connection in sys.modules["django.db"].connections.all():
            if hasattr(connection, "close_pool"):
                connection.close_pool()
    for module, name, method in POOLS:
        for pool in _instances(module, name):
            getattr(pool, method)()


def random_seeders() -> list[Seeder]:
    """Return functions that give this process's random number generators new seeds. Each child calls them."""
    return [
        *(generator.seed for generator in _instances("random", "Random")),
        *(partial(_seed_numpy, generator) for generator in _instances("numpy.random", "BitGenerator")),
        *(sys.modules[name].seed for name in SEEDED_LIBRARIES if name in sys.modules),
    ]


def _seed_numpy(generator: Any) -> None:
    generator.state = generator.__class__().state


def _instances(module: str, name: str) -> list[Any]:
    """Return the instances of a class, without importing its module."""
    kind: type[Any] | None = getattr(sys.modules.get(module), name, None)
    return [] if kind is None else live_instances(kind)
