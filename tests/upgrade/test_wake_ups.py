"""A worker of release 0.5.0 finds the jobs of transactions that commit without a notification."""

from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from relet import App
from tests.support.commits import committing
from tests.support.waiting import until
from tests.upgrade.sources import sources_of
from tests.upgrade.test_side_by_side import MixedDeployment

pytestmark = pytest.mark.system  # The earlier release comes from git.

WORKER_THAT_NEVER_POLLS = """
import os, runpy
os.environ.update(RELET_POLL="5m", RELET_LEASE="10m")
from relet.work.claiming import poll_timer
poll_timer.FIRST_POLL_US = 3600_000_000
runpy.run_module("relet", run_name="__main__")
"""


def test_worker_of_0_5_looks_for_a_silent_job_in_a_queue_that_no_notification_names(
    migrated_pg_url: str, tmp_path: Path
) -> None:
    url = migrated_pg_url
    with ExitStack() as stack, App(url) as app, closing(psycopg.connect(url, autocommit=True)) as admin:
        deployment = MixedDeployment(url, tmp_path, stack)
        old = sources_of("c275b2a6")
        for queue in ("default", "quiet"):
            deployment.start(old, queue, "-c", WORKER_THAT_NEVER_POLLS, "worker", "-A", "shop:app", "-Q", queue)
        until(lambda: admin.execute("select count(*) from relet.session where asleep = 1").fetchone() == (2,))

        @app.task(name="shop.sell")
        def sell(path: str, seconds: float) -> None: ...

        def enqueue(connection: psycopg.Connection, queue: str = "default") -> None:
            sell.options(tx=connection, queue=queue).enqueue(str(deployment.sold), 0)

        enqueue(stack.enter_context(closing(psycopg.connect(url))))
        with committing(url, enqueue) as (*_, third):
            with psycopg.connect(url) as silent:
                enqueue(silent, "quiet")
            third.commit()

            until(lambda: deployment.runs() == 2)
