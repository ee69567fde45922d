"""Start a MariaDB server in a folder, for examples and tests."""

from __future__ import annotations

import getpass
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import pymysql

_PATH = os.pathsep.join([os.environ.get("PATH", os.defpath), "/usr/sbin"])


def is_installed() -> bool:
    """Return whether the server's program is installed."""
    return shutil.which("mariadbd", path=_PATH) is not None


@contextmanager
def mariadb_server(home: Path) -> Generator[str]:
    """Run a server on a free port of the loopback address, and yield its URL."""
    common = ["--no-defaults", f"--datadir={home}/mariadb", f"--user={getpass.getuser()}", "--innodb-log-file-size=8M"]
    variables = os.environ | {"PATH": _PATH}
    install = ["mariadb-install-db", *common, "--auth-root-authentication-method=normal"]
    subprocess.run(install, check=True, capture_output=True, env=variables)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    url = f"mysql://root@127.0.0.1:{port}"
    options = [f"--port={port}", "--bind-address=127.0.0.1", f"--socket={home}/s", f"--log-error={home}/mariadb.log"]
    with subprocess.Popen(["mariadbd", *common, *options], stderr=subprocess.DEVNULL, env=variables) as server:
        try:
            while not _answers(url):
                if server.poll() is not None:
                    raise RuntimeError(f"MariaDB did not start: {(home / 'mariadb.log').read_text()}")
                time.sleep(0.05)
            yield url
        finally:
            server.kill()


@contextmanager
def new_database(server_url: str) -> Generator[str]:
    """Create an empty database, yield its URL, and drop it."""
    name = f"shop_{uuid4().hex}"
    with closing(_connect(server_url)) as admin, admin.cursor() as cursor:
        cursor.execute(f"create database {name}")
        yield f"{server_url}/{name}"
        cursor.execute("select id from information_schema.processlist where db = %s", [name])
        for (session,) in cursor.fetchall():
            with suppress(pymysql.Error):  # The session has just ended.
                cursor.execute(f"kill {session}")
        cursor.execute(f"drop database {name}")


def _answers(url: str) -> bool:
    with suppress(pymysql.OperationalError), closing(_connect(url)):
        return True
    return False


def _connect(url: str) -> Any:
    parts = urlsplit(url)
    return pymysql.connect(
        host=parts.hostname, port=parts.port or 3306, user=parts.username, password=parts.password or ""
    )
