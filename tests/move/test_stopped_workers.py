"""Only a worker with a valid lease keeps a store from being moved."""

from contextlib import closing

import pytest

from relet import App
from relet.errors import Refused
from tests.move.conftest import POSTGRES, NewStore, move, with_jobs
from tests.move.office import run_sql
from tests.store.helpers import Worker


@pytest.mark.parametrize("engine", ["sqlite", POSTGRES])
@pytest.mark.parametrize(
    "change",
    ["lease_until = relet.lease_clock() - 1", "boot = 'earlier'", "ended_at = relet.now_us()"],
    ids=["lease lapsed", "host rebooted", "worker exited"],
)
def test_move_is_refused_only_until_the_last_worker_is_gone(new_store: NewStore, engine: str, change: str) -> None:
    source, target = with_jobs(new_store(engine)), new_store("sqlite")
    with closing(App(source).open_store()) as store:
        Worker(store, "w1")
    with pytest.raises(Refused, match=r"Workers are running on .*: w1\."):
        move(source, target)

    run_sql(source, f"update relet.session set {change}")
    move(source, target)
    with App(target) as app:
        assert [job.task for job in app.jobs.list(state="ready")] == ["mail"]
