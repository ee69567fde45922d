"""Run two real workers of a small app, either of which can be killed and replaced at any time."""

import sys
from pathlib import Path
from subprocess import DEVNULL, Popen
from typing import Self

from tests.support import warm


class Pair:
    """Two worker processes for the app in module `name`. Its tasks write to the file `ledger` in the same folder."""

    def __init__(self, folder: Path, name: str, code: str, url: str, *options: str) -> None:
        (folder / f"{name}.py").write_text(code)
        self.ledger = folder / "ledger"
        self._folder = folder
        self._command = [
            "-m",
            "relet",
            "worker",
            "-A",
            name,
            "--lease",
            "15s",
            "--quiet",
            "--lock-dir",
            str(folder),
            *options,
        ]
        path = f"{folder}:{':'.join(sys.path)}"
        self._env = {"PYTHONPATH": path, "PATH": "/usr/bin:/bin", "RELET_URL": url, "LEDGER": str(self.ledger)}
        self._workers: list[Popen[bytes]] = []

    def run(self, *command: str) -> Popen[bytes]:
        """Start Python with these arguments, in the directory and environment of the workers."""
        return warm.Popen([sys.executable, *command], cwd=self._folder, env=self._env, stdout=DEVNULL, stderr=DEVNULL)

    def kill(self, index: int) -> None:
        """Kill the worker with this index, 0 or 1, and start a replacement."""
        self._workers[index].kill()
        self._workers[index].wait()
        self._workers[index] = self.run(*self._command)

    def index_of(self, pid: int) -> int:
        """Return the index of the worker with this process id."""
        return [worker.pid for worker in self._workers].index(pid)

    def __enter__(self) -> Self:
        self._workers = [self.run(*self._command), self.run(*self._command)]
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.terminate()
        for worker in self._workers:
            worker.wait(20)
