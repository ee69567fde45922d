"""The rows in which an application makes single calls, and waits for each."""

import sqlite3
from collections.abc import Callable
from typing import Any

import psycopg

from benchmarks.features import tasks
from benchmarks.features.rig import ROWS, Rig, Row, row
from relet.contrib.celery import Celery

BARE = "bare_transaction"


def connect(rig: Rig) -> Any:
    """Open the driver's own connection, which commits each statement as durably as Relet does."""
    if rig.url.startswith("sqlite"):
        connection = sqlite3.connect(rig.url.removeprefix("sqlite:///"), isolation_level=None, timeout=30)
        connection.execute("pragma synchronous = full")
    else:
        connection = psycopg.connect(rig.url, autocommit=True)
    rig.stack.callback(connection.close)
    connection.execute("create table payment (cents integer)")
    return connection


@row("a bare transaction that inserts a row", 200, BARE)
def bare_transaction(rig: Rig, size: int) -> None:
    connection = rig.once(connect)
    rig.repeat(lambda _: connection.execute("insert into payment values (100)"), size)


def calls(name: str, title: str, size: int, call: Callable[[int], object]) -> None:
    """Add a row whose size is a number of calls, while no worker runs."""
    ROWS[name] = Row(name, title, size, BARE, lambda rig, count: rig.repeat(call, count))


calls("enqueue", "`enqueue`", 100, tasks.empty.enqueue)
calls("enqueue_unique", "with `unique`", 50, tasks.unique.enqueue)
calls("enqueue_order", "with `order`", 50, tasks.ordered.enqueue)
calls("enqueue_debounce", "with `debounce`", 50, lambda _: tasks.unique.options(debounce="1h").enqueue(0))
calls("enqueue_customer", "with `customer`", 50, tasks.for_customer.enqueue)
calls(
    "upsert",
    "`schedules.upsert`",
    30,
    lambda n: tasks.app.schedules.upsert(f"s{n}", tasks.empty.call(n), cron=f"{n % 60} 6 * * *", tz="Europe/Oslo"),
)


@row("`enqueue` with `after`", 50, BARE)
def enqueue_after(rig: Rig, size: int) -> None:
    rig.repeat(tasks.empty.options(after=[tasks.empty.enqueue(0)]).enqueue, size)


@row("`enqueue` over HTTP", 30, BARE)
def enqueue_http(rig: Rig, size: int) -> None:
    post = rig.http.post
    rig.repeat(lambda n: post("/api/v1/jobs", json={"task": "empty", "args": {"n": n}}).raise_for_status(), size)


def celery_task(rig: Rig) -> Any:
    celery: Any = Celery("features", relet=rig.url)

    def nothing(n: int) -> None: ...

    return celery.task(nothing)


@row("Celery's `delay`", 50, BARE)
def enqueue_celery(rig: Rig, size: int) -> None:
    rig.repeat(rig.once(celery_task).delay, size)


@row("an insert into the inbox, and its job", 50, BARE)
def enqueue_sql(rig: Rig, size: int) -> None:
    connection = rig.once(connect)
    inbox = "relet_inbox" if rig.url.startswith("sqlite") else "relet.inbox"
    rig.start_worker()
    with rig.measuring(size):
        for _ in range(size):
            connection.execute(f"""insert into {inbox} (task, args) values ('{tasks.empty.name}', '{{"n": 1}}')""")
        rig.wait_until_idle()
        while connection.execute(f"select count(*) from {inbox}").fetchone()[0]:
            rig.wait_until_idle()


@row("`enqueue`, the job, and `result()`", 20, BARE)
def result(rig: Rig, size: int) -> None:
    rig.start_worker()
    rig.repeat(lambda n: tasks.empty.enqueue(n).result("1m"), size)
