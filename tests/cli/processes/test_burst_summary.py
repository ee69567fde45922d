"""Test the summary and the exit status of `relet worker --burst`."""

import io
from argparse import Namespace
from contextlib import redirect_stdout

import pytest

from relet import App, Flow, Retry
from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.processes.burst import report_burst
from relet.rules.webhooks import webhook
from relet.work.burst import Burst
from tests.cli.conftest import SampleStore
from tests.support.units import SECOND


def summary(app: App) -> list[str]:
    """Run a burst that must exit with status 0, and return the lines of its summary."""
    burst = Burst(45 * SECOND)
    with app.worker(burst=burst, webhook_slots=0) as worker:
        assert worker.wait("50s")
    with redirect_stdout(io.StringIO()) as printed:
        assert report_burst(app, burst, [worker], SECOND, Output.for_process(Namespace())) == Exit.OK
    return printed.getvalue().splitlines()


def test_burst_summary_counts_failed_attempts_that_will_be_retried(shop: SampleStore):
    with App(shop.url) as app:

        @app.task(retry=Retry(3, backoff="fixed", first="1h"))
        def fail() -> None:
            raise OSError("down")

        fail.enqueue()
        ran, left, due = summary(app)
    assert ran.endswith("0 jobs succeeded, 1 attempt failed with retries left")
    assert left == "jobs left: 1 due later"
    assert due.startswith("next due: ")


def test_worker_summary_omits_the_due_time_of_a_flow_that_waits_indefinitely(shop: SampleStore):
    with App(shop.url) as app:

        @app.task
        def approve(flow: Flow) -> None:
            flow.wait_for("approved")

        approve.enqueue()
        assert summary(app)[-1].startswith("jobs left: 1 ")


@pytest.mark.parametrize("queues", [{}, {"mail": 3, "*": 1}])
def test_burst_summary_lists_the_paused_queues_that_still_have_ready_jobs(shop: SampleStore, queues: dict[str, int]):
    """Webhook deliveries are not counted among the remaining jobs."""
    shop.add(queue=webhook.QUEUE, task=webhook.TASK)
    for queue in ("mail", "reports", webhook.QUEUE):
        shop.add(queue=queue)
    for queue in ("reports", "empty"):
        shop.store.pause_queue(queue, "ann", "", None)
    with App(shop.url) as app:
        app.settings = app.settings.override({"queues": queues})
        app.task(name="other")(lambda: None)
        assert summary(app)[1:] == [
            "jobs left: 3 ready",
            "paused queues with ready jobs: reports",
            "see why a ready job did not run: relet why JOB",
        ]


def test_burst_worker_exits_with_an_error_status_if_the_database_stays_unreachable(shop: SampleStore):
    burst = Burst(45 * SECOND)
    burst.store_failed = True
    with App(shop.url) as app, pytest.raises(CommandError, match="failing for 45s") as raised:
        report_burst(app, burst, [], SECOND, Output.for_process(Namespace()))
    assert raised.value.status == Exit.UNREACHABLE
