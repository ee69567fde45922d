"""A task's commits, rollbacks and savepoints leave the same rows and jobs with `atomic=` as without it.

Each random program runs once in each way on a real worker. With Django, the results must be equal. With SQLAlchemy, they
may differ only as the guide on transactions says:

1. The task's return commits what is pending.
2. `close()` and a normal exit from `with session:` discard nothing.
3. A rollback also removes the jobs that were enqueued since the last commit, or in its savepoint.
4. If such a job has directly followed a commit, the run fails and leaves nothing.

Locks, hooks and the state of a connection do differ, because the task is one transaction. Other tests cover those.
"""

from contextlib import contextmanager
from pprint import pformat

import pytest
from sqlalchemy import event

from relet.errors import JobFailed
from tests.app.test_django import use_database
from tests.atomic.orms import ORMS, SCOPED_ORMS, DjangoShop, django_settings
from tests.atomic.programs import ERRORS, TAKEN, Base, DjangoInterpreter, SessionInterpreter, random_program
from tests.support.tiers import SCALE

PROGRAMS_PER_SEED = 25


class PlainInterpreter(SessionInterpreter):
    """Applies difference 2 to a plain task."""

    def close(self, _name=None):
        if not self.is_open:
            super().close()

    @contextmanager
    def with_session(self):
        try:
            yield
        except ERRORS:
            with super().with_session():
                raise
        self.close()


@pytest.fixture(params=ORMS | SCOPED_ORMS)
def orm(request):
    return (ORMS | SCOPED_ORMS)[request.param]


def run_program(shop, send, prefix, program, *, is_atomic):
    """Run a program, and return the jobs that only a plain task should leave."""
    if isinstance(shop, DjangoShop):
        DjangoInterpreter(shop, send, prefix).run(program)
        return []
    if is_atomic:
        SessionInterpreter(shop, send, prefix, shop.scoped or shop.db.session).run(program)
        return []
    plain = PlainInterpreter(shop, send.options(tx=False), prefix, shop.scoped or shop.sessions())
    plain.run(program)
    plain.commit()  # Difference 1.
    return plain.rolled_back_jobs  # Difference 3.


def begin_immediately_on_sqlite(shop):
    """Apply each ORM's advice for SQLite, without which the plain tasks would be wrong.

    In Django, a write after a read would not wait for the relay. In SQLAlchemy, releasing a first savepoint would commit.
    """
    if isinstance(shop, DjangoShop):
        use_database(**django_settings(shop.url), OPTIONS={"transaction_mode": "IMMEDIATE"})
    else:
        engine = getattr(shop.engine, "sync_engine", shop.engine)
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("begin immediate"))


def result_unless_refused(run):
    """Return None for difference 4."""
    try:
        return run.result("100s")
    except JobFailed as error:
        if "enqueued right after a commit" not in error.error:
            raise
    return None


def named(prefix, names):
    return sorted(name.removeprefix(prefix) for name in names if name.startswith(f"{prefix} "))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2 * SCALE))
def test_random_programs_leave_the_same_rows_and_jobs_when_they_are_atomic(shop, seed):
    Base.metadata.create_all(shop.outside)
    shop.sql(f"insert into program_row values ('{TAKEN}')")
    if shop.url.startswith("sqlite"):
        begin_immediately_on_sqlite(shop)
    numbers = range(seed * PROGRAMS_PER_SEED, (seed + 1) * PROGRAMS_PER_SEED)

    @shop.app.task(queue="unserved")
    def send(name: str) -> None: ...

    @shop.task(atomic=False, retry=1)
    def plain(number: int) -> list[str]:
        return run_program(shop, send, f"plain {number}", random_program(number), is_atomic=False)

    @shop.task(retry=1)
    def atomic(number: int) -> list[str]:
        return run_program(shop, send, f"atomic {number}", random_program(number), is_atomic=True)

    runs = shop.app.enqueue_many(task.call(number) for number in numbers for task in (plain, atomic))
    with shop.app.worker(slots=1, queues=["default"]):
        results = [result_unless_refused(run) for run in runs]
    rolled_back = {name for result in results for name in result or ()}
    refused = {number for number, result in zip(numbers, results[1::2], strict=True) if result is None}
    shop.relay()

    rows = [name for (name,) in shop.sql("select name from program_row")]
    jobs = [shop.app.job(job.id).info().args["name"] for job in shop.jobs(send.name)]
    kept_jobs = [name for name in jobs if name not in rolled_back]
    assert len(rows) > len(numbers) < 2 * len(kept_jobs)
    assert len(refused) < len(numbers) / 4
    for number in numbers:
        assert number not in refused or named(f"plain {number}", rolled_back), pformat(random_program(number))
        for names in (rows, kept_jobs):
            expected = [] if number in refused else named(f"plain {number}", names)
            assert named(f"atomic {number}", names) == expected, pformat(random_program(number))
