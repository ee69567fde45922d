"""Test maintenance tasks on a real store with a manual clock."""

from pathlib import Path
from typing import Any

import pytest

from relet import App, State
from relet.clock import ManualClock
from relet.errors import Refused, StoreUnavailable
from relet.formats.moment import from_at
from relet.job.job import NewJob, Options
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason, Settle
from relet.maintain.max_backlog import EnforceMaxBacklog
from relet.maintain.promote import Promote
from relet.maintain.protocol import MaintenanceTask
from relet.maintain.prune import Prune
from relet.maintain.reclaim import Reclaim, ReclaimLocal, StoreContact
from relet.maintain.schedules import FireSchedules
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.runtime.clock import Ids
from relet.settings import Settings
from relet.store.open import open_store
from relet.store.port.store import Store
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo
from relet.work.maintenance import WorkerParts, maintenance_tasks
from relet.work.worker import Worker
from tests.support.purge import purge_queue
from tests.support.units import MS, SECOND

LEASE = 3 * SECOND
HEARTBEAT = SECOND
JOB, OTHER = b"j" * 16, b"o" * 16
SESSION = b"s" * 16


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(clock: ManualClock) -> Any:
    store = open_store("sqlite:///:memory:", clock)
    yield store
    store.close()


class Recorder:
    """Record the events and new-work notifications of a maintenance task."""

    def __init__(self) -> None:
        self.work: list[bool] = []
        self.events: list[tuple[str, dict[str, Any]]] = []

    def on_work(self, *, again: bool) -> None:
        self.work.append(again)

    def emit(self, event: str, /, **fields: Any) -> None:
        self.events.append((event, fields))


def claim(store: Store) -> None:
    store.enqueue([NewJob(JOB, "t")])
    store.open_session(SessionInfo(SESSION, "w", "h", 7, (), ("t",), host_boot="b", lock_place="p"), LEASE)
    store.turn(SESSION, (), JobUpdates(), ClaimRequest(1, (Lane("default", -1),), ("t",)))


def test_job_of_a_worker_whose_lease_expired_is_put_back_in_the_queue(store: Store, clock: ManualClock) -> None:
    claim(store)
    recorder = Recorder()
    task = Reclaim(
        LEASE,
        HEARTBEAT,
        lambda: StoreContact(0, follows_outage=False),
        lambda: None,
        recorder.on_work,
        recorder.emit,
        clock,
    )
    task.run(store)
    assert recorder.work == []
    clock.advance(LEASE + 1)
    task.run(store)
    assert recorder.work == [True]
    ((event, facts),) = recorder.events
    assert (event, facts["worker"], facts["returned"]) == ("session.reclaimed", "w", 1)
    assert store.insights.job(JOB).suspicions == 1  # type: ignore[union-attr]


def test_worker_whose_own_heartbeat_is_late_does_not_declare_others_dead_at_once(
    store: Store, clock: ManualClock
) -> None:
    claim(store)
    clock.advance(LEASE + 1)
    recorder, contact, renewals = Recorder(), [None], list[int]()
    task = Reclaim(
        LEASE, HEARTBEAT, lambda: contact[0], lambda: renewals.append(1), recorder.on_work, recorder.emit, clock
    )
    task.run(store)
    assert renewals == [1]
    contact[0] = StoreContact(HEARTBEAT - 1, follows_outage=True)
    assert task.run(store) == 1
    assert recorder.work == []
    contact[0] = StoreContact(HEARTBEAT, follows_outage=True)
    task.run(store)
    assert recorder.work == [True]


def test_jobs_of_a_dead_worker_on_the_same_host_are_requeued_without_waiting_for_its_lease_to_expire(
    store: Store,
) -> None:
    claim(store)
    recorder, forgotten = Recorder(), list[bytes]()
    task = ReclaimLocal(lambda: [SESSION], list, forgotten.append, {}, recorder.on_work, recorder.emit)
    assert task.run(store) == 50 * MS, "a supervisor may be about to say how it has ended"
    assert recorder.work == []
    task.run(store)
    assert (recorder.work, forgotten) == ([True], [SESSION])
    assert recorder.events[0][1]["cause"] == "its process 7 is gone"


