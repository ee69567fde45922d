"""A queued DBOS workflow whose one transaction writes the same row as `atomic_relet.py`, also exactly once."""

import os
import threading
from functools import cache

import probe
from dbos import DBOS, DBOSClient, SQLAlchemyDatasource
from payment_model import CONCURRENCY, Base, Payment, engine

run = probe.without_loop


def launch(url: str) -> None:
    """Define the workflow and start DBOS. A producer needs neither."""
    datasource = SQLAlchemyDatasource.create(url, engine=engine)

    @datasource.transaction(isolation_level="READ COMMITTED")
    def pay(sent: float) -> None:
        probe.record_run(sent)
        datasource.sql_session().add(Payment(cents=100))

    @DBOS.workflow(name="job")
    def job(sent: float) -> None:
        pay(sent)

    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "WARNING"})
    DBOS.launch()
    DBOS.register_queue("bench", worker_concurrency=CONCURRENCY, polling_interval_sec=0.01)


async def install(url: str) -> None:
    """Create the tables of DBOS and of the application."""
    launch(url)
    DBOS.destroy()
    Base.metadata.create_all(engine)


async def worker(url: str) -> None:
    """Run workflows until killed."""
    launch(url)
    threading.Event().wait()


@cache
def _client() -> DBOSClient:
    return DBOSClient(system_database_url=os.environ["BENCH_URL"])


producer = probe.blocking_producer(
    lambda sent: _client().enqueue({"queue_name": "bench", "workflow_name": "job"}, sent)
)
