"""Test that direct calls, enqueues, emits and database writes in a flow's own code happen once."""

import asyncio
import logging
from contextlib import nullcontext, suppress
from dataclasses import field, make_dataclass
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from relet import App, AsyncFlow, Context, Flow, StepFailed
from relet.errors import UniqueConflict
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.flow_check import check_flows
from tests.work.flows.conftest import one_engine


@pytest.fixture
def done() -> list[str]:
    return []


@pytest.fixture
def mail(app: App, done: list[str]):
    @app.task(name="mail")
    def mail(text: str) -> None:
        done.append(text)

    return mail


def error_of(job) -> str:
    assert job.state == "dead"
    return job.info().error


def as_if_saved_by_0_9(bed: Bed) -> None:
    bed.rows("delete from relet.step where naming = 3")
    bed.rows("update relet.step set digest = null, source_digest = null")


def test_each_kind_of_call_happens_once_and_keeps_its_result(app: App, t: Harness, bed: Bed, mail, done):
    seen = []

    @app.task
    def price(ctx: Context, cents: int) -> tuple[int, str]:
        done.append("price")
        return cents, ctx.idempotency_key

    @app.task
    def order(flow: Flow) -> None:
        total = price(flow, 7)
        jobs = [mail.enqueue("one"), mail.enqueue("one"), app.enqueue_by_name("mail", {"text": "by name"})]
        jobs += app.enqueue_many([mail.call("many")])
        with app.batch("all", on_success=mail.call("callback")) as batch:
            batch.add(mail.call("member"))
        app.emit("placed")
        seen.append((total, [job.id for job in jobs + batch.jobs], batch.id))
        flow.sleep("1d")

    job = order.enqueue()
    t.run_until_idle()
    assert [result.ok for result in check_flows(app)] == [True]
    t.play("2d")
    assert (job.state, sorted(done)) == ("succeeded", ["by name", "callback", "many", "member", "one", "one", "price"])
    assert seen == [seen[0]] * 3
    assert bed.rows("select count(*) from relet.event") == [(1,)]


def test_calls_in_concurrent_branches_happen_once(app: App, t: Harness, mail, done):
    @app.task
    async def notify(text: str) -> str:
        done.append(text)
        return text

    @app.task
    async def order(flow: AsyncFlow) -> list[str]:
        async def branch(name: str) -> str:
            await mail.aenqueue(f"mail {name}")
            await app.aemit(name)
            await flow.wait_for(name)
            await flow.sleep("1h", key=name)
            return await notify(name)

        return await asyncio.gather(branch("a"), branch("b"))

    job = order.enqueue()
    t.play("1d")
    assert (job.result(0), sorted(done)) == (["a", "b"], ["a", "b", "mail a", "mail b"])


@one_engine
def test_enqueue_and_emit_survive_a_crash_at_any_point(app: App, t: Harness, mail):
    @app.task
    def order(flow: Flow) -> list[int]:
        mail.enqueue("a")
        app.emit("counted", 1)
        app.emit("counted", 2)
        return [number for _, number in flow.each("counted", int, idle="1m")]

    assert t.crash_everywhere(order) > 6


@one_engine
def test_check_makes_no_call_beyond_the_saved_steps(app: App, t: Harness, bed: Bed, mail, done):
    calls = [
        lambda: mail("call"),
        lambda: mail.enqueue("enqueue"),
        lambda: mail.run_now("now"),
        lambda: app.emit("placed"),
    ]

    @app.task
    def order(flow: Flow, number: int, in_transaction: bool) -> None:
        flow.wait_for("go")
        with app.transaction() if in_transaction else nullcontext():
            calls[number]()

    for number in range(len(calls)):
        order.enqueue(number, False)
        order.enqueue(number, True)
    t.run_until_idle()
    app.emit("go")
    assert [result.ok for result in check_flows(app)] == [True] * 8
    assert (done, t.enqueued(mail), bed.rows("select count(*) from relet.event")) == ([], [], [(1,)])
    t.run_until_idle()
    assert sorted(done) == ["call", "call", "enqueue", "enqueue", "now", "now"]


