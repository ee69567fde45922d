"""A MariaDB server for tests, in a temporary folder."""

import getpass
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit
from uuid import uuid4

import pymysql

from tests.support.programs import require_program
from tests.support.waiting import until

OUTSIDE_URL = "RELET_TEST_MYSQL_URL"


def connect(url: str) -> pymysql.Connection:
    parts = urlsplit(url)
    return pymysql.connect(host=parts.hostname, port=parts.port, user=parts.username, password=parts.password or "")


@contextmanager
def mariadb_server(home: Path) -> Iterator[str]:
    """Start a server, and yield its URL. The variable RELET_TEST_MYSQL_URL names an existing one instead."""
    if url := os.environ.get(OUTSIDE_URL):
        yield url
        return
    common = ["--no-defaults", f"--datadir={home}/data", f"--user={getpass.getuser()}", "--innodb-log-file-size=8M"]
    install = [require_program("mariadb-install-db"), *common, "--auth-root-authentication-method=normal"]
    subprocess.run(install, check=True, capture_output=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    url = f"mysql://root@127.0.0.1:{port}"
    options = [f"--port={port}", "--bind-address=127.0.0.1", f"--socket={home}/s", f"--log-error={home}/log"]
    with subprocess.Popen([require_program("mariadbd"), *common, *options], stderr=subprocess.DEVNULL) as server:

        def answers() -> bool:
            assert server.poll() is None, (home / "log").read_text()
            with suppress(pymysql.OperationalError), closing(connect(url)):
                return True
            return False

        try:
            until(answers)
            yield url
        finally:
            server.kill()


@contextmanager
def new_database(server_url: str) -> Iterator[str]:
    """Create an empty database, and yield its URL."""
    name = f"test_{uuid4().hex}"
    with closing(connect(server_url)) as admin, admin.cursor() as cursor:
        cursor.execute(f"create database {name}")
        yield f"{server_url}/{name}"
        cursor.execute("select id from information_schema.processlist where db = %s", [name])
        for (session,) in cursor.fetchall():
            with suppress(pymysql.Error):
                cursor.execute(f"kill {session}")
        cursor.execute(f"drop database {name}")
