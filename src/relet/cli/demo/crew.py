"""The demo's processes under `relet up`: two workers, and the dashboard where it is installed."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import webbrowser
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path

from relet.cli.demo.workload import LEDGER
from relet.cli.web import NEEDED
from relet.errors import StoreUnavailable
from relet.records.slots import SlotInfo
from relet.supervise.control import ask
from relet.supervise.place import FOLDER, SupervisorPlace
from relet.supervise.requests import AskStatus

LEASE, HEARTBEAT = "3s", "1s"
"""Short, so that a paused worker is over soon. The defaults are 90 s and 30 s."""

PROGRAMS = """
[tool.relet.up]
max_restarts = 100_000 # the demo kills, and a job of its own does

[tool.relet.up.primary]

[tool.relet.up.backup]
"""
WEB = """
[tool.relet.up.web]
command = "relet web --port {port}"
"""


@dataclass
class Crew:
    """A supervisor, and what it keeps running."""

    url: str
    place: Path
    ledger: Path
    paused: set[int] = field(default_factory=set[int])
    """Workers that stand still, by process id."""

    def __post_init__(self) -> None:
        self._home = self.place / "up"
        self._control = SupervisorPlace(self._home / FOLDER)
        self._log = self.place / "up.log"
        self._port = _free_port() if all(map(find_spec, NEEDED)) else 0
        self._supervisor: subprocess.Popen[bytes] | None = None

    @property
    def dashboard(self) -> str:
        """Its address; empty: it is not installed."""
        return f"http://127.0.0.1:{self._port}/admin/workers" if self._port else ""

    def open_dashboard(self) -> None:
        """In a browser, where there is a screen for one."""
        if sys.platform == "darwin" or os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"):
            webbrowser.open(self.dashboard)

    def start(self) -> None:
        """Returns at once."""
        self._home.mkdir(parents=True, exist_ok=True)
        programs = PROGRAMS + (WEB.format(port=self._port) if self._port else "")
        (self._home / "pyproject.toml").write_text(programs)  # stronger than what is in any folder above
        with self._log.open("ab") as log:
            self._supervisor = subprocess.Popen(
                [sys.executable, "-m", "relet", "up"],
                cwd=self._home,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment(),
                start_new_session=True,
            )

    def _environment(self) -> dict[str, str]:
        own = {key: value for key, value in os.environ.items() if not key.startswith("RELET_")}
        return own | {
            "RELET_URL": self.url,
            "RELET_APP": "relet.cli.demo.workload:app",
            "RELET_LEASE": LEASE,
            "RELET_HEARTBEAT": HEARTBEAT,
            "RELET_SLOTS": "8",
            "RELET_GRACE": "5s",
            "RELET_LOCK_DIR": str(self.place / "locks"),
            LEDGER: str(self.ledger),
        }

    def workers(self) -> list[SlotInfo]:
        """How they stand. Raises StoreUnavailable if there will never be any."""
        if self._supervisor is None or self._supervisor.poll() is not None:
            raise StoreUnavailable(
                f"The supervisor has ended: {self._last_words()}\nWhat was submitted is in the store."
            )
        slots = ask(self._control, AskStatus()).slots if self._control.answers() else ()
        workers = [slot for slot in slots if slot.kind == "worker"]
        for slot in workers:
            if slot.state == "errored":
                raise StoreUnavailable(
                    f"Worker {slot.name} does not start: {slot.trouble}\n{self._last_words()}\n"
                    "What was submitted is in the store."
                )
        return workers

    def _last_words(self) -> str:
        lines = [line for line in self._log.read_text(errors="replace").splitlines() if line.strip()]
        return lines[-1] if lines else "(it said nothing)"

    def pause(self, pid: int) -> None:
        """SIGSTOP: it does not know that time passes."""
        os.kill(pid, signal.SIGSTOP)
        self.paused.add(pid)

    def resume(self, pid: int) -> None:
        """SIGCONT: it goes on as if nothing had happened."""
        self.paused.discard(pid)
        os.kill(pid, signal.SIGCONT)

    def kill(self, pid: int) -> None:
        """SIGKILL: it has no time for anything."""
        self.paused.discard(pid)
        os.kill(pid, signal.SIGKILL)

    def dismiss(self) -> int:
        """SIGTERM, and wait for the drain; returns the exit status of the supervisor: 0 if all could finish."""
        for pid in tuple(self.paused):
            self.resume(pid)
        if self._supervisor is None:
            return 0
        self._supervisor.terminate()
        return self._supervisor.wait()


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as found:
        return found.getsockname()[1]
