"""Test managing jobs, queues, workers, leases and dead letters through the app."""

from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from relet import App, State, Task
from relet.errors import NotFound, PayloadError, Refused, UniqueConflict, UsageError
from tests.app.work import work_off
from tests.store.helpers import Worker, put_new
from tests.support.worker_steps import manual_worker_for


@pytest.fixture
def add(app: App) -> Task[[int], int]:
    @app.task(name="add", queue="sums", retry=1)
    def add(n: int) -> int:
        if n < 0:
            raise ValueError(f"negative: {n}")
        return n + 1

    return add


@pytest.fixture
def noop(app: App) -> Task[[], None]:
    @app.task(name="noop")
    def noop() -> None: ...

    return noop


def test_jobs_are_listed_with_filters_and_pagination(app: App, add: Task[[int], int], noop: Task[[], None]) -> None:
    jobs = app.enqueue_many(add.call(n) for n in range(5))
    noop.enqueue()
    newest_first = [job.id for job in reversed(jobs)]
    assert [job.id for job in app.jobs.list(task=add)] == newest_first
    assert [job.id for job in app.jobs.list(queue="sums", limit=2)] == newest_first[:2]
    assert [job.id for job in app.jobs.list(task="add", limit=2, before=newest_first[1])] == newest_first[2:4]
    assert [job.id for job in app.jobs.walk(task=add)] == newest_first
    work_off(app)
    assert len(app.jobs.list(state="succeeded")) == 6
    assert app.jobs.list(state=State.READY) == []
    assert len(app.jobs.list(since="1h")) == 6
    assert app.jobs.list(until=datetime.now(UTC) - timedelta(hours=1)) == []
    with pytest.raises(UsageError, match="use one of waiting, scheduled"):
        app.jobs.list(state="done")


def test_dry_run_of_a_bulk_cancel_counts_the_matching_jobs_without_cancelling_them(
    app: App, add: Task[[int], int], noop: Task[[], None]
) -> None:
    app.enqueue_many(add.call(n) for n in range(5))
    kept = noop.enqueue()
    assert app.jobs.cancel("over", task=add, dry_run=True) == 5
    assert app.jobs.counts()[State.READY] == 6
    assert app.jobs.cancel("over", task=add) == 5
    assert app.jobs.cancel("over", task=add) == 0
    assert app.jobs.cancel(state="succeeded") == 0
    with pytest.raises(UsageError, match="is not a state"):
        app.jobs.cancel(state="done")
    assert (app.jobs.counts()[State.CANCELLED], kept.state) == (5, State.READY)


def test_job_with_corrupt_columns_can_still_be_read(app: App, add: Task[[int], int]) -> None:
    job = add.options(tags={"a": "b"}).enqueue(1)
    corrupt(app, "args", "[1")
    corrupt(app, "options", "null")
    assert (job.info().args, job.info().tags, app.jobs.list()[0].id) == ({"unreadable": "[1"}, {}, job.id)


def corrupt(app: App, column: str, value: str) -> None:
    """Overwrite a column of every job with raw SQL."""
    with app._shared_store.use() as store, store._db.write() as tx:  # type: ignore[attr-defined]
        connection = tx.connection
        table = "relet.job" if app.url.startswith("postgres") else "relet_job"
        connection.execute(f"update {table} set {column} = '{value}'")


def test_unfinished_or_dead_job_cannot_be_deleted(app: App, add: Task[[int], int]) -> None:
    job, dead = add.enqueue(1), add.enqueue(-1)
    with pytest.raises(Refused, match="cancel it first"):
        app.jobs.delete(job.id)
    work_off(app)
    with pytest.raises(Refused, match="delete its dead letter"):
        app.jobs.delete(dead.id)
    app.jobs.delete(job.id)
    with pytest.raises(NotFound):
        app.jobs.delete(job.id)


