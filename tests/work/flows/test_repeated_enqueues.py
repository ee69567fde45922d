"""Test which enqueues of a job or step that runs again are recognized as repeats."""

import asyncio
from contextlib import closing, suppress
from uuid import UUID

import pytest

from relet import App, Context, Flow, Snooze, chain, current
from relet.testing import Harness
from tests.support.waiting import until
from tests.work.flows.conftest import BedHarness, one_engine

job_or_step = pytest.mark.parametrize("how", ["job", "step"])


class Bank:
    """A task that sends its key, one with `at_most_once`, and what they have been called with."""

    def __init__(self, app: App, t: Harness) -> None:
        self._app = app
        self._t = t
        self.keys: list[str] = []
        self.cheques: list[str] = []

        @app.task
        def pay(ctx: Context, payee: str) -> None:
            self.keys.append(ctx.idempotency_key)

        @app.task(at_most_once=True)
        def cheque(payee: str) -> None:
            self.cheques.append(payee)

        self.pay = pay
        self.cheque = cheque

    def run_twice(self, body, how: str = "job", error: Exception | None = None) -> None:
        """Call `body` with the number of the run, in a job or step whose first run then raises."""
        runs = iter((1, 2))

        @self._app.task
        def parent() -> None:
            body(run := next(runs))
            if run == 1:
                raise error or ValueError

        @self._app.task
        def as_step(flow: Flow) -> None:
            flow.step(parent.call())

        job = (parent if how == "job" else as_step).enqueue()
        self._t.run_until_idle(skip_ahead=True)
        assert job.state == "succeeded"

    @property
    def pattern(self) -> str:
        """The keys in the order of their jobs, with one letter for each distinct key."""
        distinct = list(dict.fromkeys(self.keys))
        return "".join("abcdefgh"[distinct.index(key)] for key in self.keys)


@pytest.fixture
def bank(app: App, t: Harness) -> Bank:
    return Bank(app, t)


@job_or_step
@pytest.mark.parametrize("way", ["single", "many", "async"])
def test_repeat_gets_the_same_key_and_only_at_most_once_drops_it(app: App, bank: Bank, how: str, way: str):
    def body(_run: int) -> None:
        calls = [task.call(payee) for task in (bank.pay, bank.cheque) for payee in ("ann", "bob", "ann")]
        if way == "single":
            for call in calls:
                call.task.enqueue(*call.args)
        elif way == "many":
            app.enqueue_many(calls)
        else:
            asyncio.run(app.aenqueue_many(calls))

    bank.run_twice(body, how)
    assert (bank.pattern, bank.cheques) == ("abcabc", ["ann", "bob", "ann"])
    assert all(str(UUID(key)) == key for key in bank.keys)


@job_or_step
def test_equal_calls_in_the_transactions_of_different_items_are_not_repeats(app: App, bank: Bank, how: str):
    def body(run: int) -> None:
        for _ in ("first", "second") if run == 1 else ("third",):
            with app.transaction():
                bank.pay.enqueue("ann")
                bank.cheque.enqueue("ann")

    bank.run_twice(body, how)
    assert (bank.pattern, bank.cheques) == ("abc", ["ann"] * 3)


@one_engine
@pytest.mark.parametrize(("delays", "cheques"), [(("1d", "7d"), 2), (("1d", "1d"), 1)])
def test_delay_tells_calls_apart(bank: Bank, delays: tuple[str, str], cheques: int):
    bank.run_twice(lambda run: bank.cheque.options(delay=delays[run - 1]).enqueue("ann"))
    assert len(bank.cheques) == cheques


@one_engine
@pytest.mark.parametrize("option", ["queue", "unique", "order", "tags"])
def test_option_tells_calls_apart(bank: Bank, option: str):
    def body(run: int) -> None:
        for value in ("north", "south") if run == 1 else ("south", "west"):
            bank.pay.options(**{option: {"region": value} if option == "tags" else value}).enqueue("ann")

    bank.run_twice(body)
    assert len(set(bank.keys)) == 3


def test_enqueue_of_a_killed_run_is_recognized(app: App, t: Harness, bank: Bank):
    @app.task
    def parent() -> None:
        bank.pay.enqueue("ann")

    parent.enqueue()
    t.crash(parent, at="before_commit")
    t.run_until_idle()
    parent.enqueue()
    t.run_until_idle()
    assert bank.pattern == "aab"


@one_engine
def test_task_with_one_attempt_keeps_its_second_job(app: App, bank: Bank):
    bank.run_twice(lambda _: bank.pay.options(max_attempts=1).enqueue("ann"))
    assert bank.pattern == "aa"


@job_or_step
def test_call_after_a_snooze_gets_a_new_key(bank: Bank, how: str):
    bank.run_twice(lambda _: bank.pay.enqueue("ann"), how, Snooze("1m"))
    assert bank.pattern == "ab"


@job_or_step
def test_call_after_a_newer_checkpoint_gets_a_new_key(bank: Bank, how: str):
    def body(run: int) -> None:
        page = current().last_checkpoint(int, default=0)
        if page == 0:
            bank.pay.enqueue("ann")
            current().checkpoint(1)
        bank.pay.enqueue("ann")

    bank.run_twice(body, how)
    assert bank.pattern == "abb"


def test_checkpoint_that_was_rolled_back_changes_no_key(app: App, bank: Bank):
    def body(run: int) -> None:
        with suppress(KeyError), app.transaction():
            current().checkpoint(run)
            raise KeyError
        bank.pay.enqueue("ann")

    bank.run_twice(body)
    assert bank.pattern == "aa"


