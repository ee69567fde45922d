"""A customer is declared once, inherited by the jobs that follow, and never guessed from an argument's name."""

import asyncio
from uuid import UUID

import pytest

import relet
from relet import App, Context, Flow, Limit
from relet.errors import DefinitionError, NotFound, UsageError
from relet.testing import relet_test


@pytest.fixture
def app():
    return App()


@pytest.fixture
def t(app):
    with relet_test(app, errors="ignore") as harness:
        yield harness


def declare_probe(app, name="probe", **options):
    """Declare a task that records the customer of each of its runs."""
    seen = []

    @app.task(name=name, **options)
    def probe(ctx: Context, n: int = 0) -> None:
        seen.append(ctx.customer)

    return probe, seen


def run_as_customer(app, t, customer, code):
    @app.task(customer="{customer_id}", max_attempts=1)
    def parent(customer_id: int) -> None:
        code()

    job = parent.enqueue(customer)
    t.run_until_idle()
    job.result()


@pytest.mark.parametrize(
    ("given", "read"), [(7, "7"), (0, "0"), ("acme", "acme"), (UUID(int=1), str(UUID(int=1))), (False, None)]
)
def test_call_names_the_customer(app, t, given, read):
    probe, seen = declare_probe(app, customer="{n}")
    probe.options(customer=given).enqueue(5)
    probe.enqueue(5)
    t.run_until_idle()
    assert sorted(seen, key=str) == sorted([read, "5"], key=str)


@pytest.mark.parametrize("template", ["{customer_id}", "{account.id}"])
def test_none_in_the_template_lets_the_job_inherit_a_customer(app, t, template):
    seen = []

    @app.task(customer=template)
    def mail(ctx: Context, customer_id: int | None = None, account: dict[str, int] | None = None) -> None:
        seen.append(ctx.customer)

    mail.enqueue()
    t.run_until_idle()
    run_as_customer(app, t, 7, lambda: app.enqueue_many([mail.call(), mail.call(None), mail.call(8, {"id": 8})]))
    assert sorted(seen, key=str) == ["7", "7", "8", None]


def test_none_in_the_template_of_a_call_leaves_the_customer_to_the_task(app, t):
    @app.task(customer="{customer_id}")
    def mail(ctx: Context, customer_id: int, reseller_id: int | None = None) -> str | None:
        return ctx.customer

    jobs = [mail.options(customer="{reseller_id}").enqueue(7, reseller_id) for reseller_id in (None, 8)]
    t.run_until_idle()
    assert [job.result() for job in jobs] == ["7", "8"]


def test_job_whose_template_names_no_customer_does_not_prevent_a_pause(app, t):
    @app.task(customer="{customer_id}")
    def mail(account_id: int, customer_id: int | None = None) -> None: ...

    mail.enqueue(7)
    assert app.customers.pause(7).jobs == 0


def test_call_without_a_job_has_the_declared_customer(app):
    probe, seen = declare_probe(app, customer="{n}")
    probe(7)
    probe.run_now(8)
    assert seen == ["7", "8"]


def test_both_names_of_the_option_are_refused(app):
    with pytest.raises((UsageError, DefinitionError), match="older name"):
        declare_probe(app, customer="{n}", fair_by="{n}")


def test_jobs_steps_and_flows_inherit_the_customer(app, t):
    probe, seen = declare_probe(app)

    @app.task
    def crawl(flow: Flow) -> None:
        flow.step(probe.call(1), key="step")
        flow.run(probe.call(2), key="run")
        flow.run_all({3: probe.call(3), 4: probe.call(4)})
        flow.start(probe.call(5), key="start")

    def enqueue():
        crawl.enqueue()
        app.enqueue_many([probe.call(6)])
        app.enqueue_by_name("probe", {"n": 7})

    run_as_customer(app, t, 7, enqueue)
    assert seen == ["7"] * 7


def test_job_with_an_idempotency_key_inherits_the_customer(app, t):
    probe, seen = declare_probe(app)
    run_as_customer(app, t, 7, probe.options(idempotency_key="once").enqueue)
    assert seen == ["7"]


@pytest.mark.parametrize("options", [{"unique": "rates"}, {"order": "ledger"}, {"customer": False}])
def test_shared_job_inherits_no_customer(app, t, options):
    probe, seen = declare_probe(app)
    run_as_customer(app, t, 7, probe.options(**options).enqueue)
    assert seen == [None]


def test_step_must_have_the_customer_of_its_flow(app, t):
    probe, seen = declare_probe(app, customer="{n}")

    @app.task(customer="7", max_attempts=1)
    def order(flow: Flow, n: int) -> None:
        flow.step(probe.call(n))

    _, other = app.enqueue_many([order.call(7), order.call(8)])
    t.run_until_idle()
    assert seen == ["7"]
    assert "its customer is not the flow's" in other.info().error


