"""Test the helper process that renews a worker's lease, for a limited time, while native code holds the GIL."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from relet.supervise.strays import start_time_of
from relet.work.executors.guard import children
from relet.work.supervised.protocol import Phase
from relet.work.system.lease_process import LeaseProcessConfig
from tests.support.programs import IS_FREE_THREADED
from tests.support.units import SECOND
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox
from tests.work.supervised.test_protocol import SupervisedWorkers
from tests.work.timing import SHORT_LEASE_FLAGS, SHORT_LEASE_S


def test_helper_process_eventually_stops_renewing_the_lease_of_a_frozen_worker() -> None:
    terms = LeaseProcessConfig("", 90 * SECOND, 30 * SECOND, 100 * SECOND)
    assert terms.due_at(0, -(2**62)) == 45 * SECOND
    assert terms.due_at(0, 45 * SECOND) == 90 * SECOND
    assert terms.due_at(0, 90 * SECOND) is None


@pytest.mark.slow
def test_worker_keeps_its_lease_while_native_code_holds_the_gil(any_sandbox: Sandbox) -> None:
    with SupervisedWorkers(any_sandbox) as workers:
        first = workers.worker(*SHORT_LEASE_FLAGS, "--hold-lease", "60s")
        first.until(Phase.READY)
        job = tasks.seize.enqueue(any_sandbox.ledger, SHORT_LEASE_S + 3)
        until(any_sandbox.lines)
        workers.worker(*SHORT_LEASE_FLAGS).until(Phase.READY)
        assert job.result("45s") == first.popen.pid
        assert len(any_sandbox.lines()) == 1, "nobody else has run it"


@pytest.mark.slow
@pytest.mark.skipif(IS_FREE_THREADED, reason="this build has no GIL to hold")
def test_worker_loses_its_job_when_the_gil_is_held_for_longer_than_the_configured_limit(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        workers.worker(*SHORT_LEASE_FLAGS, "--hold-lease", "3s").until(Phase.READY)
        job = tasks.seize.enqueue(sandbox.ledger, 300)
        until(sandbox.lines)
        second = workers.worker(*SHORT_LEASE_FLAGS)
        assert job.result("45s") == second.popen.pid


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs a parent-death signal")
def test_helper_that_was_frozen_with_its_worker_exits_when_the_worker_is_killed(tmp_path) -> None:
    code = (
        "from relet.work.system.lease_process import *\n"
        "helper = LeaseProcess(LeaseProcessConfig('sqlite:///jobs.db', 90 * SECOND, SECOND, 0))\n"
        "helper.begin()\n"
        "os.killpg(0, signal.SIGSTOP)"
    )
    worker = subprocess.Popen([sys.executable, "-c", code], cwd=tmp_path, start_new_session=True)
    try:
        os.waitid(os.P_PID, worker.pid, os.WSTOPPED)
        (helper,) = children(worker.pid)
        worker.kill()
        until(lambda: not start_time_of(helper))
    finally:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()
