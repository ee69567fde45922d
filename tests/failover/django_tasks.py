"""The tasks of `django_shop.py`. They record what they do to the outside world in a file, which no restore changes."""

from pathlib import Path

from django.db import connection

from relet import Cancel, Context, Flow
from relet.contrib.django import app


def call_service(effect: str, ctx: Context) -> None:
    with Path("effects.txt").open("a") as effects:
        effects.write(f"{effect}\t{ctx.idempotency_key}\n")


@app.task(name="shop.charge", atomic=True)
def charge(ctx: Context, order: int) -> int:
    with connection.cursor() as cursor:
        cursor.execute("insert into payment values (%s)", [order])
    call_service(f"charged {order}", ctx)
    mail_receipt.enqueue(order)
    return order


@app.task(name="shop.mail_receipt")
def mail_receipt(ctx: Context, order: int) -> None:
    call_service(f"mailed {order}", ctx)


@app.task(name="shop.refund")
def refund(ctx: Context, order: int) -> None:
    call_service(f"refunded {order}", ctx)


@app.task(name="shop.ship")
def ship(ctx: Context, order: int) -> None:
    call_service(f"shipped {order}", ctx)


@app.task(name="shop.checkout")
def checkout(flow: Flow, order: int) -> None:
    flow.step(charge.call(order), undo=refund)
    if not flow.wait_for(f"approved:{order}", bool, timeout="1d"):
        raise Cancel("not approved in time")
    flow.step(ship.call(order))


@app.routine(name="newsletter", cron="0 3 29 2 *")
def newsletter(ctx: Context) -> None:
    call_service("newsletter", ctx)
