"""Checks which modules are imported at start-up, because every process of a user pays for them."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sqlite import put_database

LOADED = "import json, sys; {}; print(); print(json.dumps(sorted(sys.modules)))"
PROGRAM = """
import relet
app = relet.App()
@app.task
def add(a: int) -> int:
    return a
"""
SLOW_IMPORTS = {
    *("asyncio", "cronsim", "email", "hashlib", "http", "importlib.resources", "multiprocessing"),
    *("shutil", "socket", "ssl", "zoneinfo", "relet.rules.why.jobs", "relet.operations.schedules"),
}
"""Modules that are slow to import and that no ordinary call needs."""
STORE = {
    "codec",
    "errors",
    "formats",
    "introspection",
    "job",
    "logs",
    "operations",
    "records",
    "rules",
    "runtime",
    "settings",
    "store",
}
APP = {*STORE, "app", "context", "integrations"}


def loaded(code: str, folder: Path) -> set[str]:
    """Return the modules that a new process has imported after running `code`."""
    variables = {**os.environ, "RELET_URL": f"sqlite:///{folder}/jobs.db"}
    command = (sys.executable, "-c", LOADED.format(code))
    ran = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=True)
    return set(json.loads(ran.stdout.splitlines()[-1]))


def packages(modules: set[str]) -> set[str]:
    """Return the names of Relet's top-level packages among these modules."""
    return {name.split(".")[1] for name in modules if name.startswith("relet.")}


def test_importing_relet_imports_no_subpackage(tmp_path: Path):
    assert packages(loaded("import relet", tmp_path)) == set()


@pytest.mark.slow
def test_importing_the_app_class_does_not_import_the_worker_or_asyncio(tmp_path: Path):
    found = loaded("import relet; relet.App", tmp_path)

    assert packages(found) <= APP
    assert not found & {*SLOW_IMPORTS, "apsw", "psycopg"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "may"),
    [
        (["status"], {*STORE, "cli"}),
        (["jobs", "ls"], {*STORE, "cli"}),
        (["enqueue", "-A", "program:app", "add", "a=1"], {*APP, "cli", "work"}),
    ],
    ids=["status", "jobs", "enqueue"],
)
def test_cli_command_imports_only_the_packages_it_needs(command: list[str], may: set[str], tmp_path: Path):
    put_database(tmp_path / "jobs.db")
    (tmp_path / "program.py").write_text(PROGRAM)

    found = loaded(f"from relet.cli import main; main({command!r})", tmp_path)

    assert packages(found) <= may
    assert not found & {*SLOW_IMPORTS, "psycopg", "starlette"}
