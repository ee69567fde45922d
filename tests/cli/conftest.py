"""Fixtures that run `relet` commands in this process, against a real store on disk with jobs in any state."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.commands import run_command
from tests.support.sample_store import SampleStore
from tests.support.sqlite import put_database
from tests.support.time_limits import generous_time_limits

__all__ = ["generous_time_limits"]


class CommandResult(NamedTuple):
    """The exit status and output of a command."""

    status: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)

    @property
    def rows(self) -> list[list[str]]:
        """The rows of the printed table, split at whitespace, without the header."""
        return [line.split() for line in self.out.splitlines()[1:]]


Cli = Callable[..., CommandResult]


@pytest.fixture
def cli(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cli:
    """Return a function that runs a command in an empty directory, without the environment variables that affect it."""
    for name in ("RELET_URL", "RELET_APP", "WORKER_ID", "NO_COLOR", "COLUMNS"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)

    def run(*argv: str) -> CommandResult:
        capsys.readouterr()
        status = run_command(*argv)
        captured = capsys.readouterr()
        return CommandResult(status, captured.out, captured.err)

    return run


@pytest.fixture
def fresh_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Unload the modules that a test imported from its temporary directory, so that the next test cannot see them."""
    monkeypatch.chdir(tmp_path)
    before, path = set(sys.modules), list(sys.path)
    yield
    sys.path[:] = path
    for name in set(sys.modules) - before:
        if getattr(sys.modules[name], "__file__", None) and str(tmp_path) in str(sys.modules[name].__file__):
            del sys.modules[name]


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[SampleStore]:
    put_database(tmp_path / "relet.db")
    shop = SampleStore(f"sqlite:///{tmp_path}/relet.db")
    yield shop
    shop.store.close()


def text(job_id: bytes) -> str:
    """Format a job id as a UUID string."""
    from uuid import UUID

    return str(UUID(bytes=job_id))
