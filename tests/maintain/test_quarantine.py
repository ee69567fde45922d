"""Test the quarantine for failing maintenance items: retries, reports, and errors that no single item caused."""

from contextvars import copy_context

import pytest

import relet.maintain.dependencies
import relet.maintain.promote
from relet.clock import ManualClock
from relet.errors import Contended, OutcomeUnknown, SchemaMismatch, StoreError, StoreFull, StoreUnavailable
from relet.formats.ids import id_text
from relet.job.job import After, Options
from relet.maintain.admin import AdvanceBulk
from relet.maintain.dependencies import ResolveDependencies
from relet.maintain.runner import MAX_TASK_RETRY_US
from relet.operations.bulk_steps import STEP_SIZE, step_any
from relet.rules.limits.limits import QueueRule
from relet.store.cluster.store import LeaseWatch
from relet.store.db.quarantine import MAX_RETRY_US, REPORTS_PER_MINUTE, SEARCH_US, Quarantine
from relet.store.port.isolation import Isolation, Selection
from relet.store.port.store import Store
from tests.maintain.rig import REFUSAL, Rig
from tests.maintain.scenarios import begin_bulk_cancel, due_job, promote
from tests.store.helpers import IDS, LEASE_US, Worker, new, news, put, put_new
from tests.store.simulated_cluster import ClusterBed
from tests.support.loops import repeat_while
from tests.support.units import HOUR, MINUTE, SECOND

BATCH = 8
MANY = 3 * BATCH + 1


@pytest.fixture
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (relet.maintain.promote, relet.maintain.dependencies):
        monkeypatch.setattr(module, "BATCH", BATCH)


@pytest.mark.slow
@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("waiting_for", ["time", "parent"])
def test_many_broken_jobs_do_not_keep_later_jobs_from_becoming_ready(rig: Rig, waiting_for: str):
    parent = put_new(rig.store)
    worker = Worker(rig.store)
    worker.end(worker.take())
    options = {"delay_us": 1} if waiting_for == "time" else {"after": (After(parent),)}
    rig.enqueue_untied(*news(MANY, queue="bad", **options), *news(MANY, **options))
    rig.refuse("insert", "ready", "queue", "bad")
    rig.advance(SECOND)
    task = promote(rig) if waiting_for == "time" else ResolveDependencies()

    rig.run_until_idle(task)
    assert (rig.count("ready"), len(rig.failed_items())) == (MANY, REPORTS_PER_MINUTE)

    for _ in range(5):
        rig.advance(MINUTE)
        rig.run_until_idle(task)
    assert len(rig.failed_items()) == len(set(rig.failed_items())) == MANY

    rig.repair()
    rig.advance(MINUTE)
    rig.run_until_idle(task)
    assert rig.count("ready") == 2 * MANY


@pytest.mark.slow
def test_bulk_cancel_skips_broken_jobs_until_they_are_repaired(rig: Rig):
    put(rig.store, *news(STEP_SIZE + 1, task="bad"), *news(3))
    begin_bulk_cancel(rig, "default")
    rig.refuse("delete", "ready", "task", "bad")
    task = AdvanceBulk(IDS)

    rig.run_until_idle(task)
    assert (rig.count("finished"), rig.count("bulk_action where state = 'running'")) == (3, 1)

    rig.repair()
    rig.advance(MINUTE)
    rig.run_until_idle(task)
    assert (rig.count("ready"), rig.count("bulk_action where state = 'done'")) == (0, 1)


def test_bulk_cancel_finishes_despite_a_database_error_on_an_unrelated_job(rig: Rig):
    child = new(after=(After(put_new(rig.store)),))
    rig.enqueue_untied(child, new(queue="a"))
    rig.refuse("update", "waiting", "job_id", child.id)
    begin_bulk_cancel(rig, "a")

    for _ in repeat_while(lambda: step_any(rig.store, IDS)):
        pass

    assert rig.count("bulk_action where state = 'done'") == 1


def test_direct_store_call_raises_instead_of_skipping_a_broken_job(rig: Rig):
    due_job(rig)

    with pytest.raises(StoreError, match=REFUSAL):
        rig.store.promote(10)


