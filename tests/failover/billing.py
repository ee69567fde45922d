"""An application that bills from a routine, from jobs and from flows, for the rehearsal of a restore."""

import os
from pathlib import Path

from sqlalchemy import MetaData, create_engine, text
from sqlalchemy.orm import sessionmaker

from relet import App, Context, Flow
from relet.contrib.sqlalchemy import Database, add_tables

engine = create_engine(os.environ["SHOP_URL"])
add_tables(metadata := MetaData())
app = App()
db = Database(app, sessionmaker(engine))


def call_service(what: str, ctx: Context) -> None:
    with Path("service.txt").open("a") as calls:
        calls.write(f"{what}\t{ctx.idempotency_key}\n")


@app.task(atomic=db)
def bill(ctx: Context, what: str) -> None:
    call_service(what, ctx)
    db.session.execute(text("insert into invoice values (:what)"), {"what": what})


@app.routine(name="rent", every="1s", catchup=100, overlap="allow", atomic=db)
def rent(ctx: Context) -> None:
    assert ctx.fire
    call_service(f"rent {ctx.fire.at}", ctx)
    db.session.execute(text("insert into invoice values (:what)"), {"what": f"rent {ctx.fire.at}"})


@app.routine(name="newsletter", every="1s", catchup=100, overlap="allow")
def newsletter(ctx: Context) -> None:
    assert ctx.fire
    call_service(f"newsletter {ctx.fire.at}", ctx)


@app.task
def setup_fee(flow: Flow, what: str) -> None:
    flow.run(bill.call(what))


@app.task(name="subscription")
def subscription(flow: Flow, customer: int, month: int, months: int) -> None:
    label = f"{customer} {month}"
    flow.step(bill.call(f"step {label}"), key="step")
    flow.run_all({item: bill.call(f"child {item} {label}") for item in ("seats", "storage")})
    flow.start(setup_fee.call(f"started {label}"))
    if month < months:
        flow.sleep("1s")
        flow.again(customer, month + 1, months)
