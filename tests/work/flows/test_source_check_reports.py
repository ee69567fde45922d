"""Test where the findings of the source check appear, with real processes."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import warm
from tests.testing.test_task_errors import PYTEST

pytestmark = pytest.mark.slow

SHOP = """
import time; from relet import App, Flow
app = App("sqlite:///jobs.db")

@app.task
def charge() -> None: ...

@app.task
def order(flow: Flow) -> None:
    flow.sleep(0)
    time.sleep(1) if flow.attempt > 1 else None

@app.task
def refresh_token(flow: Flow) -> None:
    charge.call()
"""
ORDER = "shop.py:11: in shop.order, time.sleep(…) occupies a worker"
TOKEN = "shop.py:15: in shop.refresh_token, charge.call(…) only describes a job"


def python(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    variables = {name: value for name, value in os.environ.items() if not name.startswith("RELET_")}
    command = [sys.executable, *arguments]
    return warm.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=True)


def relet(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return python(folder, "-m", "relet", *arguments, "-A", "shop")


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    (tmp_path / "shop.py").write_text(SHOP)
    relet(tmp_path, "migrate")
    return tmp_path


def test_worker_logs_each_finding_once_and_holds_only_the_flow_with_an_error(shop: Path):
    python(shop, "-c", "from shop import *; order.enqueue(), order.enqueue(), refresh_token.enqueue()")
    with pytest.raises(subprocess.CalledProcessError) as failed:
        relet(shop, "worker", "--burst")
    log = failed.value.stdout + failed.value.stderr
    at_start = log.partition("is ready")[0]
    assert (log.count(ORDER), at_start.count(TOKEN), at_start.count("# relet: ok")) == (1, 1, 2)
    (held,) = json.loads(relet(shop, "jobs", "ls", "--state", "dead", "--json").stdout)["jobs"]
    assert held["task"] == "shop.refresh_token"
    assert len(json.loads(relet(shop, "jobs", "ls", "--state", "succeeded", "--json").stdout)["jobs"]) == 2


def test_flows_check_lists_findings_without_a_flow_under_way_and_fails_for_an_error(shop: Path):
    with pytest.raises(subprocess.CalledProcessError) as failed:
        relet(shop, "flows", "check")
    lines = failed.value.stdout.splitlines()
    assert [line.split()[0] for line in lines[:2]] == ["warning", "ERROR"]
    assert [ORDER in lines[0], TOKEN in lines[1], "# relet: ok" in lines[3], failed.value.returncode] == [True] * 3 + [
        6
    ]
    result = json.loads(relet(shop, "flows", "check", "--json", "--task", "order").stdout)
    (mistake,) = result["mistakes"]
    assert result["ok"]
    assert mistake.items() >= {"task": "shop.order", "file": "shop.py", "line": 11, "rule": "sleep"}.items()
    as_lines = relet(shop, "flows", "check", "--jsonl", "--task", "order")
    assert (as_lines.stdout, ORDER in as_lines.stderr) == ("", True)


def test_doctor_lists_findings(shop: Path):
    findings = json.loads(relet(shop, "doctor", "--json").stdout)["findings"]
    order, token = (finding for finding in findings if finding["check"] == "flow code")
    assert (order["found"].startswith(ORDER), token["found"].startswith(TOKEN)) == (True, True)
    assert (order["level"], token["level"]) == ("note", "warning")


THEIR_TESTS = """
from shop import app, order

def test_harness(relet_test, caplog):
    t = relet_test(app)
    order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert caplog.messages == []

def test_worker(caplog, tmp_path):
    app.settings = app.settings.override({"url": f"sqlite:///{tmp_path}/test.db"})
    with app, app.worker():
        order.enqueue().result()
    assert "occupies a worker" not in caplog.text
"""


def test_pytest_lists_the_findings_of_flows_that_ran_and_logs_none(shop: Path):
    (shop / "test_theirs.py").write_text(THEIR_TESTS)
    output = python(shop, *PYTEST[1:]).stdout
    assert output.count(f"test_theirs.py::test_harness\ntest_theirs.py::test_worker\n{ORDER}") == 1
    assert "refresh_token" not in output


@pytest.mark.parametrize(
    ("program", "is_imported"),
    [
        ("from shop import app, order; order.enqueue()", False),
        ("import relet; app = relet.App(); app.task(name='t')(print)\nwith app.worker(): pass", False),
        ("from shop import app\nwith app.worker(): pass", True),
    ],
    ids=["producer", "worker without flows", "worker with flows"],
)
def test_only_a_worker_with_flows_imports_the_check(shop: Path, program: str, is_imported: bool):
    code = f"{program}\nimport sys; print('relet.work.flows.source_check' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], cwd=shop, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[-1] == str(is_imported)
