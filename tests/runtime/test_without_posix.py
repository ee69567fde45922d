"""Relet works without the modules and functions that Windows lacks. `test_windows.py` tests Windows' own Python."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import relet

PROJECT = Path(__file__).with_name("windows_project")

HIDE_POSIX = """
import asyncio, concurrent.futures.thread, logging, random, selectors, subprocess, uuid  # These need what is hidden.
import os, platform, select, signal, socket, sys
import relet.runtime.platform.locks  # It uses msvcrt on Windows, for which fcntl stands in here.

platform.uname()  # It is cached for the libraries that ask later.
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "tty", "uvloop"]))
windows_signals = {"SIGABRT", "SIGFPE", "SIGILL", "SIGINT", "SIGSEGV", "SIGTERM", "SIG_DFL", "SIG_IGN"}
missing = {
    os: "fork register_at_fork getuid geteuid uname eventfd pread pwrite setsid killpg nice O_CLOEXEC O_NOFOLLOW".split(),
    select: ["poll"],
    socket: ["send_fds", "recv_fds"],
    signal: ["setitimer", "pthread_sigmask", *(n for n in vars(signal) if n[:3] == "SIG" and n not in windows_signals)],
}
for module, names in missing.items():
    for name in names:
        vars(module).pop(name, None)
"""

NEED_POSIX = (
    *("relet.supervise.", "relet.cli.processes.up", "relet.cli.demo.", "relet.store.cluster", "relet.cli.cluster"),
    *("relet.store.move.cluster", "relet.store.move.new_cluster"),
    *("relet.work.executors.fork_server_main", "relet.work.executors.fork_hazards"),
    *("relet.work.executors.child_main", "relet.work.cleanup.process_state"),
)
"""The beginnings of the names of the modules whose features are refused on Windows."""


def run_without_posix(code: str, folder: Path) -> str:
    variables = {**os.environ, "RELET_URL": "sqlite:///jobs.db", "RELET_LOCK_DIR": "locks"}
    command = [sys.executable, "-c", HIDE_POSIX + code]
    ran = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


@pytest.mark.slow
def test_core_features_work_without_posix_modules_and_unsupported_features_are_refused(tmp_path: Path):
    shutil.copytree(PROJECT, tmp_path, dirs_exist_ok=True)

    assert run_without_posix("import walkthrough", tmp_path).endswith("All steps passed.\n")


@pytest.mark.slow
def test_every_module_that_windows_needs_can_be_imported(tmp_path: Path):
    source = Path(relet.__file__).parent
    names = [".".join(("relet", *file.relative_to(source).with_suffix("").parts)) for file in source.rglob("*.py")]
    # Integrations are left out, because the libraries that they import check the platform in other ways.
    left_out = (*NEED_POSIX, "relet.contrib.", "relet.introspection.celery", "relet.cli.processes.mcp_tools")
    modules = [name for name in names if not name.startswith(left_out) and not name.endswith("__")]
    assert len(modules) > 400

    run_without_posix("\n".join(f"import {module}" for module in modules), tmp_path)
