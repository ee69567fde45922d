"""Relet's processes leave the garbage collector as Python or the application has set it."""

import subprocess
import sys

import pytest

APP = """
import gc, relet

{setup}
app = relet.App("sqlite:///jobs.db")


def report(name):
    with open(name, "w") as file:
        print(gc.isenabled(), gc.get_threshold(), file=file)


@app.task
def in_thread() -> None:
    report("thread")


@app.task(executor="process")
def in_child() -> None:
    report("child")
"""


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["", "gc.set_threshold(1234, 5, 6)"])
def test_worker_and_its_children_keep_the_thresholds_of_the_application(tmp_path, setup: str):
    def python(*arguments: str) -> None:
        subprocess.run([sys.executable, *arguments], cwd=tmp_path, check=True, capture_output=True, timeout=120)

    (tmp_path / "shop.py").write_text(APP.format(setup=setup))
    python("-c", "import shop; shop.report('plain'); shop.in_thread.enqueue(); shop.in_child.enqueue()")

    python("-m", "relet", "worker", "-A", "shop", "--burst")

    plain, thread, child = ((tmp_path / name).read_text() for name in ("plain", "thread", "child"))
    assert thread == child == plain
