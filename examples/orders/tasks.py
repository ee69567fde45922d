"""The shop's app: each order is recorded once in the purchase table, and then sent once by the supplier."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

from examples.orders import purchases
from examples.orders.supplier import Supplier
from examples.retry import with_retries
from relet import App, Context, Job

app = App()
log = logging.getLogger("orders")
supplier = Supplier(Path(os.environ.get("ORDERS_SUPPLIER", "supplier.db")))


@contextmanager
def open_app() -> Generator[None]:
    """Create the purchase table, then keep the app open for the block."""
    with_retries(_prepare)
    with app:
        yield


def _prepare() -> None:
    with app.transaction() as db:
        purchases.create_table(db)


@app.task(name="orders.take", queue="orders")
def take(ctx: Context, number: str, item: str, seconds: float) -> None:
    """Record an order. Its row, its `send` job and this job's success are one commit in the store's database."""
    simulate_work(ctx, f"order {number}: checking stock for a {item}", seconds)
    with ctx.transaction() as db:
        purchases.insert(db, number, item, ctx.lease.token)
        send.options(tx=db).enqueue(number, item, seconds)


@app.task(name="orders.send", queue="orders")
def send(ctx: Context, number: str, item: str, seconds: float) -> bool:
    """Have the external supplier send an order. The idempotency key identifies the order, and the token the run."""
    supplier.reserve(ctx.idempotency_key, ctx.lease.token)
    simulate_work(ctx, f"order {number}: packing the {item}", seconds)
    return supplier.order(ctx.idempotency_key, ctx.lease.token, number, item)


def simulate_work(ctx: Context, activity: str, seconds: float, steps: int = 4) -> None:
    """Simulate slow work, and report its progress."""
    for step in range(steps):
        ctx.progress(100 * step / steps, activity)
        log.info("%s %d %%", activity, 100 * step // steps)
        time.sleep(seconds / steps)


def place_orders(count: int, seconds: float) -> dict[str, Job[None]]:
    """Order `count` memory sticks in one transaction. Returns the jobs by order number."""
    numbers = [uuid4().hex[:12] for _ in range(count)]
    calls = [
        take.options(idempotency_key=number).call(number, f"stick of {8 << n % 5} GB", seconds)
        for n, number in enumerate(numbers)
    ]
    # Retrying is safe, because the idempotency key prevents a second job for an order.
    jobs = with_retries(lambda: app.enqueue_many(calls))
    return dict(zip(numbers, jobs, strict=True))
