"""An action on one customer leaves every row of the other customers as it was, and its dry run leaves all rows.

The actions are found from their inputs, so a new one fails here until it has an entry in `ACTIONS`.
"""

from typing import Any, get_args

import pytest
from msgspec.structs import fields

from relet import App, Context, Flow, Limit, Reject
from relet.operations.registry import BY_NAME, OPERATIONS
from relet.operations.verbs import BulkVerb
from relet.store.db.tables import table_names
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.actions import act, start_running

CUSTOMER = "acme"
OTHER = "acme-west"
"""The id begins like the first, and the other customer's jobs have the first id in an argument."""

BY_FILTER: dict[str, dict[str, Any]] = {
    "jobs.cancel-matching": {"keep_steps": True},
    "jobs.cancel-matching: undo": {"undo_steps": True},
    "jobs.delete-matching": {},
    "jobs.prioritize-matching": {"priority": "high"},
    "jobs.release-matching": {},
    "jobs.retry-matching": {},
    "jobs.run-again-matching": {},
    "jobs.snooze-matching": {"due": "1h"},
    "dead.delete-matching": {},
    "dead.resolve-matching": {},
    "dead.retry-matching": {},
    "dead.retry-from-matching": {"step": "work"},
    **{
        f"bulk.start: {verb}": {"verb": verb, "due": "1h", "priority": "high", "keep_steps": verb == "cancel" or None}
        for verb in get_args(BulkVerb)
    },
}
ACTIONS: dict[str, dict[str, Any]] = {
    **{name: {"customer": CUSTOMER, **params} for name, params in BY_FILTER.items()},
    "jobs.cancel-matching: by tenant": {"tenant": CUSTOMER, "keep_steps": True},
    "jobs.cancel-matching: by search": {"search": f"customer:{CUSTOMER}", "keep_steps": True},
    "customers.hold: pause": {"value": CUSTOMER},
    "customers.hold: throttle": {"value": CUSTOMER, "rate": "1/hour"},
    "customers.resume": {"value": CUSTOMER},
    "customers.erase": {"value": CUSTOMER, "keep_steps": True},
    "customers.erase: undo": {"value": CUSTOMER, "undo_steps": True},
    "customers.erase: by argument": {"value": CUSTOMER, "field": "args.partner", "keep_steps": True},
    "queues.share": {"name": "default", "tenant": CUSTOMER, "weight": 5},
    "queues.unshare": {"name": "default", "tenant": CUSTOMER},
    "limits.set": {"name": "crm", "key": CUSTOMER, "concurrency": 5},
    "limits.forget": {"name": "crm", "key": CUSTOMER},
    "limits.pause": {"name": "crm", "key": CUSTOMER, "until": "2h"},
    "limits.resume": {"name": "crm", "key": CUSTOMER},
    "budgets.set": {"name": "trial", "amount": "1 USD/day", "customer": CUSTOMER, "limit": "crm"},
    "budgets.lift": {"name": "free", "key": CUSTOMER},
}
NOT_RUN = {"jobs.enqueue": "It names the customer of a new job, and selects none."}


def input_names(operation: str) -> set[str]:
    return {field.name for field in fields(BY_NAME[operation].input_type)}


def test_every_action_that_takes_a_customer_is_run():
    def takes_customer(name: str, noun: str) -> bool:
        is_keyed = noun in ("limits", "budgets") and "key" in input_names(name)
        return is_keyed or noun == "customers" or not input_names(name).isdisjoint({"customer", "tenant"})

    found = {each.name for each in OPERATIONS if each.changes and takes_customer(each.name, each.noun)}
    assert found == {name.partition(":")[0] for name in ACTIONS} | NOT_RUN.keys()


