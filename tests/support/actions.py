"""Run operations by name, and put a job into the state `running`."""

from contextlib import closing

from relet.operations.python import _invoke
from relet.operations.registry import BY_NAME
from relet.testing.manual_worker import ManualWorker
from tests.app.work import work_off


def act(app, name: str, /, **params):
    """Run an action on many jobs. Return what it did to each job, and its result."""
    changes = []
    result, _ = _invoke(app, BY_NAME[name], "", params, changes.append)
    return changes, result


def start_running(harness, task: str) -> None:
    """Let a worker claim the next job of this task, and never end it."""
    assert harness._new_worker(10**12).claim([task]) is not None


def claim_one(app, task: str) -> None:
    """Do the same as `start_running` for an app on the real clock."""
    with closing(ManualWorker(app.open_store, app.ids.session(), app.tasks, app.clock, 10**12, ())) as worker:
        assert worker.claim([task]) is not None


def stored_events(app) -> int:
    """Return the number of events that wait to become webhooks."""
    with app._shared_store.use() as store:
        return store._read_rows("outbox_last_id")[0][0] or 0


def work_until_idle(app) -> None:
    """Run the due jobs of an app on the real clock, including the flows that they wake."""
    while True:
        with app._shared_store.use() as store:
            store.deliver(100)
            store.promote(100)
        if not work_off(app):
            return
