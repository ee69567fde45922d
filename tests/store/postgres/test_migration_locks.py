"""A migration step does not disturb running workers. It locks first, gives way to them, and hides no rows from them."""

import re
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from relet.errors import Contended
from relet.store.db.tables import steps
from relet.store.postgres import migrate as migration
from relet.store.postgres.open import migrate_postgres
from tests.support.old_schema import migrate_to
from tests.support.waiting import until

FIRST_RELEASED_SCHEMA = 11
LEADING_LOCKS = re.compile(r"(?:(?:--.*|lock table .*;|)\n)*")
BLOCKING_MODES = ["ShareLock", "ShareRowExclusiveLock", "ExclusiveLock", "AccessExclusiveLock"]
TABLES = "select oid from pg_class where relnamespace = 'relet'::regnamespace and relkind in ('r', 'p') and not relispartition"
STRONGEST_LOCKS = """
select relation::regclass::text, max(array_position(%(modes)s, mode)) from pg_locks
where pid = pg_backend_pid() and relation = any(%(tables)s) and mode = any(%(modes)s) group by relation
"""
FILES = "select oid, relfilenode from pg_class where relnamespace = 'relet'::regnamespace and relkind = 'r'"


@pytest.mark.slow
def test_step_that_blocks_several_tables_locks_them_all_first(pg_url: str):
    migrate_to(pg_url, FIRST_RELEASED_SCHEMA)
    with psycopg.connect(pg_url) as connection:
        for step in steps("postgres")[FIRST_RELEASED_SCHEMA:]:
            params = {"modes": BLOCKING_MODES, "tables": [oid for (oid,) in connection.execute(TABLES)]}
            connection.execute(LEADING_LOCKS.findall(step.text)[0])
            at_start = dict(connection.execute(STRONGEST_LOCKS, params).fetchall())
            connection.execute(step.text.encode())
            at_end = dict(connection.execute(STRONGEST_LOCKS, params).fetchall())
            connection.commit()

            assert len(at_end) == 1 or at_start == at_end, f"step {step.version}"


def test_no_step_rewrites_a_table(pg_url: str):
    """A rewritten table looks empty to a transaction that began earlier (PostgreSQL's manual, "MVCC Caveats")."""
    migrate_to(pg_url, FIRST_RELEASED_SCHEMA)
    with psycopg.connect(pg_url) as connection:
        for step in steps("postgres")[FIRST_RELEASED_SCHEMA:]:
            before = dict(connection.execute(FILES).fetchall())
            connection.execute(step.text.encode())
            rewritten = [oid for oid, file in connection.execute(FILES) if before.get(oid, file) != file]
            connection.commit()

            assert not rewritten, f"step {step.version}"


@pytest.mark.slow
def test_step_gives_way_to_a_worker_that_locks_in_another_order(pg_url: str, monkeypatch: pytest.MonkeyPatch):
    migrate_to(pg_url, 24)
    monkeypatch.setattr(migration, "RETRY_TIMEOUT_US", 0)
    waiting = "select 1 from pg_locks where relation = 'relet.event'::regclass and not granted"
    with ThreadPoolExecutor(1) as threads, psycopg.connect(pg_url) as worker:
        worker.execute("select from relet.event")
        upgrade = threads.submit(migrate_postgres, pg_url)
        until(lambda: upgrade.done() or worker.execute(waiting).fetchone())
        worker.execute("select from relet.step")

        with pytest.raises(Contended, match="continue with: relet migrate"):
            upgrade.result()
    assert migrate_postgres(pg_url) == len(steps("postgres")) - 24
