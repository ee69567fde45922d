"""Test burst mode, in which a worker runs everything that is due and then ends by itself."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from threading import Event
from typing import Any

import pytest

from relet import App, Flow, Limit, Retry, State, chain
from relet.errors import StoreUnavailable, UsageError
from relet.runtime.clock import SystemClock
from relet.work.burst import Burst, BurstMonitor
from tests.store.helpers import Worker
from tests.support.receiver import Receiver
from tests.support.units import HOUR, MS, SECOND
from tests.support.waiting import until


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as made:
        yield made


def run_burst(app: App, patience_us: int = 45 * SECOND, **settings: Any) -> Burst:
    burst = Burst(patience_us)
    with app.worker(burst=burst, **settings) as worker:
        assert worker.wait("50s")
    return burst


def nothing(n: int = 0) -> None: ...


@pytest.mark.slow
def test_burst_worker_also_runs_the_jobs_that_its_jobs_enqueue(app: App) -> None:
    ran: list[object] = []

    @app.task
    def count_down(n: int) -> None:
        ran.append(n)
        if n:
            count_down.options(queue=f"new-{n}", priority=7 * n).enqueue(n - 1)

    @app.task
    def note(what: str) -> None:
        ran.append(what)

    @app.task
    def order(flow: Flow) -> None:
        flow.run(note.call("child"))
        flow.step(note.call("step"), name="after")

    count_down.enqueue(3)
    order.enqueue()
    app.enqueue_many(chain(note.call("first"), note.call("second")))
    assert run_burst(app).is_complete
    assert sorted(map(str, ran)) == ["0", "1", "2", "3", "child", "first", "second", "step"]


@pytest.mark.slow
def test_burst_worker_empties_a_large_number_of_queues(app: App) -> None:
    task = app.task(nothing)
    jobs = app.enqueue_many(task.options(queue=f"q{n}").call() for n in range(80))
    for n in range(40):
        app.enqueue_by_name("unknown", {}, queue=f"a{n}")
    assert run_burst(app, slots=2).is_complete
    assert {job.state for job in jobs} == {State.SUCCEEDED}


@pytest.mark.slow
def test_burst_worker_runs_each_due_scheduled_task_once_and_in_dependency_order(app: App) -> None:
    ran: list[str] = []

    @app.routine(name="fetch", every="1s")
    def fetch() -> None:
        ran.append("fetch")
        until(lambda: app.routines["fetch"].status().next_due_at < datetime.now(UTC))

    @app.routine(every="1h", depends_on=["fetch"])
    def report() -> None:
        ran.append("report")

    @app.routine(continuous=True)
    def endless() -> None:
        ran.append("endless")

    assert run_burst(app).is_complete
    assert ran == ["fetch", "report"]


def test_burst_worker_exits_without_waiting_for_delayed_paused_or_unknown_jobs(app: App) -> None:
    task = app.task(nothing)

    @app.task(retry=Retry(3, backoff="fixed", first="1h"))
    def fail() -> None:
        raise OSError("down")

    app.queues["paused"].pause()
    app.queue("hourly", rate="1/h")
    hourly = app.enqueue_many(task.options(queue="hourly").call(n) for n in range(2))
    later = [task.options(delay="1h").enqueue(), fail.enqueue()]
    ready = [task.options(queue="paused").enqueue(), app.enqueue_by_name("unknown", {})]
    assert run_burst(app).is_complete
    assert [job.state for job in hourly] == [State.SUCCEEDED, State.READY]
    assert [job.state for job in (*later, *ready)] == [State.SCHEDULED] * 2 + [State.READY] * 2


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["queue", "keyed"])
def test_burst_worker_waits_for_a_short_rate_limit_instead_of_exiting(app: App, kind: str) -> None:
    if kind == "queue":
        app.queue("default", rate="2/s")
    task = app.task(limits=[Limit("api", rate="2/s")] if kind == "keyed" else [])(nothing)
    jobs = app.enqueue_many(task.call(n) for n in range(5))
    assert run_burst(app).is_complete
    assert {job.state for job in jobs} == {State.SUCCEEDED}


def test_burst_worker_does_not_wait_for_a_job_running_on_another_worker(app: App) -> None:
    started, release = Event(), Event()

    @app.task
    def block() -> None:
        started.set()
        release.wait(50)

    held = block.enqueue()
    with app.worker(slots=1, worker="other"):
        assert started.wait(45)
        assert run_burst(app).is_complete
        assert held.state is State.RUNNING
        release.set()


@pytest.mark.slow
def test_burst_worker_gives_up_if_the_database_stays_unreachable(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    def unreachable() -> None:
        raise StoreUnavailable("The database is down.")

    monkeypatch.setattr(app, "open_store", unreachable)
    burst = run_burst(app, 100 * MS)
    assert (burst.store_failed, burst.is_complete) == (True, False)


def test_standby_worker_cannot_run_in_burst_mode(app: App) -> None:
    with pytest.raises(UsageError, match="the settings `seat` and `tier`"):
        app.worker(burst=Burst(SECOND), seat="main")


@pytest.mark.slow
def test_burst_worker_delivers_the_webhooks_of_its_jobs_before_it_exits(app: App) -> None:
    with Receiver() as receiver:
        task = app.task(nothing).options(notify=receiver.url)
        app.enqueue_many(task.call(n) for n in range(12))
        assert run_burst(app, webhook_allow="127.0.0.0/8").is_complete
        assert len(receiver.received) == 12


def test_burst_worker_runs_jobs_that_were_inserted_with_plain_sql(app: App) -> None:
    ran: list[int] = []

    @app.task(name="note")
    def note(n: int) -> None:
        ran.append(n)

    inbox = "relet.inbox" if app.url.startswith("postgres") else "relet_inbox"
    with app.transaction() as db:
        db.execute(f"""insert into {inbox} (task, args) values ('note', '{{"n": 7}}'), ('unknown', '{{}}')""")
    assert run_burst(app).is_complete
    assert ran == [7]
    with app.transaction() as db:
        assert list(db.execute(f"select task from {inbox}")) == [("unknown",)]


@pytest.mark.slow
def test_burst_worker_finds_the_only_due_job_among_many_inserted_by_sql(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.maintain.inbox.BATCH", 1)
    app.task(name="note")(nothing)
    inbox = "relet.inbox" if app.url.startswith("postgres") else "relet_inbox"
    with app.transaction() as db:
        for options in ['{"delay": "1h"}'] * 40 + ["{}"]:
            db.execute(f"insert into {inbox} (task, options) values ('note', '{options}')")
    assert run_burst(app).is_complete
    assert len(list(app.jobs.list(state="succeeded"))) == 1


def test_burst_worker_does_not_mistake_a_long_job_for_an_unresponsive_database(app: App) -> None:
    release = Event()

    class JobClock(SystemClock):
        """Advances by an hour at each of its first readings, then stands still and lets the job end."""

        hours = 0

        def steady(self) -> int:
            if self.hours < 3:
                self.hours += 1
            else:
                release.set()
            return self.hours * HOUR

    @app.task
    def block() -> None:
        release.wait(50)

    block.enqueue()
    burst = Burst(45 * SECOND)
    with app.worker() as worker:
        until(lambda: any(parts.dispatcher.runner.runs for parts in worker.burst_parts()))
        BurstMonitor(burst, worker, (), app.open_store, JobClock()).run()
        release.set()
    assert (burst.store_failed, burst.is_complete) == (False, True)


@pytest.mark.parametrize(
    ("settings", "sent"), [({"webhook_slots": 0}, 0), ({"worker": "w" * 128}, 1)], ids=["no slots", "longest name"]
)
def test_burst_worker_sends_webhooks_unless_webhook_concurrency_is_zero(
    app: App, settings: dict[str, Any], sent: int
) -> None:
    with Receiver() as receiver:
        job = app.task(nothing).options(notify=receiver.url).enqueue()
        assert run_burst(app, webhook_allow="127.0.0.1/32", **settings).is_complete
        assert (job.state, len(receiver.received)) == (State.SUCCEEDED, sent)


@pytest.mark.slow
def test_burst_worker_exits_once_its_rate_limited_queue_is_empty(app: App) -> None:
    app.queue("default", rate="1/min")
    job = app.task(nothing).enqueue()
    assert run_burst(app).is_complete
    assert job.state is State.SUCCEEDED


@pytest.mark.slow
def test_burst_worker_waits_for_a_job_that_may_outlast_its_lease_and_then_runs_it(app: App) -> None:
    job = app.task(nothing, name="t").enqueue()
    with closing(app.open_store()) as store:
        until(lambda: Worker(store, lease_us=SECOND, outlasts_lease=True).claim())
        until(lambda: not any(session.live for session in store.insights.sessions()))

    assert run_burst(app, lease="6s").is_complete
    assert job.state is State.SUCCEEDED
