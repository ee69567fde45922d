"""Runs `relet up` as users do: as a separate process, in a folder with a settings file."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from socket import create_server
from typing import Any, Self

import psutil

from relet.records.slots import SlotInfo
from relet.supervise.control import Answer, AskStatus, Reload, Request, call_supervisor
from relet.supervise.state_dir import FOLDER, StateDirectory
from tests.support import warm
from tests.support.waiting import until


def python(code: str) -> list[str]:
    """Return the command that runs this Python code."""
    return [sys.executable, "-c", code]


def free_port() -> int:
    """Return a free TCP port on this host."""
    with create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


class Up:
    """A supervisor with its programs."""

    starter: type[subprocess.Popen[Any]] = warm.Popen

    def __init__(
        self, folder: Path, programs: dict[str, dict[str, Any]], *flags: str, tasks: str = "", **env: str
    ) -> None:
        """`programs` holds the sections of the table `up` by name.

        A key whose value is not a table applies to all programs.
        """
        self.folder = folder
        self.place = StateDirectory(folder / FOLDER)
        self.configure(programs)
        (folder / "tasks.py").write_text(tasks)
        self._errors = (folder / "errors.log").open("w+b")
        self.popen = self.starter(
            [sys.executable, "-m", "relet", "up", *flags],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=self._errors,
            stderr=self._errors,
            start_new_session=True,
            env={**_clean(), "RELET_LOG_FORMAT": "json", "RELET_LOCK_DIR": str(folder / "locks"), **env},
        )

    def configure(self, programs: dict[str, dict[str, Any]]) -> None:
        """Write the settings file."""
        lines = ["[up]"]
        for name, section in programs.items():
            lines += [f"[up.{name}]", *(f"{key} = {json.dumps(value)}" for key, value in section.items())]
        (self.folder / "relet.toml").write_text("\n".join(lines) + "\n")

    # ── Queries
    def ask(self, request: Request) -> Answer:
        until(self.place.answers, 60)
        return call_supervisor(self.place, request)

    def reload(self, *names: str) -> Answer:
        """Reload these programs, or all of them, and return the supervisor's answer."""
        return self.ask(Reload(names))

    def slots(self) -> dict[str, SlotInfo]:
        """Return the state of each slot, by name."""
        return {slot.name: slot for slot in self.ask(AskStatus()).slots}

    def until(self, name: str, *states: str, seconds: float = 30) -> SlotInfo:
        """Wait until the slot is in one of these states, and return it."""
        return until(lambda: next((slot for slot in [self.slots()[name]] if slot.state in states), None), seconds, 0.05)

    @property
    def said(self) -> str:
        return (self.folder / "errors.log").read_text(errors="replace")

    def events(self, slot: str) -> list[dict[str, Any]]:
        """Return the events that the supervisor has logged for a slot."""
        lines = (line for line in self.said.splitlines() if line.endswith('"up_process": "supervisor"}'))
        return [event for line in lines if (event := json.loads(line)).get("slot") == slot]

    # ── Shutdown
    def signal(self, number: int) -> None:
        self.popen.send_signal(number)

    def end(self, seconds: float = 30) -> int:
        """Stop the supervisor and return its exit status."""
        if self.popen.poll() is None:
            self.popen.terminate()
        return self.popen.wait(seconds)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.popen.poll() is None:
            self.popen.send_signal(signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                self.popen.wait(10)
            self.popen.kill()
            self.popen.wait()
        self._errors.close()


class ColdUp(Up):
    """A supervisor that starts as a new interpreter, without the preloaded imports of `warm.py`."""

    starter = subprocess.Popen


def _clean() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith(("RELET_", "WORKER_", "NOTIFY_"))}


def alive(pids: Iterable[int | None]) -> set[int]:
    """Return the pids that are still running. A zombie does not count."""
    found: set[int] = set()
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            if pid and psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                found.add(pid)
    return found
