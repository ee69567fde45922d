"""Erasing a customer removes their data, reports what is left, and harms no other work."""

import asyncio
import json
from contextlib import closing

import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow, Limit, Reject
from relet.errors import UsageError
from tests.support.actions import work_until_idle
from tests.support.commands import run_command
from tests.support.forms import asks, confirm, main_text, submit
from tests.work.flows.conftest import app, bed, flows_postgres, t

__all__ = ["app", "bed", "flows_postgres", "t"]


def declare_sync(app):
    @app.task(name="sync", customer="{who}", limits=[Limit("crm", rate="100/h", per="customer")])
    def sync(ctx: Context, who: int, fails: bool = False) -> str:
        ctx.cost("0.6")
        if fails:
            raise Reject(f"ann@firm{who}.test has bounced")
        return f"ann@firm{who}.test"

    return sync


@pytest.fixture
def sync(app):
    return declare_sync(app)


@pytest.fixture
def nightly(app, sync):
    @app.task
    def nightly(flow: Flow) -> int:
        results = flow.run_all({who: sync.call(who) for who in (7, 8)})
        flow.sleep("1h")
        return len(results[7])

    return nightly


def steps_text(bed) -> str:
    return repr(bed.rows("select * from relet.step"))


def test_erases_one_customer_and_keeps_the_other(app, t, sync, bed):
    for who in (7, 77):
        sync.enqueue(who)
        sync.enqueue(who, fails=True)
        t.run_until_idle()
        sync.options(delay="1h").enqueue(who)
        app.schedules.upsert(f"sync-{who}", sync.call(who), every="1d")
        app.queues["default"].share(str(who), 3)
        app.customers.throttle(who, rate="1/min")
        app.customers.pause(who, reason=f"unpaid {who}")
    total = app.costs.total(since="24h")
    preview = app.customers.erase(7, dry_run=True)
    assert (preview.jobs, preview.schedules, len(app.jobs.list())) == (3, 1, 6)
    erasure = app.customers.erase(7)
    assert (erasure.jobs, erasure.schedules, erasure.left, erasure.done) == (3, 1, {}, True)
    assert [job.args["who"] for job in app.jobs.list()] == [77] * 3
    assert [schedule.name for schedule in app.schedules.list()] == ["sync-77"]
    for column, table in (("value", "hold"), ("tenant", "weight"), ("key", "gate"), ("key", "tally")):
        assert {value for (value,) in bed.rows(f"select {column} from relet.{table}")} == {"77"}, table
    assert {tenant for (tenant,) in bed.rows("select tenant from relet.spend")} == {"", "77"}
    assert app.costs.total(since="24h") == total
    assert [entry.subject for entry in app.audit() if entry.act == "customers.hold"] == ["77", "77", "", ""]
    again = app.customers.erase(7)
    assert (again.jobs, again.schedules, again.done) == (0, 0, True)


def test_erasing_by_an_argument_keeps_the_settings_of_a_customer_with_that_id(app, t, sync, bed):
    sync.enqueue(7)
    t.run_until_idle()
    app.queues["default"].share(7, 3)
    app.customers.pause(7)

    assert app.customers.erase(7, field="args.order_id").done

    assert bed.rows("select tenant from relet.weight") == bed.rows("select value from relet.hold") == [("7",)]


def test_keeps_the_audit_entries_of_a_queue_that_is_named_like_the_customers_schedule(app, t, sync):
    app.schedules.upsert("nightly", sync.call(7), every="1d")
    app.queues["nightly"].pause()

    app.customers.erase(7)

    assert [entry.act for entry in app.audit() if entry.subject == "nightly"] == ["queues.pause"]


def test_keeps_the_key_of_a_limit_at_which_a_job_still_waits(app, t, sync):
    sync.enqueue(7)
    t.run_until_idle()
    app.limits["crm"].pause(key="7")
    job = sync.enqueue(7)  # It arrives after the erasure has searched for jobs.

    with closing(app.open_store()) as store:
        assert store.erase_limit_keys("7").in_use == ("crm",)
    t.play("1m")
    assert job.state == "waiting"


