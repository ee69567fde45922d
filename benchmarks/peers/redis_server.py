"""Run a private Redis server for the job queues that need one."""

from __future__ import annotations

import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.peers.deployment import BenchmarkFailed
from benchmarks.testbed import wait_for

SETTINGS = ("--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--appendfsync", "everysec")


@contextmanager
def redis_server(program: str, parent_dir: Path, *flags: str) -> Iterator[tuple[str, int]]:
    """Start an empty server, and yield its URL and its pid. Raises BenchmarkFailed if it does not start."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    log = Path(tempfile.mkdtemp(dir=parent_dir)) / "redis.log"
    command = [program, "--port", str(port), "--dir", str(log.parent), *SETTINGS, *flags]
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            if not wait_for(lambda: "Ready to accept connections" in log.read_text(), 20):
                raise BenchmarkFailed(f"Redis did not start: {log.read_text()[-300:]}")
            yield f"redis://127.0.0.1:{port}/0", process.pid
        finally:
            process.kill()


def redis_version(program: str) -> str:
    """Return the version of the server program."""
    output = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    return output.partition(" v=")[2].partition(" ")[0]
