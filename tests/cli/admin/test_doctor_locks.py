"""`relet doctor` names the PostgreSQL sessions whose locks block writes to the table of jobs."""

from __future__ import annotations

from contextlib import closing
from threading import Thread
from typing import Any, LiteralString

import psycopg
import pytest

from relet.operations.doctor.engine import lock_findings
from relet.store.open import open_store
from tests.cli.conftest import Cli, CommandResult
from tests.support.waiting import until


def lock_notes(ran: CommandResult) -> list[dict[str, Any]]:
    return [finding for finding in ran.json["findings"] if finding["check"] == "locks"]


def test_doctor_names_the_holder_of_a_lock_without_failing_strict(cli: Cli, new_migrated_pg_url: str):
    command = ("doctor", "--url", new_migrated_pg_url, "--strict", "--json")
    before = cli(*command)
    with psycopg.connect(new_migrated_pg_url, application_name="psql") as holder:
        holder.execute("create index on relet.job (task)")
        ran = cli(*command)
        (found,) = lock_notes(ran)
        assert found["level"] == "note"
        assert f"session {holder.info.backend_pid} (role {holder.info.user}, application psql, in a" in found["found"]
        assert "holds ShareLock on relet.job," in found["found"]
        assert f"pg_terminate_backend({holder.info.backend_pid})" in found["next"]
        # The tests' server runs without fsync, which fails --strict by itself.
        failing = {finding["check"] for finding in ran.json["findings"] if finding["level"] in ("warning", "bad")}
        assert failing == {one["check"] for one in before.json["findings"] if one["level"] in ("warning", "bad")}
    assert lock_notes(before) == lock_notes(cli(*command)) == []


@pytest.mark.slow
def test_doctor_names_the_holder_of_a_lock_that_blocks_its_own_reads(cli: Cli, new_migrated_pg_url: str):
    with psycopg.connect(new_migrated_pg_url) as holder:
        holder.execute("lock table relet.job")
        (found,) = lock_notes(cli("doctor", "--url", new_migrated_pg_url, "--json"))
        assert f"session {holder.info.backend_pid} " in found["found"]


@pytest.mark.parametrize(
    ("statement", "notes"),
    [
        ("lock table relet.job_other in share mode", 1),
        ("lock table relet.job in row exclusive mode", 0),
        ("lock table relet.job in share update exclusive mode", 0),
        ("create table public.job (); lock table public.job", 0),
    ],
)
def test_only_locks_that_block_writes_of_jobs_are_named(new_migrated_pg_url: str, statement: LiteralString, notes: int):
    with closing(open_store(new_migrated_pg_url)) as store, psycopg.connect(new_migrated_pg_url) as holder:
        holder.execute(statement)
        assert len(list(lock_findings(store.insights))) == notes


def test_request_for_a_lock_is_named_with_the_session_that_it_waits_for(new_migrated_pg_url: str):
    url = new_migrated_pg_url
    with closing(open_store(url)) as store, psycopg.connect(url) as reader, psycopg.connect(url) as migration:
        reader.execute("select from relet.job")
        pid = migration.info.backend_pid
        waiting = Thread(target=migration.execute, args=("lock table relet.job",))
        waiting.start()
        try:
            until(store.insights.job_table_locks)
            (finding,) = lock_findings(store.insights)
        finally:
            reader.rollback()
            waiting.join()
        assert finding.found.startswith(f"session {pid} ")
        assert f"waits behind session {reader.info.backend_pid} for AccessExclusiveLock" in finding.found
