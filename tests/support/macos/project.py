"""A project on an imitated Mac, whose commands can run under this version or an earlier release."""

import json
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import relet
from tests.support.macos import Mac
from tests.support.waiting import until

THIS_VERSION = Path(relet.__file__).parents[1]

TASKS = """
import threading
from relet import App

app = App()

@app.task
def export() -> None:
    with open("starts", "a") as file:
        file.write("x")
    threading.Event().wait()

@app.task(executor="process", memory="512M", cpu="20s", retry=1)
def increment(n: int) -> int:
    return n + 1
"""


class MacProject:
    """A folder with tasks and a SQLite store. Only a reboot or a lock file can show a death in time, not the lease."""

    def __init__(self, mac: Mac, folder: Path, stack: ExitStack) -> None:
        self.mac = mac
        self.folder = folder
        self._stack = stack
        self._variables = {name: value for name, value in os.environ.items() if not name.startswith("RELET_")} | {
            "RELET_APP": "tasks",
            "RELET_URL": "sqlite:///jobs.db",
            "RELET_LOCK_DIR": str(folder / "locks"),
            "RELET_LEASE": "10m",
            "RELET_HEARTBEAT": "200ms",
        }
        (folder / "tasks.py").write_text(TASKS)
        (folder / "starts").touch()
        self.relet("migrate")

    def relet(self, *words: str, source: Path = THIS_VERSION) -> str:
        """Run a command that must succeed, and return its output."""
        variables = self._variables | {"PYTHONPATH": str(source)}
        command = [self.mac.python, "-m", "relet", *words]
        return subprocess.check_output(command, cwd=self.folder, env=variables, text=True)

    def worker(self, name: str, source: Path = THIS_VERSION) -> "subprocess.Popen[bytes]":
        """Start a worker, which runs until the test ends, and wait until it is ready."""
        variables = self._variables | {"PYTHONPATH": str(source)}
        command = [self.mac.python, "-m", "relet", "worker", "--worker", name]
        with (self.folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(command, cwd=self.folder, env=variables, stdout=log, stderr=log)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        until(lambda: " is ready" in self.log(name))
        return process

    def busy_worker(self, name: str, source: Path = THIS_VERSION) -> "subprocess.Popen[bytes]":
        """Start the first worker, and give it a job that never ends."""
        worker = self.worker(name, source)
        self.relet("enqueue", "export", source=source)
        until(self.starts)
        return worker

    def log(self, worker: str) -> str:
        return (self.folder / f"{worker}.log").read_text()

    def starts(self) -> int:
        """Return how often the job that never ends was started."""
        return len((self.folder / "starts").read_text())

    def live_workers(self, source: Path = THIS_VERSION) -> set[str]:
        """Return the names of the workers that this version takes for alive."""
        workers = json.loads(self.relet("workers", "ls", "--json", source=source))["workers"]
        return {worker["worker"] for worker in workers if worker["live"]}
