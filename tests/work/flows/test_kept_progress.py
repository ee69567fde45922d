"""A job's progress stays visible between its runs, until the job ends."""

import pytest

from relet import App, Context, Flow, Snooze
from relet.testing import Harness


@pytest.mark.parametrize("error", [Snooze("10m"), ValueError("bad reply")], ids=["snooze", "retry"])
def test_progress_stays_until_the_job_ends(app: App, t: Harness, error: Exception):
    seen = []

    @app.task
    def load(ctx: Context) -> None:
        seen.append(job.progress)
        if ctx.epoch == 1:
            ctx.progress(40, "800 of 2,000 pages")
        if ctx.epoch < 3:
            raise error

    job = load.enqueue()
    for _ in range(2):
        t.run_until_idle()
        assert (job.state, job.progress) == ("scheduled", (40, "800 of 2,000 pages"))
        t.advance("10m")
    t.run_until_idle()
    assert seen == [None, (40, "800 of 2,000 pages"), (40, "800 of 2,000 pages")]
    assert (job.state, job.progress) == ("succeeded", None)


def test_new_reader_of_a_stream_gets_the_progress_of_a_waiting_job(app: App, t: Harness):
    @app.task
    def load(ctx: Context) -> None:
        ctx.progress(40, "800 pages")
        raise Snooze("10m")

    job = load.enqueue()
    t.run_until_idle()
    event = next(iter(job.stream()))
    assert (event.kind, event.percent, event.text) == ("progress", 40, "800 pages")


def test_next_round_of_a_flow_begins_without_progress(app: App, t: Harness):
    @app.task
    def poll(flow: Flow, is_first: bool) -> None:
        if is_first:
            flow.progress(40)
        flow.sleep("1m")
        flow.again(False)

    job = poll.enqueue(True)
    t.run_until_idle()
    assert job.progress == (40, "")
    t.advance("1m")
    t.run_until_idle()
    assert (job.state, job.progress) == ("scheduled", None)