def test_paused_queue_runs_no_jobs_until_resumed(app: App, add: Task[[int], int]) -> None:
    queue = app.queues["sums"]
    add.enqueue(1)
    queue.pause("deploy", by="ann", until="1h")
    stats = queue.status()
    assert (stats.ready, stats.paused_by, stats.pause_reason) == (1, "ann", "deploy")
    assert stats.paused_until is not None
    assert stats.paused_at is not None
    assert stats.paused_until - stats.paused_at > timedelta(minutes=59)
    assert work_off(app) == 0
    assert (queue.resume(), queue.resume()) == (True, False)
    assert work_off(app) == 1


def test_draining_a_queue_rejects_new_jobs_but_still_runs_the_existing_ones(app: App, add: Task[[int], int]) -> None:
    add.enqueue(1)
    app.queues["sums"].drain("moving")
    with pytest.raises(Refused):
        add.enqueue(2)
    assert work_off(app) == 1
    app.queues["sums"].resume()
    assert add.enqueue(2).created


@pytest.mark.slow
def test_purge_empties_only_the_given_queue(app: App, add: Task[[int], int], noop: Task[[], None]) -> None:
    app.enqueue_many([*(add.call(n) for n in range(2_100)), add.options(delay="1h").call(1)])
    kept = noop.enqueue()
    assert app.queues["sums"].purge() == 2_101
    assert app.queues["sums"].status().ready == 0
    assert kept.state is State.READY


def test_queues_are_listed_and_empty_queue_has_status(app: App, add: Task[[int], int]) -> None:
    add.enqueue(1)
    assert [(queue.name, queue.ready) for queue in app.queues.list()] == [("sums", 1)]
    assert app.queues["empty"].status().ready == 0
    with pytest.raises(UsageError, match="all queues"):
        app.queues["*"]


def test_workers_can_be_listed_drained_and_stopped(app: App, add: Task[[int], int]) -> None:
    job = add.enqueue(1)
    manual_worker = manual_worker_for(app, offers=["gpu=a100"])
    assert manual_worker.claim(["add"]) is not None
    (worker,) = app.workers.list()
    assert (worker.name, worker.live, worker.held, worker.offers, worker.tasks) == (
        "test", True, 1, ("gpu=a100",), ("add",),
    )  # fmt: skip
    (lease,) = app.leases.list()
    assert (lease.job_id, lease.worker, lease.claim, lease.expired) == (job.id, "test", 1, False)
    assert app.workers.drain("test") == [worker.id]
    assert app.workers.stop(worker.id) == [worker.id]
    assert app.workers.list()[0].asked == "stop"
    with pytest.raises(NotFound, match="no live worker"):
        app.workers.drain(uuid4())
    assert app.recover() == []
    manual_worker.close()


def test_recover_requeues_the_jobs_of_a_worker_whose_lease_has_expired(app: App, add: Task[[int], int]) -> None:
    job = add.enqueue(1)
    manual_worker = manual_worker_for(app)
    assert manual_worker.claim(["add"]) is not None
    manual_worker.lease_us = 1
    manual_worker.renew()
    (gone,) = app.recover()
    assert (gone.worker, gone.returned, job.state) == ("test", 1, State.READY)
    manual_worker.close()


def test_dead_letters_are_listed_and_read_with_details(app: App, add: Task[[int], int]) -> None:
    jobs = app.enqueue_many(add.call(-n) for n in (1, 2, 3))
    work_off(app)
    assert [dead.id for dead in app.dead.list()] == [job.id for job in reversed(jobs)]
    assert [dead.args for dead in app.dead.list(error="NEGATIVE: -2")] == [{"n": -2}]
    dead = app.dead.get(jobs[0].id)
    assert (dead.task, dead.queue, dead.reason, dead.error) == ("add", "sums", "attempts", "ValueError: negative: -1")
    assert (dead.attempts, dead.claims, dead.resolved) == (1, 1, False)
    assert "in add" in dead.stack
    assert [(s.queue, s.total, s.resolved) for s in app.dead.stats()] == [("sums", 3, 0)]
    assert (app.dead.count(task=add), app.dead.count(since="1h"), app.dead.count(queue="other")) == (3, 3, 0)
    with pytest.raises(NotFound):
        app.dead.get(uuid4())


