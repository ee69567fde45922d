"""A project that is deployed into numbered folders, behind the link `current`."""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from relet.supervise.state_dir import StateDirectory
from tests.support.waiting import until


class Site:
    """The folders `releases` and `shared`, and the link."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.current = folder / "current"
        self.shared = folder / "shared"
        self.shared.mkdir()
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("RELET_", "NOTIFY_"))}
        self.env |= {"RELET_LOCK_DIR": str(self.shared / "locks"), "PWD": str(self.current)}

    def release(self, number: int) -> Path:
        return self.folder / "releases" / str(number)

    def upload(self, number: int, files: dict[str, str]) -> None:
        self.release(number).mkdir(parents=True)
        for name, text in files.items():
            (self.release(number) / name).write_text(text)

    def switch(self, number: int) -> None:
        self.current.unlink(missing_ok=True)
        self.current.symlink_to(self.release(number).relative_to(self.folder))

    def relet(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command as a shell would after `cd current`."""
        command = [sys.executable, "-m", "relet", *words]
        return subprocess.run(command, cwd=self.current, env=self.env, capture_output=True, text=True, check=False)

    @property
    def log(self) -> str:
        return (self.shared / "up.log").read_text()

    @contextmanager
    def supervising(self, *flags: str, state: Path, python: Path | str = sys.executable):
        """Run `relet up`, which must create its control socket in `state`."""
        command = [python, "-m", "relet", "up", *flags]
        with (
            (self.shared / "up.log").open("w") as log,
            subprocess.Popen(command, cwd=self.current, env=self.env, stdout=log, stderr=log) as supervisor,
        ):
            try:
                until(StateDirectory(state).answers)
                yield supervisor
            finally:
                supervisor.terminate()
