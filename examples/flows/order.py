"""An order flow that reserves, pays and ships. If shipping fails, it refunds the payment and releases the stock."""

from dataclasses import dataclass

from examples.database import run
from examples.flows import gateway
from relet import App, Context, Flow, Reject, Retry

app = App()


@dataclass
class Order:
    number: int
    item: str
    cents: int
    country: str


@app.task(name="order.fulfil")
def fulfil(flow: Flow, order: Order) -> str:
    """Fulfil an order and return its tracking number.

    If the flow fails, the undo tasks run in reverse order. Each receives the result of its step.
    """
    flow.step(reserve.call(order.item), undo=release)
    flow.step(pay.call(order.cents), undo=refund)
    # An outage of the carrier must not undo the order.
    return flow.step(ship.call(order), retry=Retry(outage=20))


@app.task(name="order.reserve")
def reserve(ctx: Context, item: str) -> str:
    """Take one unit from stock, exactly once.

    The table is in the store's database, so the update commits with the step.
    """
    with ctx.transaction() as db:
        if not run(db, "update stock set units = units - 1 where item = :item and units > 0 returning 1", item=item):
            raise Reject(f"{item} is sold out")
    return item


@app.task(name="order.release")
def release(ctx: Context, item: str) -> None:
    with ctx.transaction() as db:
        run(db, "update stock set units = units + 1 where item = :item", item=item)


@app.task(name="order.pay")
def pay(ctx: Context, cents: int) -> str:
    """Charge the external payment provider.

    A crash may repeat the call, but the idempotency key makes that harmless.
    """
    return gateway.charge(cents, idempotency_key=ctx.idempotency_key)


@app.task(name="order.refund")
def refund(payment: str) -> None:
    gateway.refund(payment)


@app.task(name="order.ship")
def ship(order: Order) -> str:
    if order.country == "AQ":
        raise Reject("no carrier delivers to AQ")
    return f"{order.country}-{order.number:06}"


def set_stock(item: str, units: int) -> None:
    with app.transaction() as db:
        run(db, "create table if not exists stock (item text primary key, units integer not null)")
        run(db, "insert into stock values (:item, :n) on conflict (item) do update set units = :n", item=item, n=units)


def in_stock(item: str) -> int:
    with app.transaction() as db:
        return run(db, "select units from stock where item = :item", item=item)[0][0]
