"""Run a private Redis server for the job queues that need one."""

from __future__ import annotations

import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from benchmarks.peers.deployment import BenchmarkFailed
from benchmarks.testbed import wait_for

SETTINGS = ("--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--appendfsync", "everysec")


class RedisServer:
    """An empty server on a free port. It runs for the duration of a `with` block."""

    def __init__(self, program: str, parent_dir: Path, *flags: str) -> None:
        with socket.create_server(("127.0.0.1", 0)) as unused:
            self.port: int = unused.getsockname()[1]
        self.url = f"redis://127.0.0.1:{self.port}/0"
        self._log = Path(tempfile.mkdtemp(dir=parent_dir)) / "redis.log"
        self._command = [program, "--port", str(self.port), "--dir", str(self._log.parent), *SETTINGS, *flags]

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_details: object) -> None:
        self.process.kill()
        self.process.wait()

    def start(self) -> None:
        """Start the server with the data that it had. Raises BenchmarkFailed if it does not start."""
        with self._log.open("wb") as output:
            self.process = subprocess.Popen(self._command, stdout=output, stderr=output)
        if not wait_for(lambda: "Ready to accept connections" in self._log.read_text(), 20):
            self.__exit__()
            raise BenchmarkFailed(f"Redis did not start: {self._log.read_text()[-300:]}")

    def stop(self) -> None:
        """Shut the server down cleanly, which saves all its data."""
        self.process.terminate()
        self.process.wait()


@contextmanager
def redis_server(program: str, parent_dir: Path, *flags: str) -> Iterator[tuple[str, int]]:
    """Start an empty server, and yield its URL and its pid. Raises BenchmarkFailed if it does not start."""
    with RedisServer(program, parent_dir, *flags) as server:
        yield server.url, server.process.pid


def redis_version(program: str) -> str:
    """Return the version of the server program."""
    output = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    return output.partition(" v=")[2].partition(" ")[0]
