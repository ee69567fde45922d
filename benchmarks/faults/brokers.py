"""The three brokers, each with a private server that a trial can stop and start."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

import kombu

from benchmarks.faults.ledger import Stored
from benchmarks.peers.redis_server import RedisServer
from relet import App
from relet.store.schema import bring_up_to_date
from tests.support.postgres import PostgresServer
from tests.support.rabbitmq import RabbitServer

OUTAGE_GRACE = "1h"
MAX_JOBS = 1000

Server = RedisServer | RabbitServer | PostgresServer


class Broker(Protocol):
    """What a trial needs from a broker."""

    python: str
    """The interpreter that has Celery and the broker's client."""
    variables: dict[str, str]
    server: Server
    shows_held_tasks: bool
    """Whether `stored` may be called while workers run."""

    def stored(self) -> Stored:
        """Return the tasks that the broker still has."""
        ...


class RedisBroker:
    """Redis with an append-only file."""

    shows_held_tasks = True

    def __init__(self, server: RedisServer, python: Path) -> None:
        self.python = str(python)
        self.server = server
        self.variables = {"FAULTS_BROKER": server.url}

    def stored(self) -> Stored:
        """Return the tasks that are in the queue, or that no worker has acknowledged."""
        messages = [*self._read("lrange", "celery", "0", "-1"), *(each[0] for each in self._read("hvals", "unacked"))]
        return Stored({message["headers"]["id"] for message in messages})

    def _read(self, *words: str) -> list:
        command = ["redis-cli", "-u", self.server.url, "--raw", *words]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        return [json.loads(line) for line in output.splitlines() if line]


class RabbitBroker:
    """RabbitMQ with a durable classic queue. The application waits for publisher confirms."""

    shows_held_tasks = False

    def __init__(self, server: RabbitServer, python: Path) -> None:
        self.python = str(python)
        self.server = server
        self.variables = {"FAULTS_BROKER": server.url}

    def stored(self) -> Stored:
        """Return the tasks in the queue. Those that no worker had acknowledged are back there once the workers are gone."""
        with kombu.Connection(self.server.url) as connection:
            messages = iter(kombu.Queue("celery")(connection).get, None)
            return Stored({message.headers["id"] for message in messages})


class ReletBroker:
    """Relet on PostgreSQL, through its loader."""

    shows_held_tasks = True

    def __init__(self, server: PostgresServer, *, acks_late: bool) -> None:
        self.python = sys.executable
        self.server = server
        self._url = server.url(server.create_database())
        bring_up_to_date(self._url)
        self.variables = {
            "FAULTS_BROKER": "memory://",
            "CELERY_LOADER": "relet.contrib.celery:Loader",
            "RELET_URL": self._url,
        } | ({"RELET_OUTAGE_GRACE": OUTAGE_GRACE} if acks_late else {})

    def stored(self) -> Stored:
        """Return the jobs that have not ended, and the dead letters."""
        with App(self._url) as app:
            states = {str(job.external_id): job.state for job in app.jobs.list(limit=MAX_JOBS)}
        dead = {name for name, state in states.items() if state == "dead"}
        return Stored({name for name, state in states.items() if state != "succeeded"} - dead, dead)


@contextmanager
def open_broker(name: str, home: Path, peer_python: Path, *, acks_late: bool) -> Iterator[Broker]:
    """Start the server of "Redis", "RabbitMQ" or "Relet" for the duration of the block."""
    if name == "Redis":
        with RedisServer("redis-server", home) as redis:
            yield RedisBroker(redis, peer_python)
    elif name == "RabbitMQ":
        with RabbitServer(home) as rabbitmq:
            yield RabbitBroker(rabbitmq, peer_python)
    else:
        with PostgresServer.launch() as postgres:
            yield ReletBroker(postgres, acks_late=acks_late)


def stop_for(server: Server, seconds: float) -> None:
    """Shut a server down cleanly, and start it again. Its port refuses connections meanwhile."""
    server.stop()
    with socket.socket() as placeholder:  # Another trial could otherwise be given the port.
        placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        placeholder.bind(("127.0.0.1", server.port))
        time.sleep(seconds)
    server.start()