@one_engine
@pytest.mark.parametrize(
    ("later", "mailed", "state"),
    [("cba", "abc", "succeeded"), ("xabc", "abcx", "succeeded"), ("b", "abc", "succeeded"), ("xbc", "abc", "dead")],
)
def test_changed_list_repeats_and_skips_nothing_in_silence(app: App, t: Harness, mail, done, later, mailed, state):
    users = ["abc"]

    @app.task
    def campaign(flow: Flow) -> None:
        for user in users[-1]:
            mail.enqueue(user)
        flow.sleep("1h")
        flow.sleep("1h", key="more")

    job = campaign.enqueue()
    t.run_until_idle()
    users.append(later)
    t.play("1d")
    assert (job.state, "".join(done)) == (state, mailed)


@one_engine
def test_added_call_whose_arguments_keep_changing_is_not_repeated(app: App, t: Harness, mail, done):
    tokens = []

    @app.task
    def order(flow: Flow) -> None:
        if tokens:
            mail.enqueue(tokens.pop())
        flow.sleep("1h")
        flow.sleep("1h", key="more")

    job = order.enqueue()
    t.run_until_idle()
    tokens += "abcdef"
    t.play("1d")
    assert ("FlowHeld" in error_of(job), done) == (True, ["f"])


@one_engine
def test_enqueue_in_finally_waits_for_the_end(app: App, t: Harness, mail, done):
    @app.task
    def rent(flow: Flow) -> None:
        try:
            flow.sleep("1h")
        finally:
            mail.enqueue("destroy")

    rent.enqueue()
    t.run_until_idle()
    assert done == []
    t.play("1d")
    assert done == ["destroy"]


def test_conflict_of_an_enqueue_is_raised_in_every_run(app: App, t: Harness, mail):
    once = mail.options(unique="key", on_conflict="raise", delay="1m")

    @app.task
    def order(flow: Flow) -> str:
        try:
            once.enqueue("second")
        except UniqueConflict:
            flow.sleep("1h")
            return "conflict"
        return "enqueued"

    once.enqueue("first")
    job = order.enqueue()
    t.play("1d")
    assert job.result(0) == "conflict"


@one_engine
def test_enqueue_and_emit_of_another_app_go_to_its_store(app: App, t: Harness, bed: Bed, shared_url: str):
    with App(shared_url) as billing:

        @app.task
        def order(flow: Flow) -> None:
            billing.enqueue_by_name("invoice", {})
            billing.emit("placed")

        job = order.enqueue()
        t.run_until_idle()
        assert (job.state, [each.task for each in billing.jobs.list()]) == ("succeeded", ["invoice"])
        assert (len(app.jobs.list()), bed.rows("select count(*) from relet.event")) == (1, [(0,)])


@one_engine
def test_marked_calls_stay_plain(app: App, t: Harness, mail, done):
    def helper() -> None:  # relet: ok
        mail("def")

    @app.task
    def order(flow: Flow) -> None:
        mail(
            "line",
        )  # relet: ok
        helper()
        mail("step")
        flow.sleep("1h")

    order.enqueue()
    t.play("1d")
    assert done == ["line", "def", "step", "line", "def"]


@one_engine
@pytest.mark.parametrize(("how", "error"), [("changes", "changes its arguments"), ("tuple", "no return type hint")])
def test_direct_call_that_would_behave_differently_holds_the_flow(app: App, t: Harness, how: str, error: str):
    @app.task
    def helper(lines: list[int]):
        return lines.append(50) if how == "changes" else (1, 2)

    job = app.task(name="order")(lambda_flow(lambda _flow: helper([100]))).enqueue()
    t.run_until_idle()
    assert error in error_of(job)


def lambda_flow(code):
    def order(flow: Flow) -> None:
        code(flow)

    return order


@one_engine
def test_failure_of_a_direct_call_undoes_nothing(app: App, t: Harness, mail, done):
    @app.task
    def charge() -> str:
        return "refunded"

    @app.task
    def validate() -> None:
        raise ValueError("unknown coupon")

    job = app.task(lambda_flow(lambda flow: (flow.step(charge.call(), undo=mail), validate()))).enqueue()
    t.play("1h")
    assert (StepFailed.__name__ in error_of(job), done) == (True, [])


@one_engine
@pytest.mark.filterwarnings("ignore:.*on a running event loop")
def test_blocking_call_in_an_async_flow_is_held_before_it_repeats(app: App, t: Harness, mail, done):
    calls = [mail.enqueue]

    @app.task
    async def order(flow: AsyncFlow) -> None:
        calls[0]("early")
        await flow.sleep("1h")

    job = order.enqueue()
    t.play("1d")
    assert ("enqueues mail outside a step" in error_of(job), done) == (True, ["early"])


