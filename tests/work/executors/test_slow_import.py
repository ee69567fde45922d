"""Test how long a fork server may take to import a large application."""

import pytest

from relet.work.executors.child_protocol import Preload, TaskAddress
from relet.work.executors.fork_servers import ForkServer
from tests.support.units import MINUTE


@pytest.mark.slow
def test_fork_server_may_import_for_minutes_but_not_forever(tmp_path, monkeypatch):
    (tmp_path / "endless.py").write_text("import threading\nthreading.Event().wait()")
    monkeypatch.syspath_prepend(tmp_path)
    preload = Preload((TaskAddress("endless", "task", "endless.task"),), "sqlite:///jobs.db", 20, is_application=True)
    server = ForkServer(preload, tmp_path, now=0)
    try:
        server.poll(5 * MINUTE)
        assert server.report is None
        server.poll(11 * MINUTE)
        assert server.report.hazard == "takes more than 600 s"
    finally:
        server.process.close()
