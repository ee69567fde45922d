"""Follow the guide through a restore of the whole database, and then through a move by logical replication.

Plain jobs, a waiting flow and an ordered line are unfinished during both.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from relet import App, Flow
from tests.contrib.programs import TIMEOUT_S, Folder
from tests.docs.pages import ROOT
from tests.support.postgres import PostgresServer, find_binaries
from tests.support.waiting import until

PAGES = ("how-to/postgresql", "how-to/backups", "reference/databases")
GUIDE = "".join((ROOT / f"docs/{page}.md").read_text() for page in PAGES)
SETTINGS = {"wal_level": "logical", "fsync": "off", "wal_retrieve_retry_interval": "100ms"}


def scripts_under(heading: str) -> list[str]:
    section = GUIDE.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return [re.sub(r"(?m)^\$ ", "", block) for block in re.findall(r"(?s)```console\n(.*?)```", section)]


def shell(folder: Folder, script: str, *, fails: bool = False) -> str:
    command = ["bash", "-e", "-o", "pipefail", "-c", script]
    done = subprocess.run(
        command, cwd=folder.path, env=folder.variables, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    output = done.stdout + done.stderr
    assert bool(done.returncode or "ERROR" in done.stderr) == fails, output
    return output


def column(url: str, query: str) -> list[object]:
    with psycopg.connect(url) as connection:
        return [value for (value,) in connection.execute(query.encode())]


def written(url: str, kind: str) -> list[object]:
    return column(url, f"select n from written where kind = '{kind}' order by at")


def shop(url: str) -> App:
    app = App(url)

    @app.task(name="write")
    def write(kind: str, n: int) -> None:
        with psycopg.connect(url) as connection:
            connection.execute("insert into written (kind, n) values (%s, %s)", (kind, n))

    @app.task(name="expense")
    def expense(flow: Flow, n: int) -> None:
        flow.step(write.call("asked", n))
        flow.wait_for("approved", bool, timeout="7d")
        flow.step(write.call("paid", n), name="pay")

    return app


def add_work(url: str, n: int) -> None:
    """Finish one job, and leave a flow waiting, and a plain job and three ordered ones in a paused queue."""
    with shop(url) as app, app.worker():
        write = app.tasks["write"]
        app.queues["held"].pause(reason="rehearsal")
        app.emit("unrelated")
        flow = app.tasks["expense"].enqueue(n)
        write.options(queue="held").enqueue("held", n)
        for entry in range(3 * n, 3 * n + 3):
            write.options(queue="held", order="account").enqueue("line", entry)
        write.enqueue("mail", n).result("45s")
        until(lambda: flow.state == "scheduled")


def restore(folder: Folder, url: str) -> None:
    steps, cleanup = scripts_under("Your whole PostgreSQL database")
    shell(folder, """pg_dump -Fc -f shop.dump "$RELET_URL"; psql "$RELET_URL" -c 'truncate written, relet.ready'""")

    error = shell(folder, steps.partition("\n")[2], fails=True)
    (quoted,) = re.findall('`(cannot drop .+")`', (ROOT / "docs/how-to/troubleshooting.md").read_text())
    assert quoted in error
    assert written(url, "mail") == []

    shell(folder, steps + cleanup)
    assert written(url, "mail") == [0]


def move(folder: Folder, old: str, new: str) -> None:
    subscribe, switch = scripts_under("Move to another server")
    shell(folder, subscribe)
    until(lambda: column(new, "select distinct srsubstate::text from pg_subscription_rel") == ["r"], 200, 0.5)
    add_work(old, 1)
    column(old, "insert into written (kind, n) values ('last', 0) returning n")
    until(lambda: written(new, "last"))

    assert "relet adopt" in shell(folder, 'relet doctor --url "$NEW_URL"', fails=True)
    shell(folder, switch)

    assert column(new, "select name from relet.sequences_behind()") == []


@pytest.mark.system
@pytest.mark.timeout(400)
def test_unfinished_work_survives_a_restore_and_a_move(tmp_path: Path):
    with PostgresServer.launch(settings=SETTINGS) as source, PostgresServer.launch(settings=SETTINGS) as target:
        old, new = (server.url(server.create_database()) for server in (source, target))
        path = os.pathsep.join((str(find_binaries()), str(Path(sys.executable).parent), os.environ["PATH"]))
        folder = Folder(tmp_path, PATH=path, RELET_URL=old, OLD_URL=old, NEW_URL=new)
        table = "create table written (kind text, n integer, at timestamptz default now(), primary key (kind, n, at))"
        shell(folder, f"relet migrate; psql $OLD_URL -c '{table}'")
        add_work(old, 0)

        restore(folder, old)
        move(folder, old, new)

        add_work(new, 2)
        with shop(new) as app, app.worker():
            app.emit("approved")
            app.queues["held"].resume()
            until(lambda: all(job.state == "succeeded" for job in app.jobs.walk()), 60, 0.2)
            assert app.status().problems == []
        assert written(new, "line") == list(range(9))
        for kind in ("mail", "held", "asked", "paid"):
            assert sorted(written(new, kind), key=str) == [0, 1, 2], kind
