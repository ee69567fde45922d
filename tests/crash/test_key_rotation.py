"""An encryption key rotation is killed midway, then resumed while a worker runs."""

import pytest

from tests.crash import tasks
from tests.crash.harness import Harness
from tests.support.waiting import until

OLD, NEW = "o" * 43, "n" * 43
BOTH = f"{NEW},{OLD}"
JOBS = 6_000


@pytest.mark.slow
def test_encryption_key_rotation_that_is_killed_midway_loses_no_job_and_can_be_resumed(harness: Harness) -> None:
    app = tasks.app
    app.settings = app.settings.override({"keys": NEW})
    (new_id,) = (key.id for key in app.keys.list() if key.current)
    app.settings = app.settings.override({"keys": OLD})
    jobs = app.enqueue_many(tasks.add.call(n, 1) for n in range(JOBS))
    rotation = harness.command("keys", "rotate", keys=BOTH)
    until(lambda: harness.rows(f"select 1 from relet.job where args like '%{new_id}.%' limit 1"), 120)
    rotation.kill()
    harness.check()

    harness.process(keys=BOTH, slots="50").ready()
    app.settings = app.settings.override({"keys": BOTH})
    app.keys.rotate()
    until(lambda: harness.rows("select count(*) from relet.finished") == [(JOBS,)], 120)
    assert app.keys.rotate().left == 0
    app.settings = app.settings.override({"keys": NEW})
    assert [job.result() for job in jobs[::50]] == list(range(1, JOBS, 50))
