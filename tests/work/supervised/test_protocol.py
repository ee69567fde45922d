"""Test supervised processes: their status reports, the commands that they receive, and their exit with the
supervisor.
"""

import time
from contextlib import ExitStack

import pytest

from relet import State
from relet.cli.exits import Exit
from relet.errors import UsageError
from relet.work.supervised.client import inherited_supervisor_socket
from relet.work.supervised.protocol import VARIABLE, Died, Drain, Phase, StopWorker
from tests.support.supervisor import Supervised
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox


class SupervisedWorkers(ExitStack):
    """Start supervised workers for the test app, and stop them on exit."""

    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__()
        self._sandbox = sandbox

    def worker(self, *flags: str) -> Supervised:
        folder = self._sandbox.folder
        store = ("--url", self._sandbox.url, "--lock-dir", str(folder), "--quiet")
        timers = ("--lease", "10m", "--grace", "1h")  # Neither can run out during a test.
        started = Supervised("worker", "-A", "tests.work.supervised.patient_app:app", *store, *timers, *flags)
        return self.enter_context(started)


@pytest.mark.slow
def test_worker_reports_its_state_to_the_supervisor_and_shuts_down_gracefully_on_its_command(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        worker = workers.worker()
        session = worker.until(Phase.READY).session
        assert worker.reports[0].phase is Phase.STARTING
        assert [row.id for row in sandbox.store.insights.sessions()] == [session]
        job = tasks.wait_for_signal.enqueue(sandbox.ledger)
        until(sandbox.lines)
        worker.order(Drain())
        worker.until(Phase.DRAINING)
        sandbox.let_jobs_finish()
        assert worker.popen.wait(WAIT_SECONDS) == 0
        assert job.result(0) == "finished"
        until(lambda: worker.reports[-1].done)
        last = worker.reports[-1]
        assert (last.phase, last.done, last.asked) == (Phase.DRAINING, 1, "")


@pytest.mark.slow
def test_worker_reports_its_queue_lag_and_the_age_of_its_lease_to_the_supervisor(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        began = time.monotonic()
        tasks.wait_for_signal.enqueue(sandbox.ledger)
        worker = workers.worker("--slots", "1")
        report = until(lambda: next((one for one in worker.reports if one.lag_seconds), None))
        elapsed = time.monotonic() - began
        assert 0 < report.lag_seconds <= elapsed
        assert 0 <= (report.lease_age_seconds or 0) <= elapsed


@pytest.mark.slow
def test_worker_reports_drain_requested_by_operator(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        worker = workers.worker()
        sandbox.store.request_worker_exit(worker.until(Phase.READY).session, "drain")
        assert worker.popen.wait(WAIT_SECONDS) == 0
        until(lambda: worker.reports[-1].asked == "drain")


@pytest.mark.slow
def test_stop_command_from_the_supervisor_requeues_running_jobs(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        worker = workers.worker()
        job = tasks.wait_for_signal.enqueue(sandbox.ledger)
        until(sandbox.lines)
        worker.order(StopWorker())
        assert worker.popen.wait(WAIT_SECONDS) == Exit.UNFINISHED
        assert (sandbox.row(job).state, sandbox.row(job).releases) == (State.READY, 1)


@pytest.mark.slow
def test_worker_requeues_its_unfinished_job_and_exits_when_its_supervisor_dies(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        worker = workers.worker("--grace", "1h", "--orphan-grace", "100ms")
        job = tasks.wait_for_signal.enqueue(sandbox.ledger)
        until(sandbox.lines)
        worker.vanish()
        worker.popen.wait(WAIT_SECONDS)
        assert (sandbox.row(job).state, sandbox.row(job).releases) == (State.READY, 1)


@pytest.mark.slow
def test_running_job_can_finish_in_the_grace_period_after_the_supervisor_dies(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        worker = workers.worker("--grace", "1h")
        job = tasks.wait_for_signal.enqueue(sandbox.ledger)
        until(sandbox.lines)
        worker.vanish()
        until(lambda: sandbox.store.insights.sessions()[0].verb == "drain")
        sandbox.let_jobs_finish()
        worker.popen.wait(WAIT_SECONDS)
        assert sandbox.row(job).state is State.SUCCEEDED


@pytest.mark.slow
def test_worker_reruns_the_job_of_a_peer_that_the_supervisor_reports_dead(any_sandbox: Sandbox) -> None:
    """The attempt history records why the peer died."""
    with SupervisedWorkers(any_sandbox) as workers:
        victim = workers.worker()
        session = victim.until(Phase.READY).session
        job = tasks.wait_for_signal.enqueue(any_sandbox.ledger)
        until(any_sandbox.lines)
        sibling = workers.worker()
        sibling.until(Phase.READY)
        victim.popen.kill()
        victim.popen.wait()
        sibling.order(Died(session, "killed by SIGKILL"))
        until(lambda: len(any_sandbox.lines()) >= 2)
        (lost,) = any_sandbox.store.insights.attempts(job.id.bytes)
        assert lost.error == f"its process {victim.popen.pid} is gone: killed by SIGKILL"


@pytest.mark.slow
def test_worker_handles_the_death_of_another_worker_even_during_startup(
    sandbox: Sandbox,
) -> None:
    with SupervisedWorkers(sandbox) as workers:
        victim = workers.worker()
        session = victim.until(Phase.READY).session
        job = tasks.wait_for_signal.enqueue(sandbox.ledger)
        until(sandbox.lines)
        victim.popen.kill()
        victim.popen.wait()
        workers.worker().order(Died(session, "out of memory"))
        until(lambda: len(sandbox.lines()) >= 2)
        (lost,) = sandbox.store.insights.attempts(job.id.bytes)
        assert lost.error.endswith("is gone: out of memory")


@pytest.mark.slow
def test_live_worker_keeps_its_lease_when_it_is_wrongly_reported_as_dead(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        slandered, other = workers.worker(), workers.worker()
        session = slandered.until(Phase.READY).session
        other.until(Phase.READY)
        other.order(Died(session, "killed by SIGKILL"))
        heard = len(other.reports)
        until(lambda: len(other.reports) > heard + 1)
        assert session in [row.id for row in sandbox.store.insights.sessions()]


@pytest.mark.slow
def test_web_server_reports_that_it_is_ready_and_shuts_down_on_the_supervisors_command(sandbox: Sandbox) -> None:
    with Supervised("web", "--url", sandbox.url, "--port", "0", "--quiet") as server:
        server.until(Phase.READY)
        server.order(Drain(0))
        assert server.popen.wait(WAIT_SECONDS) == 0


@pytest.mark.slow
def test_web_server_exits_when_its_supervisor_dies(sandbox: Sandbox) -> None:
    with Supervised("web", "--url", sandbox.url, "--port", "0", "--quiet") as server:
        server.until(Phase.READY)
        server.vanish()
        server.popen.wait(WAIT_SECONDS)


def test_environment_variable_that_names_an_invalid_supervisor_socket_is_rejected() -> None:
    with pytest.raises(UsageError, match="Unset it"):
        inherited_supervisor_socket({VARIABLE: "7000"})
    assert inherited_supervisor_socket({}) is None


@pytest.mark.slow
def test_standby_takes_over_when_active_worker_is_killed(any_sandbox: Sandbox) -> None:
    with SupervisedWorkers(any_sandbox) as workers:
        holder = workers.worker("--seat", "sums")
        session = holder.until(Phase.READY).session
        standby = workers.worker("--seat", "sums")
        standby.until(Phase.STANDBY)
        job = tasks.wait_for_signal.enqueue(any_sandbox.ledger)
        until(any_sandbox.lines)
        assert any_sandbox.row(job).session_id == session
        holder.popen.kill()
        holder.popen.wait()
        standby.order(Died(session, "killed by SIGKILL"))
        standby.until(Phase.READY)
        until(lambda: len(any_sandbox.lines()) >= 2)
        (lost,) = any_sandbox.store.insights.attempts(job.id.bytes)
        assert f"its process {holder.popen.pid} is gone" in lost.error, (
            "the standby did not wait for the lease to expire"
        )


@pytest.mark.slow
def test_standby_takes_over_as_soon_as_active_worker_drains(sandbox: Sandbox) -> None:
    with SupervisedWorkers(sandbox) as workers:
        holder = workers.worker("--seat", "sums")
        holder.until(Phase.READY)
        standby = workers.worker("--seat", "sums")
        standby.until(Phase.STANDBY)
        long = tasks.wait_for_signal.enqueue(sandbox.ledger)
        until(sandbox.lines)
        holder.order(Drain())
        assert tasks.add.enqueue(1, 2).result("45s") == 3
        assert sandbox.row(long).state is State.RUNNING, "what the former holder runs it goes on running"
        sandbox.let_jobs_finish()
        assert long.result("45s") == "finished"
