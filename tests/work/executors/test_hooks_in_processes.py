"""Test the `around_run` and `around_worker` hooks in child processes."""

import os
from pathlib import Path

import pytest

from tests.support.apps import configure
from tests.support.sqlite import put_database
from tests.work import hooked_app


def test_worker_and_job_hooks_are_called_in_the_child_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put_database(tmp_path / "jobs.db")
    ledger = tmp_path / "ledger"
    monkeypatch.setenv(hooked_app.LEDGER, str(ledger))
    code = {"url": f"sqlite:///{tmp_path}/jobs.db", "poll": "50ms", "lock_dir": str(tmp_path / "locks")}
    configure(hooked_app.app, **code, cwd=tmp_path)
    with hooked_app.app, hooked_app.app.worker(slots=1):
        child = hooked_app.plain.enqueue().result("45s")
        assert hooked_app.on_loop.enqueue().result("45s") == child
    lines = [line.split(" ", 1) for line in ledger.read_text().splitlines()]
    assert [said for pid, said in lines if pid == str(child)] == [
        "opens",
        "begins plain",
        "attempt 1",
        "ends",
        "begins on_loop",
        "ends",
        "closes its pool",
        "closes",
    ]
    assert [said for pid, said in lines if pid == str(os.getpid())] == ["opens", "closes its pool", "closes"]
