"""An atomic task's writes and enqueues happen exactly once, on each ORM and each database."""

from contextlib import closing, suppress
from functools import partial
from threading import Event

import pytest

from relet import App, AsyncFlow, Context, Flow, Reject, Retry, RetryLater, Routine, Snooze, current
from relet.errors import DefinitionError, SettingsError, UsageError
from relet.settings import Settings
from relet.store.external_tx.receipts import Receipt, take_receipt
from relet.store.port.run_locks import RunMark
from relet.testing import relet_test
from tests.atomic.orms import DjangoShop
from tests.support.waiting import WAIT_SECONDS, until


def blocked_runs(app):
    with app._shared_store.hold() as store:
        return store.blocked_runs()


def paying(shop, **options):
    calls = []

    @shop.task(**options)
    def pay(n: int = 7) -> str:
        calls.append(n)
        shop.write("payment")
        shop.enqueue(shop.ship, n)
        return f"paid {n} € 🙂"

    return pay, calls


@pytest.mark.smoke
@pytest.mark.parametrize("fault", ["before_commit", "zombie"])
def test_repeated_run_returns_the_saved_result_without_calling_the_task(shop, t, fault):
    pay, calls = paying(shop)
    job = pay.enqueue(7)

    t.zombie(pay) if fault == "zombie" else t.crash(pay, at=fault)
    t.run_until_idle()

    assert (job.result(), job.info().claims) == ("paid 7 € 🙂", 2)
    assert (calls, shop.entries(), len(t.enqueued(shop.ship))) == ([7], ["payment"], 1)


def test_control_without_the_option_writes_twice(app, t, tmp_path):
    with closing(DjangoShop(app, f"sqlite:///{tmp_path}/shop.db")) as shop:
        pay, _ = paying(shop, atomic=False)
        pay.enqueue()
        t.crash(pay, at="before_commit")
        t.run_until_idle()

        assert shop.entries() == ["payment", "payment"]


def test_only_a_successful_run_commits(shop, t):
    def raising(error):
        raise error

    endings = [
        lambda: raising(KeyError()),
        lambda: raising(RetryLater(1)),
        lambda: raising(Snooze(1)),
        lambda: Snooze(1),
        object,
        lambda: t.clock.advance(61_000_000),
        lambda: 7,
    ]

    @shop.task(retry=10, timeout="1m")
    def pay() -> int:
        shop.write(len(endings))
        shop.enqueue(shop.ship, len(endings))
        return endings.pop(0)()

    job = pay.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert (job.result(), shop.entries()) == (7, ["1"])
    assert [each.info().args for each in t.enqueued(shop.ship)] == [{"n": 1}]


def test_crash_in_the_middle_commits_nothing(shop, t):
    @shop.task()
    def pay(ctx: Context) -> None:
        shop.write("payment")
        ctx.log("half done")

    pay.enqueue()
    t.crash(pay, at="mid")
    assert (shop.entries(), shop.count("jobs_receipt")) == ([], 0)
    t.run_until_idle()
    assert shop.entries() == ["payment"]


def test_each_job_has_its_own_receipt(shop, t):
    pay, _ = paying(shop)
    pay.enqueue()
    pay.enqueue()
    t.run_until_idle()

    assert shop.entries() == ["payment", "payment"]


def test_direct_call_takes_no_receipt_and_joins_the_callers_transaction(shop, t):
    @shop.task()
    def note(kind: str) -> None:
        request, shop.request_session = getattr(shop, "request_session", None), None
        shop.write(kind)
        shop.request_session = request
        if kind == "bad":
            raise KeyError

    @shop.task()
    def outer() -> None:
        shop.call(note, "first")
        shop.call(note, "second")
        with suppress(KeyError):
            shop.call(note, "bad")

    shop.request(lambda: shop.call(note, "rolled back"), commits=False)
    shop.request(lambda: shop.call(note, "request"))
    note.run_now("now")
    assert shop.count("jobs_receipt") == 0
    outer.enqueue()
    t.run_until_idle()

    assert (shop.entries(), shop.count("jobs_receipt")) == (["first", "now", "request", "second"], 1)


def test_inline_runs_the_follow_up_job_after_the_commit(shop):
    pay, _ = paying(shop)

    @shop.task()
    def order() -> None:
        shop.write("order")
        shop.enqueue(pay)

    with shop.app.inline() as t:
        order.enqueue()
        assert (shop.entries(), t.result(shop.ship).ok) == (["order", "payment"], True)


@pytest.mark.parametrize("second", [lambda app: current().transaction(), lambda app: app.transaction()])
def test_second_transaction_is_refused(one_shop, t, second):
    @one_shop.task(retry=1)
    def pay() -> None:
        with second(one_shop.app):
            pass

    pay.enqueue()
    t.run_until_idle()

    assert "cannot be used in an atomic task" in t.result(pay).error


def test_rollback_behind_the_tasks_back_commits_nothing(shop, t):
    @shop.task(retry=1)
    def pay() -> None:
        shop.write("first")
        shop.execute("rollback")  # MySQL does this at a deadlock.
        shop.execute("begin")
        shop.write("second")

    job = pay.enqueue()
    t.run_until_idle()

    assert (job.state, shop.entries()) == ("dead", [])