def test_attempt_history_records_why_the_worker_process_died(
    store: Store,
) -> None:
    claim(store)
    recorder, causes = Recorder(), {SESSION: "killed by SIGKILL", b"y" * 16: "exit status 1"}
    task = ReclaimLocal(lambda: [SESSION], list, lambda _: None, causes, recorder.on_work, recorder.emit)
    task.run(store)
    assert store.insights.attempts(JOB)[0].error == "its process 7 is gone: killed by SIGKILL"
    assert causes == {}, "another worker has seen to the other one"


def test_maintenance_looks_up_the_owner_of_a_stray_lock_file_only_once(store: Store) -> None:
    recorder, asked = Recorder(), list[int]()
    task = ReclaimLocal(
        lambda: [b"x" * 16], lambda rows: asked.append(1) or [], lambda _: None, {}, recorder.on_work, recorder.emit
    )
    task.run(store)
    task.run(store)
    assert asked == [1]


def test_maintenance_makes_due_jobs_ready_and_then_sleeps_until_the_next_job_is_due(
    store: Store, clock: ManualClock
) -> None:
    store.enqueue([NewJob(bytes([n]) * 16, "t", delay_us=n * 100 * MS) for n in (1, 2)])
    recorder = Recorder()
    task = Promote(2 * SECOND, recorder.on_work)
    assert task.run(store) == 100 * MS
    clock.advance(100 * MS)
    assert task.run(store) == 100 * MS
    assert recorder.work == [False]
    clock.advance(100 * MS)
    assert task.run(store) is None
    assert recorder.work == [False, False]


def test_job_with_a_delay_shorter_than_the_maintenance_interval_becomes_ready_on_time(
    store: Store, clock: ManualClock
) -> None:
    recorder = Recorder()
    task = Promote(2 * SECOND, recorder.on_work)
    assert task.run(store) is None
    store.enqueue([NewJob(JOB, "t", delay_us=300 * MS)])
    clock.advance(250 * MS)
    assert task.run(store) == 50 * MS
    clock.advance(50 * MS)
    task.run(store)
    assert recorder.work == [False]


def test_over_a_thousand_due_jobs_become_ready_in_a_single_maintenance_run(store: Store, clock: ManualClock) -> None:
    store.enqueue([NewJob(n.to_bytes(16, "big"), "t", delay_us=1) for n in range(1200)])
    clock.advance(SECOND)
    Promote(SECOND, Recorder().on_work).run(store)
    assert store.insights.queues()[0].ready == 1200


def test_queue_paused_until_a_given_time_resumes_after_that_time(store: Store, clock: ManualClock) -> None:
    store.pause_queue("default", "me", "", clock.now() + SECOND)
    clock.advance(2 * SECOND)
    Promote(SECOND, Recorder().on_work).run(store)
    assert all(queue.paused_at is None for queue in store.insights.queues())


def test_old_finished_jobs_are_pruned(store: Store, clock: ManualClock) -> None:
    store.enqueue([NewJob(JOB, "t")])
    store.cancel(JOB, "", "me", 0)
    task = Prune(SECOND, SECOND)
    task.run(store)
    assert store.insights.job(JOB) is not None
    clock.advance(2 * SECOND)
    task.run(store)
    assert store.insights.job(JOB) is None


def test_finished_jobs_and_dead_letters_use_separate_retention_settings(
    store: Store, clock: ManualClock, tmp_path: Path
) -> None:
    code = {"url": "sqlite:///:memory:", "keep_finished": "2h", "keep_dead": "10d", "lock_dir": str(tmp_path)}
    made = list[MaintenanceTask]()

    def noted(parts: WorkerParts) -> list[MaintenanceTask]:
        made.extend(maintenance_tasks(parts))
        return made

    with App(settings=Settings.load(code=code, env={}, cwd=tmp_path)) as app, Worker(app, app.settings, chores=noted):
        (prune,) = (task for task in made if task.name == "prune")
    claim(store)
    letter = Settle(JOB, 1, Ended.REJECT, State.DEAD, error="no", dead_reason=DeadReason.REJECTED)
    store.turn(SESSION, [letter], JobUpdates(), None)
    store.resolve_dead(JOB, True, "ann", "")
    store.enqueue([NewJob(OTHER, "t")])
    store.cancel(OTHER, "", "ann", 0)
    kept = list[tuple[bool, bool]]()
    for hours in (1, 2, 9 * 24, 2 * 24):
        clock.advance(hours * 3600 * SECOND)
        prune.run(store)
        kept.append((store.insights.job(OTHER) is not None, store.insights.job(JOB) is not None))
    assert kept == [(True, True), (False, True), (False, True), (False, False)]


