"""Transactions that seem to wait for a slow disk."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import psycopg


@contextmanager
def committing(
    url: str, enqueue: Callable[[psycopg.Connection[Any]], object]
) -> Iterator[list[psycopg.Connection[Any]]]:
    """Yield as many transactions as may notify at a time. Each has enqueued, and has run the triggers of its commit.

    Another transaction must be open that has enqueued too, or the first would notify without a trigger.
    """
    with ExitStack() as stack:
        connections = [stack.enter_context(closing(psycopg.connect(url))) for _ in range(3)]
        for connection in connections:
            enqueue(connection)
            connection.execute("set constraints all immediate")
        yield connections
