"""The right jobs run when a limit holds up a backlog: late jobs make way, and a job that pauses keeps its place."""

from contextlib import closing

import pytest

from relet import App, Context, Limit, RetryLater, Snooze, State
from relet.testing import relet_test
from tests.support.apps import configure
from tests.support.waiting import WAIT_SECONDS, until

LIMITS = pytest.mark.parametrize("kind", ["queue", "keyed"])


@pytest.fixture
def app(shared_url, tmp_path):
    with closing(App()) as app:
        configure(app, url=shared_url, lock_dir=str(tmp_path), cwd=tmp_path)
        yield app


def limits_of(app, kind, rate):
    app.queue("default", rate=rate if kind == "queue" else None)
    return [Limit("api", rate=rate)] if kind == "keyed" else []


@LIMITS
@pytest.mark.parametrize(("option", "state"), [("expires", State.CANCELLED), ("deadline", State.DEAD)])
def test_fresh_jobs_run_behind_a_burst_that_has_become_late(kind, option, state):
    app = App("sqlite:///:memory:")
    dead = []
    app.on_dead(lambda letter: dead.append(letter.id))

    @app.task(limits=limits_of(app, kind, "2/min"), **{option: "30s"})
    def send() -> None: ...

    with relet_test(app) as t:
        burst = app.enqueue_many(send.call() for _ in range(30))
        t.play("2m")
        fresh = [send.enqueue(), send.enqueue()]
        t.run_until_idle()

        assert [job.state for job in fresh] == [State.SUCCEEDED] * 2
        assert [job.state for job in burst] == [State.SUCCEEDED] * 2 + [state] * 28
        assert len(dead) == (28 if state is State.DEAD else 0)


@pytest.mark.slow
@LIMITS
def test_worker_ends_a_late_backlog_in_batches_and_reports_each_job_once(app, kind):
    @app.task(limits=limits_of(app, kind, "1/day"))
    def send() -> None: ...

    late = app.enqueue_many(send.options(expires="1us").call() for _ in range(3_000))
    fresh = send.enqueue()
    reported = []
    with app.worker(emit=lambda event, **fields: event == "job.cancelled" and reported.append(fields["job"])) as worker:
        fresh.result(WAIT_SECONDS)
        until(lambda: len(reported) >= len(late))
        claimed_singly = worker._dispatcher.consumer.claimed

    assert sorted(reported) == sorted(str(job.id) for job in late)
    assert claimed_singly < len(late) / 2


@LIMITS
@pytest.mark.parametrize("fair_by", [None, "one tenant"])
@pytest.mark.parametrize("verdict", [Snooze, RetryLater])
def test_job_that_pauses_its_queue_or_limit_keeps_its_place(kind, fair_by, verdict):
    app = App("sqlite:///:memory:")
    ran = []

    @app.task(limits=limits_of(app, kind, "1/s"), **({"fair_by": fair_by} if fair_by else {}))
    def update(ctx: Context, n: int) -> None:
        ran.append(n)
        if ran == [0]:
            (ctx.pause_queue if kind == "queue" else ctx.limits["api"].pause)("1m")
            raise verdict("1s")
        if ran == [0, 0]:
            raise verdict("1ms")  # It has not paused anything this time, so it goes to the back.

    with relet_test(app) as t:
        app.enqueue_many(update.call(n) for n in range(4))
        t.run_until_idle(skip_ahead=True)

    assert ran == [0, 0, 1, 2, 3, 0]