def test_partial_commit_is_not_repeated(shop, t):
    @shop.task()
    def pay() -> None:
        shop.write("first")
        shop.execute("commit")  # MySQL does this at CREATE TABLE.
        raise KeyError

    job = pay.enqueue()
    t.run_until_idle(skip_ahead=True)

    assert (job.state, shop.entries()) == ("dead", ["first"])
    assert "committed only a part" in job.info().error


def test_missing_tables_fail_the_job_and_stop_a_worker_from_starting(orm, app, database_url):
    with closing(orm(app, database_url, creates_tables=False)) as shop:
        pay, calls = paying(shop, retry=1)
        with pytest.raises(SettingsError, match=r"not started.*migrat"), app.worker():
            pass
        with relet_test(app) as t:
            job = pay.enqueue()
            t.run_until_idle()
            assert (job.state, calls) == ("dead", [])
            assert shop.db.migration_advice in job.attempts[0].stack


def test_outage_uses_no_attempt(orm, app, t):
    with closing(orm(app, "postgresql://nobody@127.0.0.1:1/shop", creates_tables=False)) as shop:
        pay, calls = paying(shop, retry=1)
        job = pay.enqueue()
        t.play("3s")

        assert (job.state, job.info().attempts, calls) == ("scheduled", 0, [])


@pytest.mark.slow
def test_connection_that_is_lost_in_the_task_uses_an_attempt_only_if_the_database_is_up(orm, app, t, own_pg):
    with closing(orm(app, own_pg.url(own_pg.create_database()))) as shop:
        faults = [own_pg.kill, lambda: shop.execute("select pg_terminate_backend(pg_backend_pid())")]

        @shop.task()
        def pay() -> None:
            if faults:
                faults.pop(0)()
            shop.write("payment")

        job = pay.enqueue()
        t.run_until_idle()
        assert (job.state, job.info().attempts) == ("scheduled", 0)
        own_pg.start()
        t.run_until_idle(skip_ahead=True)

        assert ([attempt.outcome for attempt in job.attempts][-2:], shop.entries()) == (
            ["failure", "success"],
            ["payment"],
        )


def test_step_commits_once_and_again_in_a_new_round(shop, t):
    pay, _ = paying(shop)

    @shop.app.task
    async def checkout(flow: AsyncFlow, left: int) -> None:
        await flow.step(pay.call())
        if left:
            await flow.again(left - 1)

    job = checkout.enqueue(1)
    t.crash(checkout, at="pay")
    t.run_until_idle()

    assert (job.state, shop.entries()) == ("succeeded", ["payment", "payment"])
    assert sorted(shop.sql("select flow_round from jobs_receipt")) == [(1,), (2,)]


@pytest.mark.slow
def test_flow_keeps_or_undoes_its_payment_wherever_it_is_interrupted(one_shop, t):
    shop = one_shop
    pay, _ = paying(shop)

    @shop.task()
    def refund(paid: str) -> None:
        shop.write("refund")

    @shop.app.task
    async def checkout(flow: AsyncFlow) -> None:
        await flow.step(pay.call(), undo=refund)
        await flow.step(shop.ship.call())

    def check(job):
        assert shop.entries() in ([["payment"]] if job.state == "succeeded" else [[], ["payment", "refund"]])

    assert t.crash_everywhere(checkout, reset=lambda: shop.sql("delete from entry"), check=check) > 5


def test_partial_of_an_atomic_task_is_refused_as_a_step(one_shop, t):
    pay, calls = paying(one_shop)

    @one_shop.app.task(retry=1)
    def checkout(flow: Flow) -> None:
        flow.step(partial(pay, 7))

    checkout.enqueue()
    t.run_until_idle()

    assert ("without a receipt" in t.result(checkout).error, calls) == (True, [])


def test_routine_commits_once_for_each_run(one_shop):
    @one_shop.app.routine(every="1h", atomic=True)
    def tidy() -> None:
        one_shop.write("tidied")

    with relet_test(one_shop.app) as t:
        t.fire()
        t.crash(tidy, at="before_commit")
        t.play("90m")

    assert one_shop.entries() == ["tidied", "tidied"]


@pytest.mark.smoke
@pytest.mark.slow
def test_run_is_postponed_while_a_later_one_holds_the_receipt(shop):
    if shop.url.startswith("sqlite"):
        pytest.skip("SQLite lets it wait for the write lock")
    pay, calls = paying(shop, retry=1)
    with relet_test(shop.app) as t, shop.db.connect() as frozen:
        blocked, other = pay.enqueue(1), pay.enqueue(2)
        frozen.run("begin")
        take_receipt(
            frozen,
            Receipt(str(blocked.id), "", blocked.id.hex, 0, 1),
            RunMark(blocked.id.bytes, str(blocked.id), 9, 0, 0),
        )
        t.run_until_idle()
        assert (blocked.state, other.state, calls) == ("scheduled", "succeeded", [2])
        assert [report.job_id for report in until(lambda: blocked_runs(shop.app))] == [blocked.id.bytes]
        frozen.run("rollback")
        t.play("2s")
        assert (blocked.state, calls) == ("succeeded", [2, 1])


