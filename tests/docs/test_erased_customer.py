"""Erase a customer, search every table for that customer, and compare with the manual's list."""

import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow, Limit
from relet.runtime.events import silent
from relet.testing import Harness
from relet.work.webhooks.delivery import Deliveries
from tests.docs.pages import ROOT
from tests.store.beds import Bed, SqliteBed
from tests.work.flows.conftest import BedHarness, bed, flows_postgres

__all__ = ["bed", "flows_postgres"]

RETENTION = ROOT / "docs/reference/retention.md"
CUSTOMER = "zaunkoenig"
"""The customer's id, which is also part of each of their texts."""
EMAIL = f"{CUSTOMER}@example.com"

REMAINS = {
    "job": "Jobs without a customer",
    "event": "Events that were sent to flows",
    "delivery": "Webhook deliveries",
    "batch": "labels of batches",
    "audit": "Other requests in the audit log",
    "once": "`Idempotency-Key`",
    "breaker": "circuit breaker's last error",
    "muted": "muted error",
    "cause": "note on an error",
    "saved_view": "saved search",
}
"""For each table that may keep the customer's data, the words with which the reference lists it."""


def run_jobs_of_every_kind(app: App, t: Harness) -> None:
    """Put the customer into all that a job stores, in jobs that succeed, die, wait and run on a schedule."""
    mail = Limit("mail", rate="100/h", per="{customer_id}")
    app.budget("free", "9 USD/month", limit="mail", per="tenant")
    app.webhooks.add("https://example.com/hook", ["*"], name="ops")

    @app.task(name="send", retry=2, limits=[mail], fair_by="{customer_id}", unique="{email}")
    def send(ctx: Context, customer_id: str, email: str) -> str:
        ctx.log(email, email=email)
        ctx.progress(50, email)
        ctx.stream(email)
        ctx.checkpoint(email)
        ctx.cost("0.1", to=email)
        with app.breaker("smtp"):
            if email.startswith("typo"):
                raise ValueError(f"no such mailbox: {email}")
        return email

    @app.task(name="greet")
    def greet(email: str) -> None: ...

    @app.task(name="onboard", order="{customer_id}", fair_by="{customer_id}")
    def onboard(flow: Flow, customer_id: str) -> str:
        email = flow.wait_for(f"signed:{customer_id}", str)
        flow.publish("email", email)
        flow.step(greet.call(email))
        return email

    app.schedules.upsert(
        f"report-{CUSTOMER}", send.options(unique=False).call(CUSTOMER, f"typo.report.{EMAIL}"), every="1h"
    )
    t.fire()
    with app.batch(f"welcome {CUSTOMER}") as batch:
        batch.add(send.call(CUSTOMER, EMAIL))
    send.options(tags={"to": EMAIL}, idempotency_key=EMAIL).enqueue(CUSTOMER, f"typo.{EMAIL}")
    greet.enqueue(EMAIL)
    onboard.enqueue(CUSTOMER)
    t.run_until_idle()
    app.emit(f"signed:{CUSTOMER}", EMAIL)
    t.play("2h")
    onboard.enqueue(CUSTOMER)
    send.options(delay="1d").enqueue(CUSTOMER, f"later.{EMAIL}")
    t.run_until_idle()
    app.breakers.flush()
    with app._shared_store.use() as store:  # Build the webhook's messages, but send none.
        store.create_deliveries(lambda count: [app.ids.job() for _ in range(count)], 100)
        for row in store.insights.deliveries("ops", "", None, None, 100):
            Deliveries(app, silent)._prepare_message(row.id, store)


def act_as_operator(app: App, t: Harness) -> None:
    """Name the customer in all that an operator or an HTTP client can store."""
    with TestClient(app.dashboard(open_to_all=True)) as client:
        schedule = {"task": "greet", "args": {"email": EMAIL}, "every": "1d"}
        client.put("/api/v1/schedules/daily", json=schedule, headers={"idempotency-key": "a"}).raise_for_status()
    cause = app.dead.causes()[0].key
    app.dead.note(cause, f"asked {EMAIL}")
    app.dead.mute(cause)
    app.bulk.start("cancel", customer=CUSTOMER, task="send")
    t.run_until_idle()
    app.customers.hold(CUSTOMER)
    app.limits["mail"].pause(CUSTOMER)
    app.queues["default"].share(CUSTOMER, 2)
    app.views.save("complaint", f"customer:{CUSTOMER}")


def tables_with_customer(bed: Bed) -> set[str]:
    tables = bed.rows(
        "select substr(name, 7) from sqlite_master where type = 'table' and substr(name, 1, 6) = 'relet_'"
        if isinstance(bed, SqliteBed)
        else "select relname::text from pg_class where relnamespace = 'relet'::regnamespace "
        "and relkind in ('r', 'p') and not relispartition"
    )
    return {table for (table,) in tables if CUSTOMER in repr(bed.rows(f"select * from relet.{table}"))}


@pytest.mark.slow
def test_erased_customer_remains_only_where_the_manual_says(bed: Bed) -> None:
    with App(bed.url) as app, BedHarness(app, bed) as t:
        run_jobs_of_every_kind(app, t)
        act_as_operator(app, t)
        assert tables_with_customer(bed) >= {"attempt", "dead", "finished", "log_line", "order_line", "step", "usage"}
        app.schedules["daily"].delete()
        app.customers.erase(CUSTOMER)
        t.run_until_idle()
        assert app.customers.erase(CUSTOMER).done
        assert tables_with_customer(bed) == REMAINS.keys()
    listed = RETENTION.read_text("utf-8").partition("| What remains |")[2].partition("\n\n")[0]
    assert [words for words in REMAINS.values() if words not in listed] == []
