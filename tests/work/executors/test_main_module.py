"""Test tasks that are declared in `__main__`, which a child process imports again under another name."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


GUARDED = """
import os
from relet import App

app = App("sqlite:///{folder}/jobs.db")

@app.task(executor="process")
def apart(n: int) -> list[int]:
    return [n + 1, os.getpid()]

if __name__ == "__main__":
    with app.worker(lock_dir="{folder}/locks"):
        n, pid = apart.enqueue(1).result("45s")
        print("apart", n, pid != os.getpid())
"""

UNGUARDED = """
from relet import App

app = App("sqlite:///{folder}/jobs.db")

@app.task(executor="process", retry=1)
def apart() -> int:
    return 1

with app.worker(lock_dir="{folder}/locks"):
    try:
        apart.enqueue().result("45s")
    except Exception as error:
        print(type(error).__name__, error)
"""


def run(folder: Path, text: str, *how: str) -> str:
    (folder / "script.py").write_text(text.format(folder=folder))
    command = [sys.executable, *(how or ("script.py",))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, cwd=folder)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("how", [("script.py",), ("-m", "script")])
def test_task_in_main_module_runs_in_child_process(tmp_path: Path, how: tuple[str, ...]) -> None:
    assert run(tmp_path, GUARDED, *how) == "apart 2 True\n"


def test_task_in_a_child_process_fails_with_a_hint_if_the_script_lacks_a_main_guard(tmp_path: Path) -> None:
    output = run(tmp_path, UNGUARDED)
    assert output.startswith("JobFailed"), output
    assert 'if __name__ == "__main__":' in output