@one_engine
@pytest.mark.parametrize("options", [{"rerun": True}, {"debounce": "1s"}], ids=["rerun", "debounce"])
def test_job_that_a_second_call_starts_over_gives_new_keys(app: App, t: Harness, bank: Bank, options):
    errors = [OSError()]

    @app.task(unique="payroll", **options)
    def payroll(ctx: Context) -> None:
        if not ctx.last_checkpoint(int, default=0):
            bank.pay.enqueue("ann")
            ctx.checkpoint(1)
        if errors:
            raise errors.pop()

    job = payroll.enqueue()
    t.advance("1s")
    t.run_until_idle()
    assert payroll.enqueue() == job
    t.run_until_idle(skip_ahead=True)
    assert bank.pattern == "ab"


def test_each_run_of_a_routine_gives_new_keys(app: App, t: Harness, bank: Bank):
    @app.task
    def payday() -> None:
        bank.pay.enqueue("ann")

    app.schedules.upsert("payday", payday.call(), every="1h")
    t.play("150m")
    assert bank.pattern == "abc"


@one_engine
@pytest.mark.parametrize(("header", "pattern"), [("tenant", "ab"), ("traceparent", "aa")])
def test_header_tells_calls_apart_unless_it_is_a_trace(app: App, bank: Bank, header: str, pattern: str):
    values = iter("123")

    @app.around_enqueue
    def add_header(job):
        job.headers[header] = next(values)
        yield

    bank.run_twice(lambda _: bank.pay.enqueue("ann"))
    assert bank.pattern == pattern


def test_deploy_that_declares_the_customer_changes_no_key(bed):
    keys: list[tuple[str | None, str]] = []
    cheques: list[str] = []

    def deploy(**declaration) -> App:
        app = App("sqlite:///:memory:")

        @app.task(name="pay", **declaration)
        def pay(ctx: Context, payee: str) -> None:
            keys.append((ctx.customer, ctx.idempotency_key))

        @app.task(name="cheque", at_most_once=True, **declaration)
        def cheque(payee: str) -> None:
            cheques.append(payee)

        @app.task(name="bill", **declaration)
        def bill(payee: str) -> None:
            pay.enqueue(payee)
            cheque.enqueue(payee)
            if not declaration:
                raise ValueError

        return app

    with BedHarness(app := deploy(), bed) as before:
        app.tasks["bill"].enqueue("ann")
        before.run_until_idle()
    with BedHarness(deploy(customer="{payee}"), bed) as after:
        after.run_until_idle(skip_ahead=True)

    (_, key), _ = keys
    assert keys == [(None, key), ("ann", key)]
    assert cheques == ["ann"]


@one_engine
def test_customer_that_the_call_names_tells_calls_apart(bank: Bank):
    def body(run: int) -> None:
        for customer in ("north", "south") if run == 1 else ("south", "west"):
            bank.cheque.options(customer=customer).enqueue("ann")

    bank.run_twice(body)
    assert bank.cheques == ["ann"] * 3


@one_engine
def test_last_job_of_a_chain_is_a_repeat_only_if_its_input_is(app: App, bank: Bank):
    @app.task
    def look_up(payee: str) -> str:
        return payee

    def body(run: int) -> None:
        for payee in ("ann", "bob") if run == 1 else ("bob", "cat"):
            chain(look_up.call(payee), bank.cheque.partial()).enqueue()

    bank.run_twice(body)
    assert sorted(bank.cheques) == ["ann", "bob", "cat"]


@one_engine
def test_jobs_that_share_a_key_have_their_own_checkpoints_and_recognize_their_enqueues(app: App, bank: Bank):
    found: list[int | None] = []

    @app.task
    def child(ctx: Context) -> None:
        bank.cheque.enqueue("ann")
        found.append(ctx.last_checkpoint(int))
        ctx.checkpoint(1)
        found.append(ctx.last_checkpoint(int))

    bank.run_twice(lambda _: child.enqueue())
    assert (found, bank.cheques) == ([None, 1, None, 1], ["ann"])


@one_engine
def test_repeated_chunk_gets_the_same_key(app: App, bank: Bank):
    @app.chunk_task(size=2)
    def send(numbers: list[int]) -> None:
        bank.keys.append(current().idempotency_key)

    bank.run_twice(lambda _: app.enqueue_many([send.call(1), send.call(2)]))
    assert bank.pattern == "aa"


@one_engine
def test_copy_of_a_job_gets_a_new_key(app: App, t: Harness, bank: Bank):
    bank.run_twice(lambda _: bank.cheque.enqueue("ann") and bank.pay.enqueue("ann"))
    app.jobs.again(t.assert_enqueued(bank.cheque).id)
    app.jobs.again(t.enqueued(bank.pay)[0].id)
    t.run_until_idle()
    assert (bank.pattern, bank.cheques) == ("aab", ["ann", "ann"])


@pytest.mark.slow
def test_each_call_of_a_continuous_routine_enqueues_new_jobs(tmp_path):
    app = App(f"sqlite:///{tmp_path}/jobs.db")
    created: list[bool] = []

    @app.task(at_most_once=True)
    def cheque() -> None: ...

    @app.routine(continuous=True, idle="10ms")
    def watch() -> None:
        created.append(cheque.enqueue().created)
        if len(created) == 2:
            raise Snooze(0)

    with closing(app), app.worker():
        until(lambda: len(created) > 3)
    assert all(created)


def test_key_stays_when_a_dead_letter_gets_other_arguments(app: App, t: Harness, bank: Bank):
    @app.task(retry=1)
    def pay(ctx: Context, note: str) -> None:
        bank.keys.append(ctx.idempotency_key)
        assert note == "corrected"

    bank.run_twice(lambda run: run == 1 and pay.enqueue("typo"))
    app.dead.retry(t.assert_enqueued(pay).id, patch={"note": "corrected"})
    t.run_until_idle()
    assert bank.pattern == "aa"
