"""Test that `app.transaction()` writes the application's rows and its jobs atomically, on every engine."""

import pytest

from relet import App, Context, Task
from relet.testing import relet_test

ROWS = "select count(*) from purchase"


@pytest.fixture
def ship(app: App) -> Task[[int], int]:
    @app.task(name="ship")
    def ship(number: int) -> int:
        return number

    with app.transaction() as db:
        db.execute("create table purchase (number integer primary key)")
    return ship


def rows(app: App) -> int:
    with app.transaction() as db:
        return db.execute(ROWS).fetchone()[0]


def test_application_rows_and_jobs_are_committed_in_one_transaction(app: App, ship: Task[[int], int]) -> None:
    with app.transaction() as db:
        db.execute("insert into purchase values (7)")
        job = ship.enqueue(7)
    assert (job.in_transaction, job.state, rows(app)) == (True, "ready", 1)


def test_error_rolls_back_rows_and_jobs_and_propagates_unchanged(app: App, ship: Task[[int], int]) -> None:
    def order_twice() -> None:
        with app.transaction() as db:
            db.execute("insert into purchase values (7)")
            ship.enqueue(7)
            db.execute("insert into purchase values (7)")

    with pytest.raises(Exception, match=r"(?i)unique") as caught:
        order_twice()
    assert not type(caught.value).__module__.startswith("relet")
    assert (rows(app), app.jobs.list()) == (0, [])


def test_commit_wakes_idle_worker(app: App, ship: Task[[int], int]) -> None:
    with app.worker(poll="1m"):
        assert ship.enqueue(1).result("45s") == 1
        with app.transaction():
            job = ship.enqueue(2)
        assert job.result("45s") == 2


def test_task_can_enqueue_a_follow_up_job_inside_ctx_transaction(app: App, ship: Task[[int], int]) -> None:
    @app.task(name="order")
    def order(ctx: Context, number: int) -> None:
        with ctx.transaction() as db:
            db.execute(f"insert into purchase values ({number})")
            ship.options(tx=db).enqueue(number)

    with app.worker(poll="1m"):
        order.enqueue(1).result("45s")
        (job,) = app.jobs.list(task="ship")
        assert app.job(job.id).result("45s") == 1


def test_transaction_opened_under_the_test_harness_writes_to_the_test_database(ship: Task[[int], int]) -> None:
    app = ship.app
    with relet_test(app) as t:
        with app.transaction() as db:
            db.execute("create table other (number integer)")
            ship.enqueue(7)
        assert t.run_until_idle() == 1
        assert t.result(ship, number=7).ok
