"""A claim waits for a synchronous standby that is cut off, and an operator interrupts that wait.

The primary then shows the claim, although the standby lacks it. A worker that started the job now would start it again
after the standby's promotion.
"""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from relet import State
from tests.crash import tasks
from tests.crash.harness import Harness
from tests.failover.pair import server_pair
from tests.support.commands import migrate
from tests.support.postgres import PostgresServer
from tests.support.waiting import until

WAITING_FOR_STANDBY = """
from pg_stat_activity a where wait_event = 'SyncRep'
and exists (select from pg_locks l where l.pid = a.pid and l.relation = 'relet.running'::regclass)
"""
"""The sessions that have read or written claims, and now wait for the standby to confirm their commit."""


def restart(server: PostgresServer, _url: str) -> None:
    server.restart()


def end_waiting_sessions(_server: PostgresServer, url: str) -> None:
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute(f"select pg_terminate_backend(pid, 5000) {WAITING_FOR_STANDBY}".encode())


@pytest.mark.system
@pytest.mark.parametrize("interrupt", [restart, end_waiting_sessions])
def test_job_begins_once_if_a_failover_loses_its_claim(
    interrupt: Callable[[PostgresServer, str], None], tmp_path: Path
):
    with server_pair() as pair:
        url = pair.url(pair.old.create_database())
        migrate(url)
        with closing(Harness("postgres", url, tmp_path)) as harness:
            Path(f"{harness.marks_path}.go").touch()
            job = tasks.slow_thread_once.enqueue(harness.marks_path)
            with psycopg.connect(url) as holder:  # The worker skips the job until the standby has gone.
                holder.execute("select from relet.ready for update")
                harness.process()
                harness.ended(tasks.add.enqueue(1, 2))
                pair.await_standby()
                pair.new.stop()
                holder.rollback()

            while not harness.held():
                until(lambda: harness.rows(f"select pid {WAITING_FOR_STANDBY}"))
                interrupt(pair.old, url)
            # The worker has now found its claim, and waits either to have it confirmed, or to save the job's result.
            until(lambda: harness.rows(f"select pid {WAITING_FOR_STANDBY}"))

            pair.old.kill()
            pair.new.start()
            pair.promote()
            pair.address.move_to(pair.new.port)

            assert harness.ended(job).state is State.SUCCEEDED
            assert len(harness.marks("began")) == 1