def test_flow_begun_by_0_9_repeats_nothing_and_learns_the_id_of_a_keyed_job(app: App, t: Harness, bed: Bed, mail, done):
    @app.task
    def order(flow: Flow) -> str:
        mail("call")
        mail.enqueue("enqueue")
        app.emit("placed")
        keyed = mail.options(idempotency_key="once").enqueue("keyed")
        flow.sleep("1h")
        mail.enqueue("late")
        flow.sleep("1h", key="more")
        return str(keyed.id)

    job = order.enqueue()
    t.run_until_idle()
    keyed_id = t.enqueued(mail)[-1].id
    as_if_saved_by_0_9(bed)
    assert [result.ok for result in check_flows(app)] == [True]
    t.play("1d")
    assert (job.result(0), done) == (str(keyed_id), ["call", "enqueue", "keyed", "late"])
    assert bed.rows("select count(*) from relet.event") == [(1,)]


@one_engine
def test_flow_begun_by_0_9_repeats_no_job_of_an_enqueue_in_which_only_some_have_keys(
    app: App, t: Harness, bed: Bed, mail, done
):
    @app.task
    def order(flow: Flow) -> None:
        app.enqueue_many([mail.options(idempotency_key="once").call("keyed"), mail.call("plain")])
        flow.sleep("1h")

    job = order.enqueue()
    t.run_until_idle()
    as_if_saved_by_0_9(bed)
    t.play("1d")
    assert (job.state, sorted(done)) == ("succeeded", ["keyed", "plain"])


@one_engine
def test_flow_begun_by_0_9_is_held_if_it_misses_the_step_for_which_it_passed_a_call(
    app: App, t: Harness, bed: Bed, mail, done
):
    sleeps = ["1h"]
    job = app.task(lambda_flow(lambda flow: (mail.enqueue("sent"), [*map(flow.sleep, sleeps)]))).enqueue()
    t.run_until_idle()
    as_if_saved_by_0_9(bed)
    sleeps.clear()
    t.play("1d")
    assert ("would end, but has not reached" in error_of(job), done) == (True, ["sent"])


@one_engine
def test_hook_learns_which_enqueues_of_a_flow_were_duplicates(app: App, t: Harness, mail):
    created = []

    @app.around_enqueue
    def note(enqueue):
        yield
        created.extend(job.created for job in enqueue.jobs if job.task == mail.name)

    app.task(lambda_flow(lambda _flow: [mail.options(unique="k", delay="1h").enqueue(text) for text in "ab"])).enqueue()
    t.run_until_idle()
    assert created == [True, False]


@one_engine
@pytest.mark.parametrize("needs", ["job id", "batch id", "id of a batch with keys", "result"])
def test_flow_begun_by_0_9_gets_nothing_invented(app: App, t: Harness, bed: Bed, mail, done, needs: str):
    @app.task
    def charge() -> str:
        done.append("charged")
        return "receipt"

    def enqueue_batch(**options):
        with app.batch() as batch:
            batch.add(mail.options(**options).call("charged"))
        return batch.id

    get = {
        "job id": lambda: mail.enqueue("charged").id,
        "batch id": enqueue_batch,
        "id of a batch with keys": lambda: enqueue_batch(idempotency_key="once"),
        "result": charge,
    }[needs]
    job = app.task(lambda_flow(lambda flow: (get(), flow.sleep("1h")))).enqueue()
    t.run_until_idle()
    as_if_saved_by_0_9(bed)
    t.play("1d")
    assert ("Relet 0.9.0 or earlier" in error_of(job), done) == (True, ["charged"])


@one_engine
@pytest.mark.parametrize("how", ["except", "suppress", "async"])
def test_call_of_0_9_whose_error_may_have_been_caught_does_not_count_as_a_success(
    app: App, t: Harness, bed: Bed, mail, done, how: str
):
    @app.task
    async def notify() -> None:
        done.append("charged")

    def catching(flow: Flow) -> None:
        try:
            mail("charged")
        except Exception:
            flow.log("declined")
        flow.sleep("1h")

    def suppressing(flow: Flow) -> None:
        with suppress(Exception):
            mail("charged")
        flow.sleep("1h")

    async def awaiting(flow: AsyncFlow) -> None:
        with suppress(Exception):
            await notify()
        await flow.sleep("1h")

    job = app.task({"except": catching, "suppress": suppressing, "async": awaiting}[how]).enqueue()
    t.run_until_idle()
    as_if_saved_by_0_9(bed)
    assert [result.ok for result in check_flows(app)] == [False]
    t.play("1d")
    assert ("did not save whether the call failed" in error_of(job), done) == (True, ["charged"])


