"""The option `isolation="serializable"`."""

import threading
from contextlib import closing, suppress

import pytest
from sqlalchemy import event

from relet import App, Context, Flow, Routine, current
from relet.app.tasks import atomic
from relet.errors import DefinitionError
from tests.atomic.orms import ORMS, SqlalchemyShop
from tests.support.waiting import WAIT_SECONDS, until

SERIALIZABLE = {"isolation": "serializable", "retry": 1}
LEVEL = "select current_setting('transaction_isolation')"


@pytest.fixture
def bank(orm, app, pg_url):
    with closing(orm(app, pg_url)) as shop:
        shop.sql("create table account (id integer primary key, cents integer); insert into account values (1, 0)")
        yield shop


def balance(shop):
    return shop.sql("select cents from account")[0][0]


def credit(shop, meanwhile=int):
    ((cents,),) = shop.execute("select cents from account")
    meanwhile()
    shop.execute(f"update account set cents = {cents + 1}")


def rival(shop, times):
    """Return a function whose first calls each add 100 in another transaction."""
    left = iter(range(times))
    return lambda: next(left, None) is None or shop.sql("update account set cents = cents + 100")


def outcomes(job):
    return [attempt.outcome for attempt in job.attempts]


@pytest.mark.parametrize(("options", "cents"), [(SERIALIZABLE, 201), ({}, 1)], ids=["serializable", "control"])
def test_conflict_reruns_the_task_without_using_an_attempt(bank, t, options, cents):
    interfere = rival(bank, 2)

    @bank.task(**options)
    def pay(orders: list[int]) -> int:
        bank.enqueue(bank.ship, order := orders.pop())
        credit(bank, interfere)
        return order

    job = pay.enqueue([5, 6, 7])
    t.run_until_idle()

    assert (balance(bank), job.result(), outcomes(job), len(bank.jobs())) == (cents, 7, ["success"], 1)


@pytest.mark.parametrize("caught", [Exception, BaseException])
def test_conflict_that_the_task_catches_still_reruns_it(bank, t, caught):
    interfere = rival(bank, 1)

    @bank.task(**SERIALIZABLE)
    def pay() -> None:
        for _ in range(3):
            with suppress(caught), bank.savepoint():
                credit(bank, interfere)
                break

    job = pay.enqueue()
    t.run_until_idle()

    assert (balance(bank), outcomes(job)) == (101, ["success"])


def test_conflict_at_the_commit_reruns_the_task(bank, t):
    bank.sql("""
        create sequence commits;
        create function refuse_once() returns trigger language plpgsql as
            $$ begin if nextval('commits') = 1 then raise serialization_failure; end if; return null; end $$;
        create constraint trigger refuse after insert on entry initially deferred
            for each row execute function refuse_once()
    """)

    @bank.task(**SERIALIZABLE)
    def pay() -> None:
        bank.write("payment")

    job = pay.enqueue()
    t.run_until_idle()

    assert (bank.entries(), outcomes(job), bank.sql("select last_value from commits")) == (
        ["payment"],
        ["success"],
        [(2,)],
    )


def test_endless_conflicts_fail_the_attempt(bank, t, monkeypatch):
    monkeypatch.setattr(atomic, "MAX_RERUNS", 2)
    interfere = rival(bank, 9)

    @bank.task(**SERIALIZABLE)
    def pay() -> None:
        credit(bank, interfere)

    job = pay.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert (balance(bank), outcomes(job)) == (300, ["failure"])
    assert "could not serialize" in job.attempts[0].error


def test_cancelled_job_is_not_rerun(bank, t):
    interfere = rival(bank, 9)

    @bank.task(**SERIALIZABLE)
    def pay(ctx: Context) -> None:
        threading.Thread(target=job.cancel).start()
        while not ctx.cancelled:
            pass
        credit(bank, interfere)

    with bank.app.worker():
        job = pay.enqueue()
        until(lambda: job.state.ended)

    assert (job.state, balance(bank) <= 100) == ("cancelled", True)


def test_level_ends_with_the_task_and_applies_to_direct_calls(bank, t):
    def level() -> str:
        return bank.execute(LEVEL)[0][0]

    strict = bank.task(**SERIALIZABLE)(level)
    level.__name__ = "usual"
    jobs = [strict.enqueue(), bank.task()(level).enqueue()]
    t.run_until_idle()
    direct = []
    bank._run(lambda: direct.append(bank.call(strict)))

    assert [job.result() for job in jobs] + direct == ["serializable", "read committed", "serializable"]