def test_dead_job_is_retried_with_patched_arguments(app: App, add: Task[[int], int]) -> None:
    job = add.enqueue(-1)
    work_off(app)
    with pytest.raises(PayloadError, match="expected int"):
        app.dead.retry(job.id, patch={"n": "x"})
    app.dead.retry(job.id, patch={"n": 5}, by="ann")
    work_off(app)
    assert job.result(0) == 6
    with pytest.raises(NotFound):
        app.dead.retry(job.id)


def test_dry_run_of_a_bulk_retry_counts_the_matching_dead_jobs_without_retrying_them(
    app: App, add: Task[[int], int]
) -> None:
    app.enqueue_many(add.call(-n) for n in (1, 2, 3))
    work_off(app)
    assert app.dead.retry_all(task=add, dry_run=True) == 3
    assert app.dead.retry_all(error="-2") == 1
    assert app.dead.retry_all() == 2
    assert app.dead.list() == []
    assert work_off(app) == 3


def test_retrying_all_dead_jobs_uses_one_transaction_instead_of_one_per_job(app: App, add: Task[[int], int]) -> None:
    count = 9
    app.enqueue_many(add.call(-1) for _ in range(count))
    work_off(app)
    with app._shared_store.use() as store:
        write, begun = store.retry_many_dead, list[int]()

    def counted(job_ids: Sequence[bytes], by: str, *, dependents: bool) -> list[bytes]:
        begun.append(len(job_ids))
        return write(job_ids, by, dependents=dependents)

    store.retry_many_dead = counted  # type: ignore[method-assign]
    assert app.dead.retry_all() == count
    assert begun == [count]
    assert app.dead.count() == 0


def test_dead_job_cannot_be_retried_while_another_job_has_its_unique_key(app: App) -> None:
    @app.task(name="keyed", unique="k:{n}", retry=1)
    def keyed(n: int) -> None:
        raise ValueError

    dead = keyed.enqueue(1)
    work_off(app)
    holder = keyed.enqueue(1)
    with pytest.raises(UniqueConflict) as caught:
        app.dead.retry(dead.id)
    assert caught.value.holder == holder.id
    assert app.dead.retry_all() == 0
    assert app.dead.get(dead.id).id == dead.id


def test_deleting_all_dead_letters_requires_filter(app: App) -> None:
    with pytest.raises(UsageError, match="resolved=False"):
        app.dead.delete_all()
    assert app.dead.delete_all(resolved=False) == 0


def test_dead_job_can_be_resolved_reopened_and_deleted(app: App, add: Task[[int], int]) -> None:
    job = add.enqueue(-1)
    work_off(app)
    app.dead.resolve(job.id, by="ann", note="refunded")
    resolved = app.dead.get(job.id)
    assert (resolved.resolved, resolved.resolved_by, resolved.notes) == (True, "ann", "refunded")
    assert app.dead.list() == []
    assert [dead.id for dead in app.dead.list(resolved=None)] == [job.id]
    app.dead.reopen(job.id, note="not yet")
    assert [dead.id for dead in app.dead.walk()] == [job.id]
    app.dead.delete(job.id)
    for method in (app.dead.resolve, app.dead.reopen, app.dead.delete):
        with pytest.raises(NotFound):
            method(job.id)


def test_job_id_is_accepted_as_uuid_or_string(app: App, add: Task[[int], int]) -> None:
    jobs = app.enqueue_many(add.call(-n) for n in (1, 2, 3))
    work_off(app)
    first, second, third = (str(job.id) for job in jobs)
    assert app.dead.get(first).id == jobs[0].id
    assert [dead.id for dead in app.dead.list(before=second)] == [jobs[0].id]
    assert [job.id for job in app.jobs.list(before=second)] == [jobs[0].id]
    app.dead.resolve(first)
    app.dead.reopen(first)
    app.dead.retry(first, patch={"n": 5})
    app.dead.delete(second)
    app.dead.delete(third.upper())
    app.cancel(first)
    app.jobs.delete(first)
    assert app.dead.list() == []
    for method in (app.dead.get, app.dead.retry, app.dead.resolve, app.dead.reopen, app.dead.delete, app.jobs.delete):
        with pytest.raises(UsageError, match="'first' is not a job id"):
            method("first")


