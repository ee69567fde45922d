"""Build a sample shop during an incident.

The store holds a week of history, failing payments, a flood of jobs from one tenant, and a job that no worker can
claim.
"""

import random
import sqlite3
import threading
from collections.abc import Generator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from relet import App, Breaker, Context, Flow, Limit, Retry
from relet.clock import Ids, ManualClock, SystemClock
from relet.rules.monitoring.run_stats import COLUMNS, RUN, RUN_MAX, RUN_US, WAIT, WAIT_MAX, WAIT_US, bucket
from relet.store.port.metrics import PendingStats
from relet.testing.manual_worker import ManualWorker
from tests.support.units import DAY, HOUR, MINUTE, MS, SECOND
from tests.support.waiting import until

CUSTOMERS = ("acme", "initech", "Müller & Söhne", "umbrella", "hooli")
FLOOD = 120
TYPICAL_US = {
    ("mail", "shop.send_receipt"): 180 * MS,
    ("payments", "shop.charge"): 900 * MS,
    ("ai", "shop.describe"): 7 * SECOND,
}


def make_shop(path: Path, let_go: threading.Event, clock: ManualClock | None = None) -> App:
    app = App(f"sqlite:///{path}", clock=clock)

    @app.task(
        name="shop.charge",
        queue="payments",
        customer="{customer}",
        retry=Retry(2, backoff=("2s",)),
        limits=[Limit("psp", concurrency=20, per="{customer}")],
    )
    def charge(customer: str, order: int, currency: str = "EUR") -> str:
        if currency != "EUR":
            raise ValueError(f"no exchange rate for order {order}")
        return "paid"

    @app.task(name="shop.send_receipt", queue="mail", retry=1, customer="{customer}")
    def send_receipt(ctx: Context, customer: str, order: int) -> None:
        ctx.log(f"sending receipt {order} to {customer}")
        if order % 7 == 0:
            raise LookupError("the mailbox does not exist")

    @app.task(name="shop.describe", queue="ai", customer="{customer}")
    def describe(ctx: Context, customer: str, products: int) -> None:
        ctx.cost(f"{products * 0.03:.2f}", model="large")
        ctx.cost(f"{products * 0.01:.2f}", model="small")

    @app.task(name="shop.refund", queue="mail", customer="{customer}")
    def refund(flow: Flow, customer: str) -> None:
        flow.run(send_receipt.call(customer, 1))
        flow.sleep("1s")
        flow.run(send_receipt.call(customer, 2), key="again")

    @app.task(name="shop.import_products", queue="imports", customer="{tenant}")
    def import_products(ctx: Context, tenant: str, page: int) -> None:
        ctx.progress(30 + 20 * page % 60)
        let_go.wait()

    def nightly_report() -> None: ...

    nightly_report.__module__, nightly_report.__qualname__ = "shop", "nightly_report"
    app.routine(cron="0 3 * * *", tz="Europe/Oslo", name="nightly_report", queue="mail")(nightly_report)
    app.breaker("bank", Breaker(failures=3))
    del refund, charge, describe, import_products, nightly_report
    return app


def run_all(app: App, clock: ManualClock | SystemClock) -> None:
    """Run all due jobs except imports. A manual clock advances by the task's typical duration for each run."""
    hand = ManualWorker(app.open_store, Ids().session(), app.tasks, clock, HOUR, ())
    tasks = tuple(name for name in app.tasks if name != "shop.import_products")
    for _ in range(2):
        while (claim := hand.claim(tasks)) is not None:
            if isinstance(clock, ManualClock):
                clock.advance(TYPICAL_US.get((claim.queue, claim.task), SECOND))
            hand.settle(*hand.run(claim))
        if isinstance(clock, ManualClock):
            clock.advance(3 * SECOND)
        with app._shared_store.use() as store:
            store.promote(100)
    with app._shared_store.use() as store:
        store.count_ends(1_000)
        store.end_session(hand.session_id, "stopped")
    hand.close()


