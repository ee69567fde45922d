"""Test `app.jobs.again`, which enqueues a copy of a job and returns the copy's handle."""

import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import pytest

from relet import App
from relet.errors import Refused, UsageError


@pytest.mark.slow
def test_enqueuing_a_job_again_returns_the_existing_job_if_its_unique_key_is_taken(app: App) -> None:
    task = app.task(name="t", unique="t")(lambda: None)
    old = task.enqueue()
    old.cancel()
    holder = task.enqueue()

    copy = app.jobs.again(old.id)

    assert (copy, copy.created) == (holder, False)
    assert app.jobs.again_all(state="cancelled") == 0


@pytest.mark.slow
def test_enqueuing_a_job_again_is_refused_if_its_queue_is_closed(app: App) -> None:
    old = app.task(name="t")(lambda: None).enqueue()
    app.queues["default"].close()

    with pytest.raises(Refused, match="was closed"):
        app.jobs.again(old.id)


def test_job_enqueued_again_inside_a_transaction_is_discarded_on_rollback(app: App) -> None:
    old = app.task(name="t")(lambda: None).enqueue()

    with suppress(KeyError), app.transaction():
        copy = app.jobs.again(old.id)
        with pytest.raises(UsageError, match="this code has a transaction open"):
            copy.result(1)
        raise KeyError

    assert [job.id for job in app.jobs.list()] == [old.id]


def test_job_that_is_rerun_inline_can_wait_for_another_job() -> None:
    app = App("sqlite:///:memory:")
    child = app.task(name="child")(lambda: 7)
    parent = app.task(name="parent")(lambda: child.enqueue().result(0))

    with app.inline():
        assert app.jobs.again(parent.enqueue().id).result(0) == 7


@pytest.mark.slow
def test_job_copy_is_invisible_until_the_sqlite_transaction_commits(tmp_path: Path) -> None:
    with App(f"sqlite+stdlib:///{tmp_path}/app.db") as app, closing(sqlite3.connect(tmp_path / "app.db")) as connection:
        old = app.task(name="t")(lambda: None).enqueue()

        with app.bind(connection):
            copy = app.jobs.again(old.id)

        assert len(app.jobs.list()) == 1
        connection.commit()
        assert copy.state == "ready"