def test_queue_limits_can_be_set_and_removed(app: App, add: Task[[int], int]) -> None:
    queue = app.queues["sums"]
    queue.limit(concurrency=5, rate="50/min;1000/day")
    queue.limit(per_worker=2, rate="60/min")
    stats = queue.status()
    assert (stats.concurrency, stats.per_worker, stats.rate, stats.rate_used) == (5, 2, "60/min", (0,))
    queue.limit(concurrency=None)
    assert queue.status().concurrency is None
    assert [found.name for found in app.queues.list()] == ["sums"]
    queue.unlimit()
    assert queue.status().rate is None
    with pytest.raises(UsageError, match="is not a rate"):
        queue.limit(rate="fast")


@pytest.mark.slow
def test_queue_limit_set_by_an_operator_overrides_the_limit_declared_in_code(app: App, add: Task[[int], int]) -> None:
    queue = app.queue("sums", concurrency=3, rate="10/s")
    assert queue.status().concurrency is None, "a worker writes it when it starts"
    for _ in range(2):
        with app.worker(poll="50ms"):
            add.enqueue(1).result("45s")
        assert (queue.status().concurrency, queue.status().rate) == (3, "10/s")
    queue.limit(concurrency=7, by="ann")
    with app.worker(poll="50ms"):
        add.enqueue(1).result("45s")
    assert (queue.status().concurrency, queue.status().limited_by) == (7, "ann")
    queue.unlimit(forget=True)
    with app.worker(poll="50ms"):
        add.enqueue(1).result("45s")
    assert queue.status().concurrency == 3
    with pytest.raises(UsageError, match="concurrency"):
        app.queue("sums", concurrency=0)


def test_explanation_of_why_a_job_is_waiting_names_the_rate_limit_of_its_queue(app: App, add: Task[[int], int]) -> None:
    app.queues["sums"].limit(rate="1/h")
    with app.worker(poll="50ms"):
        add.enqueue(1).result("45s")
        waiting = add.enqueue(2)
        reason = app.why(waiting.id)[0]
    assert reason.startswith("Queue sums is at its rate limit (1/hour), with 1 started in the last hour: ")
    assert "the next job may start at " in reason


def test_queued_job_can_be_given_a_higher_priority_or_be_postponed(app: App, add: Task[[int], int]) -> None:
    first, second = add.enqueue(1), add.enqueue(2)
    app.jobs.prioritize(second.id, "high")
    app.jobs.snooze(first.id, "1h")
    assert (second.info().priority, first.info().state) == (2, State.SCHEDULED)
    app.jobs.snooze(first.id)
    work_off(app)
    for change in (lambda: app.jobs.snooze(first.id), lambda: app.jobs.prioritize(first.id, 0)):
        with pytest.raises(Refused, match="was not changed: it is succeeded"):
            change()
    with pytest.raises(NotFound):
        app.jobs.snooze(uuid4(), "1h")


@pytest.mark.parametrize("reconnects", [True, False])
def test_recover_waits_for_a_worker_whose_jobs_outlast_an_outage(
    shared_url: str, monkeypatch: pytest.MonkeyPatch, *, reconnects: bool
) -> None:
    with App(shared_url) as app, closing(app.open_store()) as store:
        put_new(store)
        worker = Worker(store, outlasts_lease=True)
        assert worker.claim()
        worker.lease_us = 1
        worker.renew()
        worker.lease_us = 60_000_000
        monkeypatch.setattr("relet.operations.workers.pause", lambda _us: reconnects and worker.renew())
        assert [gone.returned for gone in app.recover()] == ([] if reconnects else [1])