def test_erases_plans_only_of_limits_that_count_customers(app, t, sync, bed):
    @app.task(customer="{who}", limits=[Limit("regions", rate="9/h", per="{region}")])
    def ship(who: int, region: int) -> None: ...

    ship.enqueue(7, 7)
    t.run_until_idle()
    for name in ("regions", "crm"):
        app.limits[name].set(key=7, concurrency=2)
    assert app.customers.erase(7).left == {"keys of limit regions": 1}
    assert [app.limits[name].keys() != [] for name in ("regions", "crm")] == [True, False]
    assert [entry.subject for entry in app.audit() if entry.act == "limits.set"] == ["", "regions"]


def test_waits_for_a_flow_that_serves_all_customers(app, t, nightly, bed):
    app.customers.pause("7")
    flow = nightly.enqueue()
    t.run_until_idle()
    erasure = app.customers.erase(7)
    assert (erasure.left, erasure.done, len(app.customers.holds())) == (
        {"jobs that are tied to other work": 1},
        False,
        1,
    )
    app.customers.resume("7")
    t.play("1min")
    assert app.customers.erase(7).left == {"results in unfinished flows": 1}
    t.play("2h")
    assert flow.result(0) == len("ann@firm7.test")
    assert app.customers.erase(7).done
    assert "firm7" not in steps_text(bed)
    assert "firm8" in steps_text(bed)


def test_deleting_a_child_blanks_its_result_in_a_finished_flow(app, t, nightly, bed):
    flow = nightly.enqueue()
    t.play("2h")
    app.jobs.delete_all(tenant="7")
    assert "firm7" not in steps_text(bed)
    assert "firm8" in steps_text(bed)
    with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as site:
        assert "firm8" in site.get(f"/admin/workers/jobs/{flow.id}").text


def test_deleting_a_child_reports_the_copy_that_an_unfinished_flow_still_reads(app, t, nightly, caplog):
    flow = nightly.enqueue()
    t.run_until_idle()
    app.jobs.delete_all(tenant="7")
    assert "leaves the outcome of 1 child job in unfinished flows" in caplog.text
    t.play("2h")
    assert flow.result(0) == len("ann@firm7.test")


def test_cancels_no_job_of_another_customer(app, t, sync):
    @app.task(customer="{who}")
    def resell(flow: Flow, who: int) -> None:
        flow.run(sync.options(delay="1h").call(8))

    first = sync.options(delay="1h").enqueue(7)
    sync.options(after=sync.options(after=first).enqueue(7)).enqueue(8)
    resell.enqueue(7)
    t.run_until_idle()
    assert app.customers.erase(7).left == {"jobs that are tied to other work": 3}
    t.play("2h")
    assert app.customers.erase(7).done
    assert [(job.args["who"], job.state) for job in app.jobs.list()] == [(8, "succeeded")] * 2


@pytest.mark.parametrize("fails", [False, True])
def test_erases_a_paused_customers_flow_with_its_children(app, t, sync, fails):
    @app.task(customer="{who}")
    def connect(flow: Flow, who: int) -> None:
        flow.run(sync.call(who, fails))
        flow.run(sync.options(delay="1d").call(who), name="later")

    connect.enqueue(7)
    t.run_until_idle()
    app.customers.pause("7")
    app.customers.erase(7)
    t.play("1min")
    assert app.customers.erase(7).done
    assert app.jobs.list() == []


@pytest.mark.parametrize(("choice", "expected"), [("undo_steps", ["ann@firm7.test"]), ("keep_steps", [])])
def test_undoes_a_flow_only_if_asked(app, t, sync, choice, expected):
    undone = []

    @app.task
    def disconnect(email: str) -> None:
        undone.append(email)

    @app.task(customer="{who}")
    def connect(flow: Flow, who: int) -> None:
        flow.run(sync.call(who), undo=disconnect)
        flow.sleep("1d")

    connect.enqueue(7)
    t.run_until_idle()
    app.customers.pause(7)
    erasure = app.customers.erase(7)
    t.run_until_idle()
    assert (erasure.jobs, erasure.done, undone) == (0, False, [])
    assert erasure.left == {"jobs of flows with steps to undo": 2, "results in unfinished flows": 1}
    for _ in range(3):
        erasure = app.customers.erase(7, **{choice: True})
        t.run_until_idle()
    assert (erasure.done, undone, app.jobs.list()) == (True, expected, [])


