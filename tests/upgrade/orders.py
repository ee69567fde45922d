"""An application with flows, chunks and Celery tasks, which records each effect in the file `ledger`.

It runs under the last release too. With `DECLARES_CUSTOMERS`, it is the code after the changelog's steps.

`produce` places orders for the customers in the file `customers` until its standard input ends, and emits the events
that it reads there.
"""

import os
import select
import sys
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from celery import Celery, chord

from relet import App, Cancel, Flow

app = App()
celery = Celery("shop", backend="relet")

DECLARES_CUSTOMERS = "DECLARES_CUSTOMERS" in os.environ
FLOW_CUSTOMER = {"customer": "{customer_id}"} if DECLARES_CUSTOMERS else {}
ITEM_CUSTOMER = {"customer" if DECLARES_CUSTOMERS else "fair_by": "{entries.customer_id}"}


def record(effect: str, order_id: str) -> None:
    with Path("ledger").open("a") as ledger:
        ledger.write(f"{effect} {order_id} {os.environ['DEPLOY']}\n")


@app.task
def reserve(order_id: str) -> str:
    record("reserve", order_id)
    return order_id


@app.task
def release(order_id: str) -> None:
    record("release", order_id)


@app.task
def confirm(customer_id: str, order_id: str) -> None:
    record("confirm", order_id)


@app.task
def charge(order_id: str) -> str:
    record("charge", order_id)
    return order_id


@app.task
def refund(order_id: str) -> None:
    record("refund", order_id)


@app.task
def pack(order_id: str) -> None:
    record("pack", order_id)


@app.task
def ship(order_id: str) -> None:
    record("ship", order_id)


@app.task
def prepare_parcel(flow: Flow, customer_id: str, order_id: str) -> bool:
    flow.step(pack.call(order_id))
    event, _ = flow.first({f"inspected:{order_id}": bool, f"damaged:{order_id}": bool})
    return event.startswith("inspected")


@app.task(**FLOW_CUSTOMER)
def order(flow: Flow, customer_id: str, order_id: str) -> None:
    flow.step(reserve.call(order_id), undo=release)
    confirm.options(idempotency_key=order_id, **FLOW_CUSTOMER).enqueue(customer_id, order_id)
    flow.wait_for(f"approved:{order_id}")
    flow.step(charge.call(order_id), undo=refund)
    if not flow.run(prepare_parcel.call(customer_id, order_id), share_events=True):
        raise Cancel("the parcel is damaged")
    flow.step(ship.call(order_id))


@dataclass
class Entry:
    customer_id: str
    order_id: str


@app.chunk_task(size=1000, wait="3s", **ITEM_CUSTOMER)
def index(entries: list[Entry]) -> None:
    for entry in entries:
        record("index", entry.order_id)


@celery.task(name="note")
def note(effect: str, order_id: str) -> str:
    record(effect, order_id)
    return effect


@celery.task(name="await_bank", bind=True, max_retries=None)
def await_bank(self, deploy: str) -> None:
    """Keep a countdown, a chain and a chord unfinished until a later deploy has replaced this one."""
    if not Path(f"{deploy}.ended").exists():
        raise self.retry(countdown=1)


@celery.task(name="close_books")
def close_books(results: list[str], deploy: str) -> None:
    record("+".join(results), deploy)


def produce() -> None:
    deploy = os.environ["DEPLOY"]
    chord([note.si("count", deploy), await_bank.si(deploy) | note.si("settle", deploy)])(close_books.s(deploy))
    for number in count():
        if select.select([sys.stdin], [], [], 0.5)[0]:
            if not (line := sys.stdin.buffer.raw.readline()):
                break
            emit(*line.decode().split())
        customers = Path("customers").read_text().split()
        customer_id = customers[number % len(customers)]
        order_id = f"{customer_id}-{deploy}-{number}"
        record("placed", order_id)
        order.enqueue(customer_id, order_id)
        index.enqueue(Entry(customer_id, order_id))
        note.apply_async(["remind", order_id], countdown=2)
    app.close()


def emit(event: str, *order_ids: str) -> None:
    for order_id in order_ids:
        record(event, order_id)
        app.emit(f"{event}:{order_id}")
