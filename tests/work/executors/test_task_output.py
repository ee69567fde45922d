"""Test that output and log records of tasks appear in the worker's log immediately, however the worker was started."""

import os
import sys
from pathlib import Path

import pytest

from relet import App, Retry
from tests.support import warm
from tests.support.waiting import until

PROGRAM = """
import logging
from relet import App

app = App("sqlite:///jobs.db")

@app.task(name="thread")
def thread() -> None:
    print("printed by a thread")
    logging.getLogger("shop").info("logged by a thread", extra={"order": 7})

@app.task(name="process", executor="process")
def process() -> None:
    print("printed by a process")
    try:
        1 / 0
    except ZeroDivisionError:
        logging.getLogger("shop").exception("logged by a %s", "process")

@app.task(name="declined", retry=1)
def declined() -> None:
    raise ValueError("the card was declined")

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s: %(message)s")
    app.run()
"""


@pytest.mark.slow
@pytest.mark.parametrize("command", [["-m", "relet", "worker", "-A", "shop"], ["shop.py"]], ids=["command", "program"])
def test_task_output_appears_while_worker_is_running(tmp_path: Path, command: list[str]) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    env = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    out = tmp_path / "out"
    app = App(f"sqlite:///{tmp_path}/jobs.db").open()
    for name in ("thread", "process", "declined"):
        app.enqueue_by_name(name, {})
    with out.open("wb") as log:
        worker = warm.Popen(
            [sys.executable, *command],
            cwd=tmp_path,
            env={**env, "RELET_LOCK_DIR": str(tmp_path)},
            stdout=log,
            stderr=log,
        )
    try:
        wanted = [f"{verb} by a {place}" for verb in ("printed", "logged") for place in ("thread", "process")]
        until(lambda: all(text in out.read_text() for text in (*wanted, "card was declined", "ZeroDivisionError")), 60)
    finally:
        worker.kill()
        worker.wait()
        app.close()
    if command[0] == "-m":
        lines = [line for line in out.read_text().splitlines() if "logged by a" in line]
        assert all("job=" in line and "task=" in line for line in lines), lines


def test_error_raised_by_a_backoff_function_is_recorded_in_the_attempt_history(tmp_path: Path) -> None:
    app = App(f"sqlite:///{tmp_path}/jobs.db")

    @app.task(name="fetch", retry=Retry(2, backoff=lambda failed: {"1": 60}[failed]))  # type: ignore[index]
    def fetch() -> None:
        raise OSError("no route")

    with app, app.worker(slots=1):
        job = fetch.enqueue()
        until(lambda: job.attempts)
        assert "no route (the back-off function raised KeyError: 1" in job.attempts[0].error