@one_engine
def test_keyword_argument_and_new_default_field_change_no_call(app: App, t: Harness, done):
    def declare(*added_fields):
        address_class = make_dataclass("Address", [("city", str), *added_fields])

        def send(text: str, address: address_class) -> None:
            done.append(text)

        return app.task(send, name="send"), address_class("Oslo")

    send, address = declare()
    calls = [lambda: send.enqueue("parcel", address), lambda: send.enqueue(address=address, text="parcel")]

    @app.task
    def order(flow: Flow) -> None:
        calls[0]()
        flow.sleep("1h")

    job = order.enqueue()
    t.run_until_idle()
    del calls[0], app.tasks["send"]
    send, address = declare(("floor", int, 0), ("notes", list[str], field(default_factory=list)))
    t.play("1d")
    assert (job.state, done) == ("succeeded", ["parcel"])


@one_engine
def test_check_replays_no_flow_whose_source_has_an_effect(app: App, t: Harness, tmp_path):
    def order(flow: Flow, path: str) -> None:
        flow.sleep("1h")

    app.task(order, name="order").enqueue(str(tmp_path / "receipt"))
    t.run_until_idle()
    del app.tasks["order"]

    @app.task(name="order")
    def changed(flow: Flow, path: str) -> None:
        Path(path).write_text("paid")
        flow.sleep("1h")

    (result,) = check_flows(app)
    assert (result.ok, "would repeat the effect" in result.unchecked) == (False, True)
    assert not (tmp_path / "receipt").exists()


# ── SQLAlchemy ──


class Credits:
    def __init__(self, url: str) -> None:
        self.engine = sa.create_engine(url)
        with self.engine.begin() as connection:
            connection.execute(sa.text("create table credit (n integer)"))

    def add(self, session: Session | None = None) -> None:
        if session is not None:
            session.execute(sa.text("insert into credit values (1)"))
            return
        with self.engine.begin() as connection:
            connection.execute(sa.text("insert into credit values (1)"))

    def count(self) -> int:
        with self.engine.begin() as connection:
            return connection.scalar(sa.text("select count(*) from credit"))


@pytest.fixture
def table(tmp_path):
    made = Credits(f"sqlite:///{tmp_path}/shop.db")
    yield made
    made.engine.dispose()


@one_engine
@pytest.mark.parametrize(
    ("place", "state", "rows"),
    [("before", "dead", 1), ("after", "succeeded", 1), ("finally", "succeeded", 1), ("log", "succeeded", 3)],
)
def test_database_write_is_not_repeated_except_by_a_log_handler(app: App, t: Harness, table, place, state, rows):
    logger = logging.Logger("audit")  # noqa: LOG001  it must not outlive the test
    handler = logging.Handler()
    handler.emit = lambda _record: table.add()
    logger.addHandler(handler)

    def order(flow: Flow) -> None:
        table.count()
        if place == "before":
            table.add()
        if place == "log":
            logger.warning("ordered")
        try:
            flow.wait_for("go")
        finally:
            if place == "finally":
                table.add()
        if place == "after":
            table.add()

    job = app.task(lambda_flow(order)).enqueue()
    t.run_until_idle()
    app.emit("go")
    assert [result.ok for result in check_flows(app)] == [place != "before"]
    t.run_until_idle()
    assert (job.state, table.count()) == (state, rows)


@one_engine
@pytest.mark.parametrize("how", ["begin", "own session", "flow's session", "app.transaction"])
def test_step_whose_write_could_be_rolled_back_does_not_count_as_done(app: App, t: Harness, table, how: str):
    def order(flow: Flow) -> None:
        with Session(table.engine) as session:
            if how == "flow's session":
                session.execute(sa.text("select 1"))
            with {"begin": session.begin, "app.transaction": app.transaction}.get(how, nullcontext)():
                flow.step(lambda: table.add(session), name="add")

    job = app.task(lambda_flow(order)).enqueue()
    t.run_until_idle()
    assert ("FlowHeld: The step add" in error_of(job), table.count()) == (True, 0)
