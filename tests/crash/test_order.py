"""Jobs with an order key keep their order while worker processes are killed."""

import pytest

from relet import State
from tests.crash import tasks
from tests.crash.harness import Harness
from tests.support.waiting import until

LINES, EACH = 4, 30


@pytest.mark.slow
def test_jobs_with_the_same_order_key_run_in_order_even_when_workers_are_killed(harness: Harness) -> None:
    calls = [tasks.work.options(order=f"k{n % LINES}").call(harness.marks_path, 0.05) for n in range(LINES * EACH)]
    jobs = tasks.app.enqueue_many(calls)
    workers = {one.pid: one for one in (harness.process(slots="3"), harness.process(slots="3"))}
    for begun in (10, 40, 70):
        busy = until(lambda at=begun: [one.pid for one in harness.marks("began")[at:] if one.pid in workers], 120)
        workers.pop(busy[-1]).kill()
        fresh = harness.process(slots="3")
        workers[fresh.pid] = fresh
        if len(harness.marks("began")) >= 100:  # on a loaded machine, the jobs can run ahead of this loop
            break
    assert {harness.ended(job, 120).state for job in jobs} == {State.SUCCEEDED}
    for line in range(LINES):
        places = {str(job.id): place for place, job in enumerate(jobs[line::LINES])}
        seen = [places[mark.job] for mark in harness.marks() if mark.job in places]
        assert seen == sorted(seen)
        assert len(set(seen)) == EACH