@pytest.fixture
def app() -> App:
    app = App("sqlite:///:memory:")
    app.budget("free", "1 USD/day", limit="llm", per="customer")

    @app.task(name="work", max_attempts=1)
    def work(ctx: Context, partner: str, fails: bool = False) -> None:
        ctx.log("working")
        ctx.cost("2")
        if fails:
            raise Reject("no")

    @app.task(name="refund")
    def refund(_result: None) -> None: ...

    @app.task(name="order")
    def order(flow: Flow, partner: str) -> None:
        flow.step(work.call(partner), undo=refund)
        flow.run(work.options(delay="1d").call(partner))

    @app.task(name="export")
    def export(flow: Flow, partner: str) -> None:
        flow.step(work.call(partner, fails=True))

    @app.task(name="sync", limits=[Limit("crm", concurrency=1, per="customer")])
    def sync(partner: str) -> None: ...

    @app.task(name="ask", limits=[Limit("llm", concurrency=1, per="customer")])
    def ask(partner: str) -> None: ...

    return app


def fill(app: App, t: Harness, *, is_running: bool) -> None:
    """Give both customers jobs in every state, a schedule, a throttle, a weight, a plan and an exhausted budget."""
    tasks = {
        customer: {name: task.options(customer=customer) for name, task in app.tasks.items()}
        for customer in (OTHER, CUSTOMER)
    }
    for customer, own in tasks.items():
        own["order"].enqueue(CUSTOMER)
        own["export"].enqueue(CUSTOMER)
        for fails in (False, True, True):
            job = own["work"].enqueue(CUSTOMER, fails)
        t.run_until_idle()
        app.dead.resolve(job.id)
        own["work"].enqueue(CUSTOMER).cancel()
        if is_running or customer == OTHER:
            own["sync"].enqueue(CUSTOMER)
            start_running(t, "sync")
    for customer, own in tasks.items():
        app.enqueue_many([own[name].call(CUSTOMER) for name in ("work", "sync", "ask")])
        own["work"].options(delay="1d").enqueue(CUSTOMER)
        app.schedules.upsert(f"report-{customer}", own["work"].call(CUSTOMER), cron="0 0 1 1 *")
        app.queues["default"].share(customer, 2)
        act(app, "limits.set", name="crm", key=customer, rate="100/hour")
        act(app, "limits.pause", name="crm", key=customer, until="1h")
        act(app, "bulk.start", verb="prioritize", customer=customer, state="scheduled", priority="low")
    app.customers.pause(OTHER)  # Otherwise a resume would also wake the job that their throttle now allows.
    for customer in tasks:
        app.customers.throttle(customer, "5/hour")
        tasks[customer]["work"].enqueue(CUSTOMER)


def all_rows(bed: Bed) -> set[str]:
    tables = sorted(table_names("sqlite") & table_names("postgres"))
    found = bed.all_rows([f"select * from relet.{table}" for table in tables])
    return {f"{table}: {row}" for table, rows in zip(tables, found, strict=True) for row in rows}


def without_audit(rows: set[str]) -> set[str]:
    return {row for row in rows if not row.startswith("audit:")}


@pytest.mark.slow
@pytest.mark.parametrize("name", ACTIONS)
def test_action_changes_only_the_rows_of_its_customer(app: App, t: Harness, bed: Bed, name: str):
    operation = name.partition(":")[0]
    is_erasure = operation == "customers.erase"
    fill(app, t, is_running=not is_erasure)  # An erasure leaves the settings and the history until no job runs.
    marks = [OTHER, *(repr(job.id.bytes) for job in app.jobs.list(customer=OTHER))]
    before = all_rows(bed)

    if "dry_run" in input_names(operation):
        act(app, operation, **ACTIONS[name], dry_run=True)
        assert without_audit(all_rows(bed)) == without_audit(before)
    _, result = act(app, operation, **ACTIONS[name])
    assert not is_erasure or result.done or "undo_steps" in ACTIONS[name], result

    changed = all_rows(bed) ^ before
    assert [row for row in changed if any(mark in row for mark in marks)] == []
    assert [row for row in without_audit(changed) if not row.startswith("bulk_action:")]
