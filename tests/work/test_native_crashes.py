"""Test that a crash in native code prints its stack, without getting in the way of the application's own handlers."""

import signal
from pathlib import Path

import pytest

from tests.contrib.programs import Folder
from tests.support.sqlite import put_database

pytestmark = pytest.mark.slow

SHOP = """
import ctypes, resource
from relet import App

app = App("sqlite:///jobs.db")

@app.task(retry=1, OPTIONS)
def thumbnail() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)
"""
WORKER = ("worker", "-A", "shop", "--burst")
STACK = "in thumbnail"


def shop_with_job(path: Path, options: str = "") -> Folder:
    put_database(path / "jobs.db")
    (path / "shop.py").write_text(SHOP.replace("OPTIONS", options))
    folder = Folder(path)
    folder.variables.pop("PYTHONFAULTHANDLER", None)
    folder.python("-c", "import shop; shop.thumbnail.enqueue()")
    return folder


def run_worker_after(folder: Folder, setup: str, status: int) -> str:
    """Run the worker command after the application's own code, as `manage.py relet worker` does."""
    return folder.python("-c", f"{setup}\nfrom relet.cli import main\nmain({list(WORKER)})", status=status)


def test_crash_of_a_worker_prints_the_stack(tmp_path: Path) -> None:
    assert STACK in shop_with_job(tmp_path).python("-m", "relet", *WORKER, status=-signal.SIGSEGV)


@pytest.mark.parametrize("fork_children", ["false", "true"])
def test_crash_of_a_child_process_prints_the_stack(tmp_path: Path, fork_children: str) -> None:
    folder = shop_with_job(
        tmp_path, 'executor="process", cpu="60s"' if fork_children == "true" else 'executor="process"'
    )
    folder.variables["RELET_FORK_CHILDREN"] = fork_children
    assert STACK in run_worker_after(folder, "", status=0)


def test_applications_own_faulthandler_keeps_its_file(tmp_path: Path) -> None:
    setup = "import faulthandler; faulthandler.enable(open('crashes', 'w'))"
    assert STACK not in run_worker_after(shop_with_job(tmp_path), setup, status=-signal.SIGSEGV)
    assert STACK in (tmp_path / "crashes").read_text()


def test_native_handler_of_the_application_stays_first(tmp_path: Path) -> None:
    setup = f"import ctypes; libc = ctypes.CDLL(None); libc.signal({int(signal.SIGSEGV)}, libc._exit)"
    assert STACK not in run_worker_after(shop_with_job(tmp_path), setup, status=signal.SIGSEGV)