def fill(store: Store, count: int) -> None:
    store.enqueue([NewJob(number.to_bytes(16), "t", delay_us=number % 2 * SECOND) for number in range(1, count + 1)])


def test_full_queue_reopens_when_its_backlog_drops_below_ninety_percent_of_the_limit(store: Store) -> None:
    recorder = Recorder()
    task = EnforceMaxBacklog(20, recorder.emit)
    fill(store, 19)
    task.run(store)
    store.enqueue([NewJob(JOB, "t")])
    task.run(store)
    with pytest.raises(
        Refused, match=r"closed by max_backlog \(20 jobs are waiting; the queue reopens automatically below 18\)"
    ):
        store.enqueue([NewJob(SESSION, "t")])
    purge_queue(store, "default", "ann", 2)
    task.run(store)
    assert [event for event, _ in recorder.events] == ["queue.full"]
    purge_queue(store, "default", "ann", 1)
    task.run(store)
    store.enqueue([NewJob(SESSION, "t")])
    assert [event for event, _ in recorder.events] == ["queue.full", "queue.open"]


def test_queue_closes_when_its_waiting_jobs_exceed_the_maximum_backlog(store: Store) -> None:
    ids = Ids()
    for queue, count in (("a", 19), ("b", 19), ("c", 19), ("full", 21)):
        store.enqueue([NewJob(ids.job(), "t", queue, options=Options(order=queue)) for _ in range(count)])

    EnforceMaxBacklog(20, Recorder().emit).run(store)

    assert [queue.name for queue in store.insights.queues() if queue.closed_at is not None] == ["full"]


def test_queue_closed_by_operator_is_not_reopened_automatically(store: Store) -> None:
    recorder = Recorder()
    task = EnforceMaxBacklog(20, recorder.emit)
    fill(store, 20)
    store.close_queue("default", "ann", "moving")
    task.run(store)
    purge_queue(store, "default", "ann", 20)
    task.run(store)
    with pytest.raises(Refused, match="closed by ann"):
        store.enqueue([NewJob(JOB, "t")])
    assert recorder.events == []


@pytest.mark.slow
def test_failing_maintenance_task_is_reported_and_retried() -> None:
    import threading

    from relet.maintain.runner import MaintenanceRunner
    from relet.runtime.clock import SystemClock, jitter
    from relet.store.connections.connectivity import Connectivity

    class Sulky:
        name, every_us, runs = "sulky", 10 * MS, 0
        done = threading.Event()

        def run(self, store: Store) -> int | None:
            self.runs += 1
            if self.runs == 1:
                raise StoreUnavailable("away")
            self.done.set()
            return None

    recorder, task = Recorder(), Sulky()
    clock = SystemClock()
    reach = Connectivity(clock, recorder.emit)
    runner = MaintenanceRunner([task], lambda: open_store("sqlite:///:memory:"), clock, jitter(), reach, recorder.emit)
    runner.start()
    assert task.done.wait(45)
    runner.finish(SECOND)
    assert recorder.events[0] == ("store.unavailable", {"error": "relet.errors.StoreUnavailable: away"})


def test_several_skipped_runs_of_a_schedule_are_reported_in_a_single_event(store: Store, clock: ManualClock) -> None:
    recorder = Recorder()
    rule = Recurrence.of(every="1s", catchup=5)
    store.put_schedule(
        Schedule(name="tick", kind=ScheduleKind.SCHEDULE, mode=Mode.SCHEDULED, task="t", rule=rule), "ann"
    )
    task = FireSchedules(Ids(clock), recorder.on_work, recorder.emit)
    for event, reason in (
        ("schedule.passed", "the previous run had not finished"),
        ("schedule.shut_out", "its queue was closed"),
    ):
        task.run(store)
        recorder.events.clear()
        first = clock.now() + SECOND
        clock.advance(3 * SECOND)
        task.run(store)
        facts = {"schedule": "tick", "due_at": from_at(first).isoformat(), "count": 3, "reason": reason}
        assert recorder.events == [(event, facts)]
        store.close_queue("default", "ann", "")