@pytest.mark.parametrize("rig", ["postgres"], indirect=True)
@pytest.mark.parametrize("code", ["55P03", "40P01", "57014", "53300"])
def test_lock_timeout_or_database_outage_during_maintenance_is_not_blamed_on_any_job(rig: Rig, code: str):
    job_ids = put(rig.store, *news(3, delay_us=1))
    rig.refuse("insert", "ready", "job_id", job_ids[1], code)
    rig.advance(SECOND)
    task = promote(rig)

    rig.run(task)
    assert [name for name, _ in rig.events] == ["store.unavailable"]

    rig.repair()
    rig.advance(SECOND)
    rig.run(task)
    assert rig.count("ready") == 3


class Failing:
    name = "failing"
    every_us = SECOND

    def run(self, store: Store) -> int | None:
        raise KeyError("defect")


@pytest.mark.parametrize("rig", ["sqlite"], indirect=True)
def test_backoff_of_a_failing_maintenance_task_is_not_reset_by_other_tasks(rig: Rig):
    failing = Failing()
    healthy = ResolveDependencies()
    runner = rig.runner(failing, healthy)
    delays: list[int | None] = []
    for _ in range(6):
        delays.append(copy_context().run(runner.run_once, failing))
        copy_context().run(runner.run_once, healthy)

    assert (delays[-1] or 0) >= MAX_TASK_RETRY_US // 2
    assert 'raise KeyError("defect")' in rig.named("chore.failed")[0]["stack"]


def test_cluster_keeps_expiring_worker_leases_after_an_error_on_one_lease():
    bed = ClusterBed()
    rig = Rig(bed)
    sessions = [Worker(rig.store, name).id for name in "abc"]
    db = bed.db()
    condition = f"new.id = {bed.literal(sessions[1])}"
    action = "begin select raise(abort, 'refused'); end"
    watch = LeaseWatch(db, bed.clock.boot(), Quarantine("lapse leases", rig.clock, rig.emit))
    watch.check(0)

    with db.long_transaction() as tx:  # a cluster rolls back a transaction that only creates the trigger
        tx.driver.execute(f"create temp trigger refusal before update on relet_session when {condition} {action}")
        watch.check(LEASE_US)

    assert {one.session_id for one in rig.store.reclaim_expired()} == {sessions[0], sessions[2]}
    assert rig.failed_items() == [f"session {id_text(sessions[1])}"]
    bed.close()


class Backlog:
    """Numbered rows in a list. Working on a row removes it, unless its item has an error."""

    def __init__(self, rows: list[int], errors: dict[int, Exception], attempt_us: int = 0) -> None:
        self.rows = rows
        self.errors = errors
        self.clock = ManualClock()
        self.attempts: list[list[int]] = []
        self.done: list[int] = []
        self.reported: list[str] = []
        self.quarantine = Quarantine("test", self.clock, lambda _event, **fields: self.reported.append(fields["item"]))
        self._attempt_us = attempt_us

    def run(self) -> None:
        with self.quarantine.run():
            for rows in self.quarantine.batch("rows", self._attempt, BATCH):
                self.done += rows

    def _attempt(self, selection: Selection) -> list[int]:
        taken = selection.take(self.rows[: selection.read_limit], "row")
        self.attempts.append(taken)
        self.clock.advance(self._attempt_us)
        for row in taken:
            if row in self.errors:
                raise self.errors[row]
        for row in taken:
            self.rows.remove(row)
        return taken


def test_maintenance_processes_all_items_together_when_none_fails():
    backlog = Backlog([1, 2, 3], {})
    backlog.run()
    assert (backlog.attempts, backlog.quarantine.more_work) == ([[1, 2, 3]], False)


def test_maintenance_processes_the_rest_of_a_batch_in_order_when_some_items_fail():
    backlog = Backlog(list(range(BATCH)), {2: KeyError(), 5: KeyError()})
    backlog.run()
    assert (backlog.done, backlog.reported) == ([0, 1, 3, 4, 6, 7], ["row 2", "row 5"])


