"""An atomic task that writes one row through SQLAlchemy, in the database that also holds the jobs."""

import os

import probe
from payment_model import Base, Payment, engine
from sqlalchemy.orm import sessionmaker

from relet import App
from relet.contrib.sqlalchemy import Database, add_tables
from relet.store.schema import bring_up_to_date

add_tables(Base.metadata)
app = App(os.environ["BENCH_URL"])
db = Database(app, sessionmaker(engine))
run = probe.without_loop


@app.task(atomic=db)
def job(sent: float) -> None:
    """Record the start of the job, and write its row."""
    probe.record_run(sent)
    db.session.add(Payment(cents=100))


async def install(url: str) -> None:
    """Create the tables of Relet and of the application."""
    bring_up_to_date(url)
    Base.metadata.create_all(engine)


producer = probe.blocking_producer(job.enqueue)