def test_schedule_inherits_no_customer(app, t):
    probe, seen = declare_probe(app)
    run_as_customer(app, t, 7, lambda: app.schedules.upsert("hourly", probe.call(), cron="0 * * * *"))
    t.play("61m")
    assert set(seen) == {None}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [([10, 11], "1"), ([20, 21], "2")]),
        ({"unique": "{lines}"}, [([10, 11], None), ([20, 21], None)]),
        ({"customer": False}, [([10, 11, 20, 21], None)]),
    ],
)
def test_chunk_mixes_customers_only_if_its_task_has_none(app, t, options, expected):
    calls = []

    @app.chunk_task(size=10, wait="1m", **options)
    def index(lines: list[int]) -> None:
        calls.append((sorted(lines), relet.current().customer))

    @app.task(customer="{customer_id}")
    def write(customer_id: int) -> None:
        app.enqueue_many(index.options(delay="1m").call(10 * customer_id + n) for n in range(2))

    app.enqueue_many(write.call(customer) for customer in (1, 2))
    t.play("10m")
    assert sorted(calls) == expected


def test_limit_counts_by_the_inherited_customer(app, t):
    probe, seen = declare_probe(app, limits=[Limit("crm", rate="1/hour", per="customer")])

    @app.task(customer="{customer_id}")
    def connect(customer_id: int) -> None:
        app.enqueue_many(probe.call(n) for n in range(2))

    app.enqueue_many(connect.call(customer) for customer in (7, 8))
    t.play("1m")
    assert sorted(seen) == ["7", "8"]
    with pytest.raises(UsageError, match="counted per customer, but this job has none"):
        probe.enqueue()


def test_job_that_runs_again_keeps_its_inherited_customer(app, t):
    probe, seen = declare_probe(app, limits=[Limit("crm", concurrency=1, per="customer")])
    run_as_customer(app, t, 7, probe.enqueue)
    app.jobs.again_all(task=probe)
    t.run_until_idle()
    assert seen == ["7", "7"]


def test_limit_per_customer_is_refused_where_it_could_mean_a_parameter(app):
    with pytest.raises(DefinitionError, match="is a constant"):

        @app.task(limits=[Limit("crm", concurrency=1, per="customer")])
        def sync(customer: str) -> None: ...


def test_costs_and_budgets_follow_the_customer(app):
    app.budget("free", "2 USD/day", limit="llm", per="customer")

    @app.task(limits=[Limit("llm", concurrency=1, per="customer")])
    def ask() -> None:
        relet.current().cost("2")

    with relet_test(app) as t:
        for _ in range(2):
            ask.options(customer=7).enqueue()
            t.play("1m")
        ask.options(customer=8).enqueue()
        t.play("1m")
        assert app.costs.total(since="24h", customer=7) == {"USD": 2}
        assert [(cost.customer, cost.amount) for cost in app.costs.sum(by="customer")] == [("7", 2), ("8", 2)]
        assert [info.value for info in app.customers.list()] == ["7", "8"]


ACTIONS = {
    "pause": lambda app: app.customers.pause(7),
    "throttle": lambda app: app.customers.throttle(7, "1/hour"),
    "cancel": lambda app: app.jobs.cancel(customer=7),
    "cancel by search": lambda app: app.jobs.cancel(search="customer:7"),
    "bulk cancel": lambda app: app.bulk.start("cancel", customer=7),
}


@pytest.mark.parametrize("action", ACTIONS)
def test_action_that_needs_a_guess_is_refused(app, t, action):
    ran = []

    @app.task
    def push(account_id: int) -> None:
        ran.append(account_id)

    push.enqueue(7)
    with pytest.raises(UsageError, match=r"push have the argument account_id.*customer='\{account_id\}'"):
        ACTIONS[action](app)
    t.run_until_idle()
    assert ran == [7]
    assert app.jobs.list(customer=7) == []


def test_deletion_that_needs_a_guess_is_refused(app, t):
    @app.task(max_attempts=1)
    def push(account_id: int, fails: bool) -> None:
        assert not fails

    app.enqueue_many([push.call(7, True), push.call(7, False)])
    t.run_until_idle()
    for delete in (app.jobs.delete_all, app.dead.delete_all):
        with pytest.raises(UsageError, match="does not guess"):
            delete(customer=7)
    with pytest.raises(UsageError, match="does not guess"):
        app.customers.pause(7)  # It would miss the task's next job.


@pytest.mark.parametrize("action", ACTIONS)
def test_action_spares_a_task_that_declares_no_customer(app, t, action):
    ran = []

    @app.task(customer=False)
    def push(account_id: int) -> None:
        ran.append(account_id)

    app.enqueue_many([push.call(7), push.call(7)])
    ACTIONS[action](app)
    t.run_until_idle()
    assert ran == [7, 7]


