"""Does single steps of a worker or a producer, for tests that must control when they happen."""

from collections.abc import Sequence
from contextlib import closing
from typing import Any

from relet import App
from relet.job.job import NewJob, Options
from relet.job.outcome import Ended, Outcome
from relet.maintain.declarations import declare
from relet.rules.monitoring.health import Rules
from relet.testing.manual_worker import ManualWorker
from tests.support.units import SECOND


def manual_worker_for(app: App, *, lease_us: int = 90 * SECOND, offers: Sequence[str] = ()) -> ManualWorker:
    """Register a worker of the app's tasks, which claims and runs jobs only when the test tells it to."""
    return ManualWorker(app.open_store, app.ids.session(), app.tasks, app.clock, lease_us, tuple(offers))


def run_and_end_as(worker: ManualWorker, task: str, ended: str) -> None:
    """Run the next job of a task, and settle it as if it had ended in another way, such as "crash"."""
    claim = worker.claim([task])
    assert claim is not None
    run, _ = worker.run(claim)
    worker.settle(run, Outcome(Ended(ended)))


def write_declarations(app: App) -> None:
    """Write the app's declarations to the store, as a worker does when it starts."""
    with app._shared_store.use() as store:
        declare(store, app, app.settings)


def record_health(app: App) -> None:
    """Measure the queues and record their health, as a worker's maintenance does."""
    with app._shared_store.use() as store:
        store.record_depths(0)
        store.evaluate_health(Rules())


def store_job(app: App, task: str, *, options: dict[str, Any] | None = None, **fields: Any) -> bytes:
    """Store a job with exactly these fields and options, without the declaration of its task, and return its id."""
    job = NewJob(app.ids.job(), task, **fields, **({"options": Options(**options)} if options is not None else {}))
    with closing(app.open_store()) as store:
        store.enqueue([job])
    return job.id