def test_deletes_a_dead_flow_with_steps_to_undo_only_with_keep_steps(app, t, sync):
    @app.task
    def disconnect(email: str) -> None:
        raise AssertionError("no undo was requested")

    @app.task(customer="{who}", retry=1)
    def connect(flow: Flow, who: int) -> None:
        flow.run(sync.call(who), undo=disconnect)
        raise NameError("a bug")

    connect.enqueue(7)
    t.run_until_idle()
    left = {"jobs of flows with steps to undo": 2, "results in unfinished flows": 1}
    assert app.customers.erase(7, dry_run=True).left == app.customers.erase(7).left == left
    assert app.customers.erase(7, keep_steps=True).done
    assert app.jobs.list() == []


@pytest.mark.parametrize("task", ["leave", "aleave", "offboard"])
def test_job_that_erases_its_own_customer_goes_on(app, t, sync, task):
    @app.task(name="leave", customer="{who}")
    def leave(who: int) -> bool:
        return app.customers.erase(who).done

    @app.task(name="aleave", customer="{who}")
    async def aleave(who: int) -> bool:
        done = (await app.customers.aerase(who)).done
        await asyncio.sleep(0)
        return done

    @app.task(name="offboard", customer="{who}")
    def offboard(flow: Flow, who: int) -> bool:
        flow.run(sync.call(who))
        return flow.run(leave.call(who))

    later = sync.options(delay="1h").enqueue(7)
    job = app.tasks[task].options(after=sync.enqueue(7)).enqueue(7)
    t.run_until_idle()
    assert job.result(0) is True
    assert later.id not in [left.id for left in app.jobs.list()]


def test_erases_jobs_without_a_customer_only_by_a_named_argument(app, t):
    @app.task
    def push(customer_id: int) -> None: ...

    push.enqueue(7)
    push.options(tags={"tenant": "8"}).enqueue(7)
    with pytest.raises(UsageError, match=r"Jobs of .*push"):
        app.customers.erase(7)
    app.schedules.upsert("push", push.call(7), every="1d")
    with pytest.raises(UsageError, match=r"the schedule push"):
        app.customers.erase(7)
    erasure = app.customers.erase(7, field="args.customer_id")
    assert (erasure.jobs, erasure.schedules, erasure.left) == (1, 1, {"jobs of another customer": 1})
    assert app.customers.erase(7).done


def test_erases_from_an_encrypted_store(shared_url, monkeypatch):
    monkeypatch.setenv("RELET_KEYS", "k" * 43)
    with App(shared_url) as app:
        declare_sync(app).enqueue(7)
        app.customers.pause(7, reason="unpaid")
        assert app.customers.erase(7).done
        assert (app.jobs.list(), app.customers.holds(), app.bulk.list()) == ([], [], [])
        assert "unpaid" not in repr(app.audit())


def test_page_asks_first_and_erases_only_the_jobs_that_it_has_counted(shared_url):
    with App(shared_url) as app, TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as site:
        sync = declare_sync(app)
        sync.enqueue(7)
        assert "Erase a customer" in site.get("/admin/workers/customers").text
        page = submit(site, "customers.erase", value="7")
        assert asks(page)
        assert "This deletes 1 job and 0 schedules. You cannot undo this." in main_text(page)
        late = sync.enqueue(7)
        assert "Erased 1 job and 0 schedules. Left: jobs that are not erased yet (1)." in confirm(site, page).text
        assert [(job.id, job.state) for job in app.jobs.list()] == [(late.id, late.info().state)]
        app.customers.pause("8")
        confirm(site, submit(site, "customers.erase", value="8"))
        assert app.customers.holds() == []


def test_confirmed_erasure_keeps_the_undo_of_a_flow_that_it_has_not_shown(shared_url):
    with App(shared_url) as app, TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as site:

        @app.task
        def register(who: int) -> str:
            return f"ann@firm{who}.test"

        @app.task
        def disconnect(email: str) -> None: ...

        @app.task(customer="{who}", retry=1)
        def connect(flow: Flow, who: int) -> None:
            flow.step(register.call(who), undo=disconnect)
            raise NameError("a bug")

        connect.enqueue(7)
        work_until_idle(app)
        page = submit(site, "customers.erase", value="7", keep_steps="true")
        late = connect.enqueue(7)
        work_until_idle(app)
        confirm(site, page)
        assert [job.id for job in app.jobs.list(state="dead")] == [late.id]
        with closing(app.open_store()) as store:
            (flow,) = store.insights.flows_by_id([late.id.bytes])
            assert [job.state for job in store.insights.jobs_by_id([flow.undo_id]).values()] == ["waiting"]