def test_declaring_no_customer_ends_the_refusal_for_stored_jobs_too(tmp_path):
    def push(account_id: int) -> None: ...

    with App(f"sqlite:///{tmp_path}/jobs.db") as before, App(before.url) as after:
        before.task(push).enqueue(7)
        after.task(customer=False)(push)
        assert after.customers.pause(7).jobs == 0


def test_pause_is_refused_before_an_undeclared_task_has_a_job(app, t):
    @app.task
    def sync(customer_id: int) -> None: ...

    with pytest.raises(UsageError, match="does not guess"):
        app.customers.pause(7)


@pytest.mark.parametrize("history", [["id", "omitted"], ["omitted"], ["id", "named"], ["named", "id", "named"]])
def test_pause_is_refused_whatever_the_newest_job_of_an_undeclared_task(app, t, history):
    declare_probe(app, customer="{n}")

    @app.task
    def mail(customer_id: int | None = None) -> None: ...

    calls = {"id": mail.call(8), "omitted": mail.call(), "named": mail.options(customer=8).call(8)}
    for kind in history:
        app.enqueue_many([calls[kind]])
        t.play("1s")
    with pytest.raises(UsageError, match="does not guess"):
        app.customers.pause(7)


def test_pause_accepts_a_task_whose_argument_is_not_an_id(app, t):
    @app.task
    def log_visit(client: dict[str, str]) -> None: ...

    log_visit.enqueue({"browser": "Firefox"})
    assert app.customers.pause(7).jobs == 0


def test_pause_is_refused_while_a_schedule_lacks_the_customer_that_its_task_declares(tmp_path):
    def sync(customer_id: int) -> None: ...

    with App(f"sqlite:///{tmp_path}/jobs.db") as before, App(before.url) as after:
        before.schedules.upsert("nightly-7", before.task(sync).call(7), every="1d")
        declared = after.task(customer="{customer_id}")(sync)
        with pytest.raises(UsageError, match=r"schedule nightly-7 creates.*does not guess"):
            after.customers.pause(7)

        after.schedules.upsert("nightly-7", declared.call(7), every="1d")
        after.customers.pause(7)


def test_pause_accepts_a_task_that_takes_the_id_and_inherits_the_customer(app, t):
    @app.task
    def sync(customer_id: int) -> None: ...

    run_as_customer(app, t, 7, lambda: sync.options(delay="1h").enqueue(7))
    assert app.customers.pause(7).jobs == 1


def test_pause_is_accepted_once_the_undeclared_jobs_are_held_by_argument(app, t):
    @app.task
    def sync(customer_id: int) -> None: ...

    sync.enqueue(7)
    app.customers.pause(7, field="args.customer_id")
    app.customers.pause(7)
    assert sorted(hold.field for hold in app.customers.holds()) == ["args.customer_id", "customer"]


def test_resume_names_the_field_of_a_pause_that_it_does_not_end(app, t):
    app.customers.pause("acme", field="args.shop")
    with pytest.raises(NotFound, match=r"add --field args\.shop"):
        app.customers.resume("acme")
    app.customers.resume("acme", field="args.shop")


def test_pause_and_throttle_are_separate(app, t):
    probe, seen = declare_probe(app, customer="acme")
    app.customers.pause("acme")
    app.customers.throttle("acme", "1/hour")
    app.enqueue_many(probe.call(n) for n in range(9))
    t.play("3h")
    assert seen == []
    app.customers.resume("acme")
    t.play("30m")
    assert len(seen) == 1
    with pytest.raises(NotFound, match="not paused"):
        app.customers.resume("acme", only="pause")
    app.customers.resume("acme")
    t.play("1m")
    assert len(seen) == 9


def test_async_forms_change_the_holds(app, t):
    async def change():
        await app.customers.apause(7, reason="token revoked")
        await app.customers.athrottle(7, "5/min")
        await app.customers.aresume(7, only="throttle")

    asyncio.run(change())
    assert [(hold.value, hold.rate, hold.reason) for hold in app.customers.holds()] == [("7", None, "token revoked")]


def test_status_reports_a_routine_that_waits_for_a_paused_customer(app):
    probe, _ = declare_probe(app, customer="{n}")

    @app.task
    def region(flow: Flow) -> None:
        flow.run_all({1: probe.call(1), 2: probe.call(2)})

    @app.routine(cron="0 3 * * *")
    def nightly(flow: Flow) -> None:
        flow.run(region.call())

    with relet_test(app) as t:
        app.customers.pause(2, reason="token revoked")
        t.play("3d")
        (problem,) = [problem for problem in app.status().problems if problem.kind == "schedule_overdue"]
        assert "paused customer" in repr(problem)
