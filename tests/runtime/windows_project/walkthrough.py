"""Do in one process what a developer does on Windows. The program fails at the first step that does not work."""

import io
import json
import os
from contextlib import redirect_stderr, redirect_stdout
from datetime import UTC, datetime
from pathlib import Path

from shop import app, double, greet, quadruple

from relet import App
from relet.cli import main
from relet.errors import ReletError
from relet.testing import relet_test


def relet(*arguments: str, status: int | tuple[int, ...] = 0) -> str:
    """Run a command, check its exit status, and return all of its output."""
    output = io.StringIO()
    with redirect_stdout(output), redirect_stderr(output):
        ended = main(arguments)
    assert ended in (status if isinstance(status, tuple) else (status,)), (arguments, ended, output.getvalue())
    return output.getvalue()


def error_of(action) -> str:
    try:
        action()
    except ReletError as error:
        return str(error)
    raise AssertionError("Nothing was refused.")


def render() -> None:
    """Stand for a task that needs its own process."""


def run_jobs_in_tests() -> None:
    with app.inline():
        assert double.enqueue(2).result() == 4
    with relet_test(app) as harness:
        double.enqueue(3)
        harness.crash(double, at="before_commit")
        harness.run_until_idle()
        assert harness.result(double, n=3).value == 6


def run_jobs_in_a_worker() -> None:
    with app.transaction():
        jobs = [double.enqueue(4), greet.enqueue("Ada"), quadruple.enqueue(5)]
    with app.worker(poll="20ms"):
        assert [job.result("60s") for job in jobs] == [8, "Grüße, Ada ☃", 20]


def run_commands() -> None:
    assert "shop.quadruple" in relet("jobs", "ls")
    distant = double.options(at=datetime(4000, 6, 1, tzinfo=UTC)).enqueue(1)
    assert "4000-" in relet("jobs", "show", str(distant.id))
    assert json.loads(relet("status", "--json"))
    assert "python" in relet("doctor", "-A", "shop:app", status=(0, 6))
    assert "worker" in relet("completion", "bash")
    if app.url.startswith("sqlite"):
        relet("backup", "backups")
        assert [file.suffix for file in Path("backups").iterdir()] == [".db"]


def check_refusals() -> None:
    other = App(os.environ["RELET_URL"])
    other.task(executor="process")(render)
    refusals = {
        "`relet up`": relet("up", "status", status=2),
        "`relet demo`": relet("demo", status=2),
        "`relet cluster`": relet("cluster", "status", status=2),
        "The cluster": error_of(App("cluster:///cluster.toml").open),
        "executor='process'": error_of(other.worker().start),
        "hold_lease": error_of(app.worker(hold_lease="15m").start),
    }
    for feature, message in refusals.items():
        assert f"{feature} is not available on Windows, so " in message, message
        assert len(message.splitlines()) == 1, message


for step in (run_jobs_in_tests, run_jobs_in_a_worker, run_commands, check_refusals):
    step()
app.close()
print("All steps passed.")