def test_command_needs_a_confirmation(shared_url, capsys):
    with App(shared_url) as app:
        app.enqueue_by_name("sync", {}, tags={"tenant": "7"})
        command = ("customers", "erase", "7", "--url", app.url)
        assert run_command(*command, "--no-input") == 2
        assert run_command(*command, "--dry-run") == 0
        assert "would erase 7, with 1 job and 0 schedules" in capsys.readouterr().err
        assert run_command(*command, "--yes", "--json") == 0
        assert json.loads(capsys.readouterr().out) == {
            "jobs": 1,
            "schedules": 0,
            "left": {},
            "done": True,
            "effects": [],
        }


@pytest.fixture
def bill(app):
    """Declare a customer's task that enqueues one mail with these options."""

    @app.task(name="mail")
    def mail(to: str) -> None:
        if to == "bounces":
            raise Reject("It has bounced")

    @app.task(name="bill", customer="{who}")
    def bill(who: int, to: str, options: dict[str, str]) -> None:
        mail.options(**options).enqueue(to)

    return bill


def test_pause_and_erasure_reach_a_job_with_an_idempotency_key(app, t, bill):
    bill.enqueue(7, "ann", {"idempotency_key": "invoice:1", "delay": "1m"})
    t.run_until_idle()
    assert app.customers.pause(7).jobs == 1
    t.play("10m")
    assert [job.state for job in app.jobs.list(task="mail")] == ["scheduled"]
    assert app.customers.erase(7).done
    assert app.jobs.list() == []


@pytest.mark.parametrize("key", ["unique", "order"])
def test_erasure_deletes_finished_shared_jobs_and_counts_the_others(app, t, bill, key):
    for who, to, delay in ((7, "sent", "0s"), (7, "bounces", "0s"), (7, "later", "1h"), (77, "other", "0s")):
        bill.enqueue(who, to, {key: "{to}", "delay": delay})
    t.run_until_idle()
    left = {"shared jobs that their jobs have enqueued": 2}
    for dry_run in (True, False):
        erasure = app.customers.erase(7, dry_run=dry_run)
        assert (erasure.jobs, erasure.left, erasure.done) == (4, left, True)
    assert sorted(job.args["to"] for job in app.jobs.list(task="mail")) == ["bounces", "later", "other"]
    t.play("2h")
    assert app.customers.erase(7).jobs == 1


def test_shared_job_is_erased_with_the_customer_whose_arguments_it_has(app, t, bill):
    for who in (7, 8):
        bill.enqueue(who, f"of {who}", {"unique": "digest", "debounce": "1m"})
        t.run_until_idle()
    t.play("2m")
    assert [app.customers.erase(who).jobs for who in (7, 8)] == [1, 2]


def test_pause_names_the_tasks_of_shared_jobs_which_still_run(app, t, bill):
    bill.enqueue(7, "ann", {"unique": "{to}", "delay": "1m"})
    t.run_until_idle()
    assert app.customers.pause(77).shared_tasks == ()
    pause = app.customers.pause(7)
    assert (pause.jobs, pause.shared_tasks) == (0, ("mail",))
    assert "Jobs of mail that this customer's jobs have enqueued still run" in pause.summary
    t.play("2m")
    assert [job.state for job in app.jobs.list(task="mail")] == ["succeeded"]


def test_erasure_reaches_the_children_of_a_shared_flow(app, t):
    @app.task
    def parse(text: str) -> str:
        return text

    @app.task(unique="{text}")
    def ingest(flow: Flow, text: str) -> None:
        flow.run(parse.call(text))
        flow.sleep("1h")

    @app.task(customer="{who}")
    def upload(who: int) -> None:
        ingest.enqueue("private")

    upload.enqueue(7)
    t.run_until_idle()
    erasure = app.customers.erase(7)
    assert (erasure.left, erasure.done) == ({"shared jobs that their jobs have enqueued": 2}, True)
    t.play("2h")
    assert app.customers.erase(7).left == {}
    assert app.jobs.list() == []
