"""Follow the guide's steps to back up a busy store and to restore it. No invoice may be written twice."""

import os
import shlex
import subprocess
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from relet import App
from tests.contrib.programs import Folder
from tests.docs.pages import ROOT
from tests.failover.test_backup_guide import commands_under
from tests.support.postgres import find_binaries
from tests.support.waiting import until

CUSTOMERS, MONTHS = 6, 20
INVOICES_OF_FLOWS = CUSTOMERS * MONTHS * 4
WORKER = ("-m", "relet", "worker", "-A", "tests.failover.billing:app", "--lease", "5s", "--log-level", "warning")


def run_commands(commands: list[str], folder: Folder, backup: Path) -> None:
    """Run commands of the guide with this store's URL and backup."""
    assert commands
    for command in commands:
        words = [folder.variables["RELET_URL"] if word == "$RELET_URL" else word for word in shlex.split(command)]
        words = [str(backup) if word.startswith("/backup/") else word for word in words]
        if words[0] == "relet":
            folder.python("-m", *words)
        else:
            subprocess.run(words, env=folder.variables, check=True)


def restore(folder: Folder, backup: Path) -> None:
    run_commands(*commands_under("SQLite" if backup.suffix == ".db" else "PostgreSQL"), folder, backup)
    run_commands(["relet routines pause newsletter", "relet routines resume newsletter"], folder, backup)


@pytest.mark.system
@pytest.mark.timeout(400)
@pytest.mark.parametrize("store", ["on SQLite", "on PostgreSQL"])
def test_restored_store_bills_nothing_twice(store: str, new_migrated_pg_url: str, pg_url: str, tmp_path: Path):
    url = f"sqlite:///{tmp_path}/jobs.db" if store == "on SQLite" else new_migrated_pg_url
    variables = {"RELET_URL": url, "SHOP_URL": pg_url.replace(":", "+psycopg:", 1), "PYTHONPATH": str(ROOT)}
    folder = Folder(tmp_path, PATH=f"{find_binaries()}{os.pathsep}{os.environ['PATH']}", **variables)
    folder.python("-c", "from tests.failover.billing import *; metadata.create_all(engine)")

    def run_until_the_flows_are_done(stack: ExitStack, app: App) -> None:
        for _ in range(2):
            stack.enter_context(folder.running(*WORKER))
        until(lambda: len(app.jobs.list(task="subscription", state="succeeded")) == CUSTOMERS, 120, 0.5)
        until(lambda: not app.flows.list(), 60, 0.5)
        assert not app.dead.list()

    with psycopg.connect(pg_url, autocommit=True) as shop:

        def invoices() -> Counter[str]:
            return Counter(what for (what,) in shop.execute("select what from invoice"))

        shop.execute("create table invoice (what text)")
        with App(url) as app, ExitStack() as stack:
            stack.enter_context(folder.running(*WORKER))
            for customer in range(CUSTOMERS):
                app.enqueue_by_name("subscription", {"customer": customer, "month": 1, "months": MONTHS})
            until(lambda: invoices().total() > 20)
            folder.python("-m", "relet", "backup", str(tmp_path / "backup"))
            run_until_the_flows_are_done(stack, app)
        before = invoices()

        (backup,) = (tmp_path / "backup").glob("relet-*")
        restore(folder, backup)
        with App(url) as app, ExitStack() as stack:
            known = {job.id for job in app.jobs.walk()}
            run_until_the_flows_are_done(stack, app)
            created_again = {str(job.id): job.task for job in app.jobs.walk() if job.id not in known}
        after = invoices()

    calls = [line.split("\t") for line in (tmp_path / "service.txt").read_text().splitlines()]
    repeated = Counter(what.split()[0] for what, key in calls if what in before and key in created_again)
    print(f"{before.total()} invoices before the restore; jobs that were created again: {dict(repeated)}")
    assert repeated.keys() == {"rent", "child", "started"}
    assert set(after.values()) == {1}
    assert sum(not what.startswith("rent") for what in after) == INVOICES_OF_FLOWS
    assert len({what for what, _ in calls}) == len({key for _, key in calls})
    newsletters = Counter(what for what, _ in calls if what.startswith("newsletter"))
    assert newsletters.total() - len(newsletters) <= 2, "only a run that was unfinished in the backup may be repeated"