def test_steps_and_routines_can_be_serializable(app, t, pg_url):
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        shop.sql("create table account (cents integer); insert into account values (0)")
        interfere = rival(shop, 1)

        @shop.task(**SERIALIZABLE)
        def pay() -> None:
            credit(shop, interfere)

        @app.task
        def order(flow: Flow) -> None:
            flow.step(pay.call())

        class Audit(Routine):
            every, atomic, isolation = "1h", True, "serializable"

            def run(self, ctx: Context) -> None:
                shop.write(shop.execute(LEVEL)[0][0])

        app.routine(Audit).enqueue()
        order.enqueue()
        t.run_until_idle()

        assert (balance(shop), set(shop.entries())) == (101, {"serializable"})


@pytest.mark.slow
def test_concurrent_increments_are_all_kept(shop):
    shop.sql("create table account (id integer primary key, cents integer)")
    shop.sql("insert into account values (1, 0)")

    @shop.task(**SERIALIZABLE)
    def pay() -> None:
        credit(shop)
        shop.commit()
        shop.enqueue(shop.ship)

    jobs = [pay.enqueue() for _ in range(20)]
    with shop.app.worker(slots=4):
        for job in jobs:
            job.result(WAIT_SECONDS)

    assert balance(shop) == 20


@pytest.mark.slow
@pytest.mark.parametrize("holds_store", [False, True])
@pytest.mark.parametrize("name", ["django", "sqlalchemy"])
def test_relets_own_statements_cause_no_conflict(name, app, migrated_pg_url, holds_store):
    with App(migrated_pg_url) if holds_store else app as app, closing(ORMS[name](app, migrated_pg_url)) as shop:
        calls, together = [], threading.Barrier(4)
        shop.sql(
            "insert into jobs_receipt values ('old', '', '', 0, 0); analyze jobs_receipt"
        )  # It is now cheapest to scan.

        @shop.task(**SERIALIZABLE)
        def pay(n: int) -> None:
            calls.append(n)
            shop.write("payment")
            shop.enqueue(shop.ship, n)
            if calls.count(n) == 1:
                together.wait(WAIT_SECONDS)

        jobs = [pay.enqueue(n) for n in range(24)]
        with app.worker(slots=4):
            for job in jobs:
                job.result(WAIT_SECONDS)

        assert sorted(calls) == list(range(24))


def test_level_is_set_after_a_listener_has_begun_the_transaction(app, t, pg_url):
    with closing(SqlalchemyShop(app, pg_url)) as shop:
        event.listen(shop.engine, "checkout", lambda driver, *_: driver.execute("set local app.tenant = 'acme'"))

        @shop.task(**SERIALIZABLE)
        def pay() -> list[str]:
            return list(shop.execute(f"{LEVEL}, current_setting('app.tenant')")[0])

        job = pay.enqueue()
        t.run_until_idle()

        assert job.result() == ["serializable", "acme"]


@pytest.mark.parametrize("options", [SERIALIZABLE, {"retry": 1}])
def test_task_may_ask_its_session_only_for_the_level_that_it_has(one_shop, t, options):
    @one_shop.task(**options)
    def pay() -> None:
        one_shop.db.session.connection(execution_options={"isolation_level": "SERIALIZABLE"})

    job = pay.enqueue()
    t.run_until_idle()

    assert job.state == "succeeded" if options is SERIALIZABLE else 'isolation="serializable"' in job.attempts[0].error


@pytest.mark.parametrize(
    ("options", "message"),
    [({"isolation": "repeatable read"}, "is not valid"), (SERIALIZABLE | {"atomic": False}, "only to an atomic task")],
)
def test_invalid_isolation_is_refused(one_shop, options, message):
    with pytest.raises(DefinitionError, match=message):
        one_shop.task(**options)(lambda: None)


def test_rerun_after_a_conflict_replaces_the_streamed_text(bank, t):
    interfere = rival(bank, 2)

    @bank.task(**SERIALIZABLE)
    def pay() -> None:
        current().stream(f"found {balance(bank)}")
        credit(bank, interfere)

    job = pay.enqueue()
    t.run_until_idle()

    assert t.streamed(job) == "found 200"
