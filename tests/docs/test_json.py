"""The `--json` output of commands has the shape that the reference documents."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import pytest

from docs.generators.records import COMMAND_OUTPUTS, json_names, record_classes
from tests.support.commands import run_command
from tests.support.sqlite import put_database

TASKS = """\
from relet import App, Reject
app = App("sqlite:///jobs.db")

@app.task
def add(a: int, b: int) -> int:
    return a + b

@app.task
def spoil() -> None: ...
"""

COMMANDS = {
    "relet enqueue": "enqueue add 1 2",
    "relet run TASK": "run add 1 2",
    "relet run --once": "run --once",
    "relet status": "status",
    "relet jobs ls": "jobs ls",
    "relet jobs show": "jobs show ID",
    "relet jobs why": "jobs why ID",
    "relet jobs cancel, retry, rm": "jobs cancel ID",
    "relet dead ls": "dead ls",
    "relet dead stats": "dead stats",
    "relet queues ls": "queues ls",
    "relet queues pause, resume, drain, purge": "queues pause default",
    "relet workers ls, drain, stop": "workers ls",
    "relet routines ls, enable, disable, pause, resume, delete": "routines ls",
    "relet schedules ls, upsert, enable, disable, pause, resume, delete": "schedules upsert nightly add 1 2 --every 1d",
    "relet limits ls, set, pause, resume, forget": "limits set stripe --concurrency 1",
    "relet breakers ls, open, close, reset": "breakers ls",
    "relet leases": "leases",
    "relet recover": "recover",
    "relet doctor": "doctor",
    "relet health": "health",
    "relet cluster health": "cluster health",
    "relet uptime": "uptime",
    "relet scale-hint": "scale-hint",
    "relet alerts ls": "alerts ls",
    "relet alerts silences": "alerts silences",
    "relet webhooks ls, enable, disable, rm": "webhooks ls",
    "relet webhooks deliveries, test, redeliver": "webhooks deliveries",
    "relet migrate": "migrate status",
    "relet init": "init elsewhere",
}
"""A command line for each documented output.

`tests/cli` covers `enqueue --wait` and dead letters, which need a worker.
"""


def keys_of(form: str) -> set[str]:
    """Return the JSON keys that a documented output names, directly or through a record."""
    record = record_classes().get(form)
    return set(json_names(record).values()) if record else set(re.findall(r'"(\w+)":', form))


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> str:
    """Create a directory with an app and one job, and return the job's id."""
    monkeypatch.chdir(tmp_path)
    for name in ("RELET_URL", "RELET_APP"):
        monkeypatch.delenv(name, raising=False)
    put_database(tmp_path / "jobs.db")
    (tmp_path / "json_shop.py").write_text(TASKS, "utf-8")
    (tmp_path / "relet.toml").write_text('app = "json_shop"\nurl = "sqlite:///jobs.db"\n', "utf-8")
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    # An app stays bound to the directory in which it was first used.
    monkeypatch.delitem(sys.modules, "json_shop", raising=False)
    assert run_command("enqueue", "add", "1", "2") == 0
    return capsys.readouterr().out.strip()


@pytest.mark.parametrize("name", COMMANDS)
def test_command_prints_documented_json_shape(name: str, shop: str, capsys: pytest.CaptureFixture[str]) -> None:
    words = [shop if word == "ID" else word for word in COMMANDS[name].split()]
    run_command(*words, "--json")
    printed = json.loads(capsys.readouterr().out)
    assert keys_of(dict(COMMAND_OUTPUTS)[name]) <= printed.keys()


@pytest.mark.slow
def test_every_documented_json_output_lists_at_least_one_key() -> None:
    assert all(keys_of(form) for _, form in COMMAND_OUTPUTS)