@pytest.mark.slow
def test_confirmed_commit_wins_over_a_cancel(shop):
    pay, _ = paying(shop)
    is_committed = Event()

    @shop.app.around_run(pay)
    def linger(ctx: Context):
        yield
        is_committed.set()
        until(lambda: ctx.cancelled)

    with shop.app.worker(poll="50ms"):
        job = pay.enqueue()
        assert is_committed.wait(WAIT_SECONDS)
        job.cancel()
        assert job.result(WAIT_SECONDS) == "paid 7 € 🙂"


@pytest.mark.slow
def test_cancel_before_the_commit_rolls_back(shop):
    has_written = Event()

    @shop.task()
    def pay(ctx: Context) -> None:
        shop.write("payment")
        has_written.set()
        until(lambda: ctx.cancelled)

    with shop.app.worker(poll="50ms"):
        job = pay.enqueue()
        assert has_written.wait(WAIT_SECONDS)
        job.cancel()
        until(lambda: job.state == "cancelled")

    assert shop.entries() == []


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_jobs_join_the_transaction_directly_if_the_database_holds_the_store(orm, engine, request, tmp_path):
    url = request.getfixturevalue("new_migrated_pg_url") if engine == "postgres" else f"sqlite:///{tmp_path}/all.db"
    with App(url) as app, closing(orm(app, url)) as shop:
        pay, calls = paying(shop, retry=Retry(2, first="1ms"))

        @shop.task(retry=1)
        def fail() -> None:
            shop.enqueue(shop.ship, 0)
            raise Reject("no")

        shop.request(lambda: shop.enqueue(pay, 1), commits=False)
        jobs = [shop.request(lambda: shop.enqueue(pay, 2)), fail.enqueue()]
        assert (jobs[0].state, shop.count("jobs_outbox")) == ("ready", 0)
        with app.worker(slots=1):
            until(lambda: all(job.state.ended for job in jobs))

        assert (calls, [job.args for job in shop.jobs()]) == ([2], [{"n": 2}])


def test_saved_result_is_encrypted(orm, tmp_path, key):
    app = App(settings=Settings.load({"url": f"sqlite:///{tmp_path}/jobs.db", "keys": key}, env={}))
    with closing(orm(app, f"sqlite:///{tmp_path}/shop.db")) as shop, relet_test(app) as t:
        pay, calls = paying(shop)
        job = pay.enqueue()
        t.crash(pay, at="before_commit")
        t.run_until_idle()

        assert (job.result(), calls) == ("paid 7 € 🙂", [7])
        assert "paid" not in shop.sql("select result from jobs_receipt")[0][0]


def test_tasks_without_a_single_call_are_refused_at_the_declaration(one_shop):
    app = one_shop.app

    def plain() -> None: ...
    def items(texts: list[str]) -> None: ...
    def flow(flow: Flow) -> None: ...
    async def coroutine() -> None: ...

    for declare, reason in [
        (lambda: app.routine(continuous=True, atomic=True)(plain), "continuous routine cannot be atomic"),
        (lambda: app.chunk_task(atomic=True)(items), "chunk task cannot be atomic"),
        (lambda: app.task(atomic=True)(flow), "flow cannot be atomic"),
        (lambda: app.task(atomic=True, at_most_once=True)(plain), "not available for an atomic task"),
        (lambda: app.task(atomic=True, executor="remote", name="far")(plain), "remote task cannot be atomic"),
        (lambda: app.task(atomic=True)(coroutine), "async task cannot be atomic"),
        (lambda: app.task(atomic="default", name="named")(plain), "takes True, or a Database"),
        (lambda: App().task(atomic=True)(plain), "app has no database"),
        (lambda: App().task(atomic=one_shop.db)(plain), "created for the task's app"),
    ]:
        with pytest.raises(DefinitionError, match=reason):
            declare()


def test_atomic_routine_class_is_refused_unless_the_app_has_a_database(one_shop):
    class Tidy(Routine):
        every = "1h"
        atomic = True

        def run(self, ctx): ...

    assert one_shop.app.routine(Tidy)._spec.atomic is one_shop.db
    with pytest.raises(DefinitionError, match="database"):
        App().routine(Tidy)


def test_session_exists_only_in_an_atomic_task(one_shop):
    with pytest.raises(UsageError, match="only in a task"):
        _ = one_shop.db.session


@pytest.mark.parametrize("in_step", [False, True])
def test_repeated_run_streams_the_text_of_the_run_that_committed(app, shop, t, in_step):
    @shop.task()
    def pay() -> None:
        shop.write("payment")
        current().stream(f"paid in run {current().epoch} 🙂")

    @app.task
    def checkout(flow: Flow) -> None:
        flow.step(pay.call(), name="pay")

    job = (checkout if in_step else pay).enqueue()
    t.crash(job.task, at="pay" if in_step else "before_commit")
    t.run_until_idle()

    assert (t.streamed(job), job.info().claims, shop.entries()) == ("paid in run 1 🙂", 2, ["payment"])