def _random_stats_row(rng: random.Random, typical_us: int, runs: int) -> list[int]:
    row = [runs, *[0] * (len(COLUMNS) - 1)]
    for total, first, longest, middle in ((RUN_US, RUN, RUN_MAX, typical_us), (WAIT_US, WAIT, WAIT_MAX, 300 * MS)):
        for us in (round(middle * rng.lognormvariate(0, 0.5)) for _ in range(runs)):
            row[total], row[longest] = row[total] + us, max(row[longest], us)
            row[first + bucket(us)] += 1
    return row


def _history(app: App, clock: ManualClock, now: int) -> None:
    rng = random.Random(1)
    for ago in (*range(6 * DAY, 0, -DAY), *range(60 * MINUTE, 0, -MINUTE)):
        clock.advance(max(0, now - ago - clock.now()))
        with app._shared_store.use() as store:
            store.add_run_stats(
                PendingStats(
                    {key: _random_stats_row(rng, us, rng.randint(8, 20)) for key, us in TYPICAL_US.items()}, {}
                )
            )
            if ago == 26 * MINUTE:
                store.mark_release("2.14.0")
        if ago % (5 * MINUTE) == 0 and not 30 * MINUTE < ago < DAY:
            with app.batch("orders") as batch:
                for n, customer in enumerate(CUSTOMERS[: 5 if ago < DAY else 1]):
                    order = 4_700 + n + (HOUR - ago) // MINUTE % 1_000
                    batch.add(
                        app.tasks["shop.charge"].call(customer, order, "CHF" if n % 2 and ago < 26 * MINUTE else "EUR")
                    )
                    batch.add(app.tasks["shop.send_receipt"].call(customer, order))
            app.enqueue_by_name(
                "shop.describe",
                {"customer": rng.choice(CUSTOMERS), "products": rng.randint(90, 300) // (1 if ago >= DAY else 5)},
            )
            run_all(app, clock)
    app.enqueue_by_name("shop.refund", {"customer": "umbrella"})
    first = app.enqueue_by_name("shop.describe", {"customer": "acme", "products": 3})
    paid = app.enqueue_by_name("shop.charge", {"customer": "acme", "order": 4811, "currency": "CHF"}, after=[first.id])
    app.enqueue_by_name("shop.send_receipt", {"customer": "acme", "order": 4811}, after=[paid.id], on_dep_failure="run")
    run_all(app, clock)


@contextmanager
def incident(path: Path) -> Generator[App]:
    """Yield the shop's app with one worker, whose three slots are all taken by the flooding tenant's jobs."""
    let_go, now = threading.Event(), SystemClock().now() // MINUTE * MINUTE
    clock = ManualClock(now - 7 * DAY)
    with make_shop(path, let_go, clock) as past:
        past.limits["psp"].set(concurrency=20)
        _history(past, clock, now)
    # The simulated history had a worker only briefly. Do not count the gaps as outages.
    with closing(sqlite3.connect(path)) as file:
        file.executescript("delete from relet_outage; delete from relet_watched; delete from relet_done_last")
    with make_shop(path, let_go) as app:
        app.enqueue_many(app.tasks["shop.import_products"].call("globex", page) for page in range(FLOOD))
        with app.worker(worker="shop-1", slots=3, webhook_slots=0, lease="1h", heartbeat="10s"):
            try:
                until(lambda: len(app.jobs.list(state="running")) == 3)
                app.routines["nightly_report"].backfill(datetime.now(UTC) - timedelta(days=3), datetime.now(UTC))
                run_all(app, SystemClock())
                _seed_other_pages(app)
                yield app
            finally:
                let_go.set()


def _seed_other_pages(app: App) -> None:
    """Add sample data for each of the remaining dashboard pages."""
    app.enqueue_by_name("shop.describe", {"customer": "hooli", "products": 9}, requires={"gpu": "a100"})
    app.schedules.upsert_by_name("yearly", "shop.describe", {"customer": "acme", "products": 1}, every="365d")
    app.views.save("Failed payments", "state:dead queue:payments")
    app.bulk.start("resolve", customer="hooli", note="a test account", by="ops")
    app.dead.note(app.dead.causes()[0].key, "CHF is missing from the rates since 2.14.0", by="ops")
