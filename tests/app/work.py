"""A helper that runs jobs synchronously in the test's thread."""

from relet import App
from relet.clock import Ids, SystemClock
from relet.testing.manual_worker import ManualWorker


def work_off(app: App) -> int:
    """Run every due job of the app, and return the number of runs."""
    clock = SystemClock()
    worker = ManualWorker(app.open_store, Ids().session(), app.tasks, clock, 90_000_000, ())
    runs = 0
    try:
        while (claim := worker.claim(tuple(app.tasks))) is not None:
            worker.settle(*worker.run(claim))
            runs += 1
    finally:
        with app._shared_store.use() as store:
            store.end_session(worker.session_id, "test over")
        worker.close()
    return runs
