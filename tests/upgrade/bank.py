"""An application with an atomic task and an outbox, whose two databases are kept from each release since schema 43.

Run as a program in an empty folder, it leaves order 1 paid but not settled, and order 2 in the outbox. It prints the ids
of both jobs.
"""

import json
import os
import time
from pathlib import Path

from sqlalchemy import Column, Integer, MetaData, NullPool, Table, create_engine
from sqlalchemy.orm import sessionmaker

from relet import App
from relet.contrib.sqlalchemy import Database, add_tables

METADATA = MetaData()
PAYMENTS = Table("payments", METADATA, Column("order_id", Integer))
add_tables(METADATA)


class Bank:
    def __init__(self, folder):
        self.engine = create_engine(f"sqlite:///{folder}/bank.db", poolclass=NullPool)
        self.app = App(f"sqlite:///{folder}/jobs.db")
        db = Database(self.app, sessionmaker(self.engine))

        @self.app.task(name="pay", atomic=db)
        def pay(order_id: int) -> str:
            db.session.execute(PAYMENTS.insert().values(order_id=order_id))
            return f"paid by {__name__}"

        self.pay = pay


def main():
    bank = Bank(Path.cwd())
    METADATA.create_all(bank.engine)
    first = bank.pay.enqueue(1)
    if os.fork() == 0:
        bank.app.around_run(die_after_the_commit)
        with bank.app.worker():
            first.result("60s")
    os.wait()
    with bank.app.worker(queues=["none"]):  # It recovers the job, which on another machine would take a whole lease.
        while first.state != "ready":
            time.sleep(0.05)
    with bank.engine.begin() as connection:
        second = bank.pay.options(tx=connection).enqueue(2)
    print(json.dumps([str(first.id), str(second.id)]))
    bank.app.close()


def die_after_the_commit():
    yield
    os._exit(0)


if __name__ == "__main__":
    main()
