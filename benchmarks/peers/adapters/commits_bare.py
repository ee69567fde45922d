"""An application that writes each order together with a row in a plain table, which no worker reads."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import probe
import psycopg

run = probe.without_loop


async def install(url: str) -> None:
    """Create the plain table."""
    with psycopg.connect(url) as connection:
        connection.execute("create table job (id bigint generated always as identity primary key, sent float)")


class Producer(probe.BlockingProducer):
    """A producer on a plain psycopg connection."""

    def __init__(self, connection: psycopg.Connection) -> None:
        self.connection = connection

    async def order(self) -> None:
        with self.connection.transaction():
            self.connection.execute(probe.INSERT_ORDER)
            self.enqueue(time.monotonic())

    def enqueue(self, sent: float) -> None:
        """Write the job in the open transaction."""
        self.connection.execute("insert into job (sent) values (%s)", (sent,))


@asynccontextmanager
async def producer(url: str) -> AsyncIterator[Producer]:
    """Provide a producer for the duration of the block."""
    with psycopg.connect(url, autocommit=True) as connection:
        yield Producer(connection)