def test_maintenance_retries_a_failing_row_with_exponential_backoff():
    backlog = Backlog([1], {1: KeyError()})
    tried_at: list[int] = []
    for second in range(HOUR // SECOND + 120):
        backlog.attempts.clear()
        backlog.run()
        tried_at += [second] if [1] in backlog.attempts else []
        backlog.clock.advance(SECOND)

    assert tried_at[1:6] == [1, 3, 7, 15, 31]
    assert tried_at[-1] - tried_at[-2] == MAX_RETRY_US // SECOND
    assert backlog.reported == ["row 1", "row 1"]


def test_maintenance_gets_past_a_long_series_of_rows_that_cause_errors():
    backlog = Backlog([1] * MANY + [2], {1: KeyError()})
    backlog.run()
    for _ in repeat_while(lambda: backlog.quarantine.more_work):
        backlog.run()
    assert backlog.done == [2]


def test_search_for_corrupt_rows_resumes_later_if_it_runs_out_of_time():
    backlog = Backlog(list(range(BATCH)), {row: KeyError() for row in range(3)}, attempt_us=SEARCH_US)
    backlog.run()
    assert (backlog.reported, backlog.quarantine.more_work) == (["row 0"], True)
    for _ in range(3):
        backlog.run()
    assert backlog.done == [3, 4, 5, 6, 7]


@pytest.mark.parametrize("kind", [StoreUnavailable, Contended, OutcomeUnknown, StoreFull, SchemaMismatch])
def test_maintenance_does_not_mistake_a_database_outage_for_a_broken_row(kind: type[StoreError]):
    backlog = Backlog([1, 2, 3, 4], {2: KeyError(), 3: kind("away")})

    with pytest.raises(kind):
        backlog.run()

    assert (backlog.done, backlog.reported) == ([1], ["row 2"])


def fail_as_a_whole():
    raise KeyError("only as a whole")


def test_maintenance_falls_back_to_one_item_at_a_time_when_a_batch_statement_fails():
    events = []
    clock = ManualClock()
    quarantine = Quarantine("test", clock, lambda event, **fields: events.append((event, fields["error"])))
    for wait in (0, HOUR - 1, 1):
        clock.advance(wait)
        assert quarantine.with_fallback("rows", fail_as_a_whole, lambda: "done") == "done"
    assert events == [("maintenance.batch_failed", "KeyError: 'only as a whole'")] * 2


def test_maintenance_reports_a_failed_batch_even_if_retrying_each_item_succeeds():
    events = []
    rows = [1, 2]

    def attempt(selection: Selection) -> None:
        taken = selection.take(rows, "row")
        if len(taken) == 2:
            raise KeyError("pair")
        rows.remove(*taken)

    Quarantine("test", ManualClock(), lambda event, **fields: events.append(event)).batch("rows", attempt)
    assert (rows, events) == ([], ["maintenance.batch_failed"])


def test_corrupt_row_of_one_order_key_does_not_block_other_keys(rig: Rig):
    rig.enqueue_untied(new(options=Options(order="b")))
    rig.damage("order_arrival", "keys", "size = 1")

    put(rig.store, new(options=Options(order="z")))

    rig.run_until_idle(ResolveDependencies())
    assert (rig.count("job"), rig.count("ready")) == (2, 1)


class AlwaysItemByItem(Isolation):
    def with_fallback(self, name, fast, item_by_item):
        return item_by_item()


def test_delayed_jobs_become_ready_the_same_way_individually_and_in_bulk(rig: Rig):
    rig.store.declare_limits({"api": QueueRule(2)}, "code")
    columns = "queue, rank, needs, flags, epoch, attempt, crashes, suspicions, releases"
    written = []
    for isolation in (Isolation(), AlwaysItemByItem()):
        task = type(isolation).__name__
        limited = Options(gates=(("api", task, 1),))
        fair = Options(fair=task)
        put(rig.store, new(task, delay_us=1, queue="a", priority=7), new(task, delay_us=1, queue="fair", options=fair))
        put(rig.store, *news(3, task=task, delay_us=1, options=limited))
        rig.bed.rows("update relet.scheduled set epoch = 5, attempt = 4, crashes = 3, suspicions = 2, releases = 1")
        rig.advance(SECOND)
        rig.store.isolation = isolation
        counts = rig.store.promote(10)
        rows = [
            sorted(rig.bed.rows(f"select {columns} from relet.{table} where task = '{task}'"))
            for table in ("ready", "waiting")
        ]
        written.append((counts, rows, rig.count("scheduled")))

    assert written[0] == written[1]
    assert [len(rows) for rows in written[0][1]] == [4, 1]


def test_rows_that_cause_errors_do_not_block_the_maintenance_of_newer_rows():
    failing = 10 * BATCH
    backlog = Backlog(list(range(failing + 1)), {row: KeyError() for row in range(failing) if row != 5}, SEARCH_US)
    for _ in range(11):
        backlog.run()
    assert backlog.done == [failing]
    for _ in repeat_while(lambda: backlog.quarantine.more_work and 5 not in backlog.done):
        backlog.run()
    assert backlog.done == [failing, 5]
