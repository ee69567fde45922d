"""Test that the rows of the inbox become jobs or dead letters, once each."""

import json
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Literal
from uuid import UUID

import pytest

from relet import App
from relet.app.inbox import InboxJobs
from relet.formats.ids import id_text
from relet.job.state import State
from relet.runtime.clock import DAY, MINUTE, SECOND
from relet.store.port.inbox import MAX_BATCH_BYTES
from relet.store.port.pending_work import PendingWork
from relet.store.port.rows import DeadFilter, JobFilter
from tests.store.beds import PostgresBed
from tests.store.contract.test_budgets import budget, cost_update
from tests.store.helpers import IDS, Worker, put_new

app = App("sqlite:///:memory:")


@app.task(name="ship", queue="shipping", priority=7, unique="order:{order}")
def ship(order: int, day: date | None = None) -> None: ...


@app.task(name="note")
def note(n: int = 0) -> None: ...


@app.task(name="book", order="account:{account}")
def book(account: int, n: int) -> None: ...


@app.task(name="pay")
def pay(amount: Decimal) -> None: ...


@dataclass
class Refund:
    account: UUID


@app.task(name="refund", order="account:{refund.account}")
def refund(refund: Refund, method: Literal["card"] = "card") -> None: ...


def insert(bed, task, *rows):
    """Insert one row for each pair of arguments and options. Each is text, a value to encode as JSON, or None."""

    def literal(value):
        return "null" if value is None else f"'{value if isinstance(value, str) else json.dumps(value)}'"

    values = ", ".join(f"('{task}', {literal(args)}, {literal(options)})" for args, options in rows)
    bed.rows(f"insert into relet.inbox (task, args, options) values {values}")


def process(store, *tasks, limit=100):
    return store.process_inbox(InboxJobs({name: app.tasks[name] for name in tasks or app.tasks}, IDS, app.clock), limit)


def jobs(store, state=None):
    return store.insights.jobs(JobFilter(state=state))[::-1]


def is_pending(store, *tasks):
    return PendingWork.INBOX in store.pending_work(SECOND, SECOND, None, tasks or list(app.tasks))


def test_job_inserted_by_sql_gets_the_options_of_its_task(store, other, bed):
    assert not is_pending(store)
    insert(bed, "ship", ({"order": 1, "day": "2026-03-01"}, None), ({"order": 1}, None))
    assert is_pending(store)

    assert process(store).rows == 2

    assert process(other).rows == 0
    assert not is_pending(store)
    (job,) = jobs(store)
    assert (job.task, job.queue, job.priority, job.state) == ("ship", "shipping", 7, State.READY)
    assert ship._codec.arguments(job.args) == {"order": 1, "day": date(2026, 3, 1)}


def test_job_enqueued_by_sql_insert_gets_the_options_from_the_inserted_row(store, bed):
    insert(bed, "note", (None, {"queue": "later", "delay": "5m", "unique": "k", "rerun": 1}))

    process(store)

    (job,) = jobs(store)
    assert (job.queue, job.state, job.run_at) == ("later", State.SCHEDULED, store.now() + 5 * MINUTE)


def test_inbox_rows_of_unknown_tasks_stay_in_the_inbox_without_blocking_other_rows(store, other, bed):
    insert(bed, "ship", *[({"order": n}, None) for n in range(3)])
    insert(bed, "note", (None, None))

    assert process(store, "note", limit=2).rows == 1

    assert not is_pending(store, "note")
    assert [group[:3] for group in store.insights.inbox(10)] == [("ship", "", 3)]
    assert process(other, "ship").rows == 3


def test_jobs_inserted_by_sql_wait_in_order_until_their_queue_reopens(store, bed):
    store.close_queue("closed", "ann", "")
    insert(bed, "note", *[({"n": n}, {"queue": "closed"}) for n in range(3)], ({"n": 9}, None))

    assert [process(store, limit=2).rows for _ in range(3)] == [2, 2, 0]

    assert not is_pending(store)
    assert [group[:3] for group in store.insights.inbox(10)] == [("note", "closed", 3)]
    store.resume_queue("closed")
    assert is_pending(store)
    insert(bed, "note", ({"n": 3}, {"queue": "closed"}))
    assert [process(store, limit=2).rows for _ in range(3)] == [2, 2, 0]
    assert [json.loads(job.args)["n"] for job in jobs(store)] == [9, 0, 1, 2, 3]


def test_job_enqueued_through_sql_waits_while_the_budget_is_exhausted(store, bed):
    budget(store, "1 USD/day", on_exceeded="reject")
    put_new(store)
    worker = Worker(store)
    worker.turn(updates=cost_update(worker.take(), "1"))
    insert(bed, "note", (None, None))
    process(store)
    assert jobs(store, State.READY) == []

    bed.advance(DAY)

    process(store)
    assert [job.task for job in jobs(store, State.READY)] == ["note"]


def test_ordered_jobs_enqueued_by_plain_sql_run_in_insertion_order(store, bed):
    insert(bed, "book", *[({"account": 1, "n": n}, None) for n in range(5)])
    while process(store, limit=2).rows:
        store.resolve_dependencies(10)

    worker = Worker(store, tasks=("book",))
    for n in range(5):
        (job,) = jobs(store, State.READY)
        assert json.loads(job.args)["n"] == n
        worker.end(worker.take())


ACCOUNT = {"account": "0190ABCD-0000-7000-8000-000000000000"}


@pytest.mark.parametrize(
    "args",
    [
        {"refund": ACCOUNT, "dry_run": True},
        {"refund": ACCOUNT, "method": "sepa"},
    ],
)
def test_row_for_newer_code_becomes_a_job_with_all_its_arguments_and_its_order_key(store, bed, args):
    insert(bed, "refund", (args, {"queue": "refunds"}), ({"refund": ACCOUNT}, None))

    assert process(store).rejections == []

    store.resolve_dependencies(10)
    (job,) = jobs(store, State.READY)
    assert (json.loads(job.args), job.queue) == (args, "refunds")
    assert len(jobs(store, State.WAITING)) == 1


def test_extra_key_inside_an_argument_is_ignored(store, bed):
    insert(bed, "refund", ({"refund": ACCOUNT | {"new_column": 1}}, None))
    assert process(store).rejections == []
    (job,) = jobs(store)
    assert refund._codec.arguments(job.args) == {"refund": Refund(UUID(ACCOUNT["account"]))}


def test_row_that_release_0_2_has_marked_as_waiting_for_newer_code_is_enqueued(store, bed):
    bed.rows("insert into relet.inbox (task, closed_queue) values ('note', ' newer code')")
    process(store)
    assert [job.task for job in jobs(store, State.READY)] == ["note"]


def test_batch_ends_at_its_size_limit_and_oversized_rows_keep_their_arguments(store, bed):
    sizes = [MAX_BATCH_BYTES // 3, MAX_BATCH_BYTES // 3, MAX_BATCH_BYTES + 1]
    rows = [{"order": n, "text": "x" * size} for n, size in enumerate(sizes)]
    insert(bed, "ship", *[(row, None) for row in rows], ({"order": 9}, None))

    batches = [process(store) for _ in range(3)]

    assert [(batch.rows, batch.has_more) for batch in batches] == [(2, True), (1, True), (1, False)]
    assert "it is too large" in batches[0].rejections[0].error
    assert batches[0].rejections[0].job.options.unique == "order:0"
    assert [json.loads(job.args) for job in jobs(store, State.DEAD)] == rows


def test_indentation_and_escapes_do_not_count_towards_the_size_of_a_row(store, bed):
    limit = note._codec.max_bytes
    insert(bed, "note", ('{"n":' + " " * limit + "1}", None))
    insert(bed, "refund", ({"refund": ACCOUNT | {"comment": "é" * (limit // 4)}}, None))
    assert process(store).rejections == []


INVALID = {
    "not JSON": ("{order: 2}", None, "the column args: it is not valid JSON"),
    "an array": ([2], None, "the column args must be a JSON object"),
    "a wrong type": ({"order": "two"}, None, "at order"),
    "a missing argument": ({}, None, "order"),
    "a misspelled argument of a key": ({"ordre": 2}, None, "no parameter ordre"),
    "an unknown option": ({"order": 2}, {"dealy": "1m"}, "Did you mean 'delay'?"),
    "an invalid option": ({"order": 2}, {"delay": "soon"}, "soon"),
    "an option of a wrong type": ({"order": 2}, {"tags": 5}, "tags"),
    "a missing parent": ({"order": 2}, {"after": ["01900000-0000-7000-8000-000000000000"]}, "no job or batch"),
    "a taken key": ({"order": 1}, {"on_conflict": "raise"}, "order:1"),
}


@pytest.mark.parametrize("kind", INVALID)
def test_invalid_job_inserted_by_sql_becomes_a_dead_letter_without_affecting_others(store, bed, kind):
    args, options, error = INVALID[kind]
    insert(bed, "ship", ({"order": 1}, None), (args, options), ({"order": 3}, None))

    assert len(process(store).rejections) == 1

    assert [json.loads(job.args)["order"] for job in jobs(store, State.READY)] == [1, 3]
    (dead,) = store.insights.dead(DeadFilter())
    assert (dead.task, dead.queue, dead.reason) == ("ship", "shipping", "rejected")
    assert error in dead.error
    assert store.insights.inbox(10) == []


def test_invalid_job_inserted_with_sql_becomes_a_retryable_dead_letter(store, bed):
    insert(bed, "book", ("{oops", None), ({"account": 1, "n": 2}, {"dealy": "1m"}))
    process(store)
    unreadable, misspelled = jobs(store, State.DEAD)
    assert json.loads(unreadable.args) == {"unreadable_args": "{oops"}
    assert '{"dealy": "1m"}' in store.insights.dead(DeadFilter())[0].stack

    assert store.retry_dead(misspelled.id, None, "ann")

    store.resolve_dependencies(10)
    assert [job.id for job in jobs(store, State.READY)] == [misspelled.id]
    assert [line.key for line in store.insights.lines(limit=5)] == ["account:1"]


def test_jobs_and_dead_letters_created_by_sql_inserts_are_encrypted(store, bed):
    store.use_keys("k" * 43)
    secret = "1984-03-01"
    valid = {"order": 1, "day": secret}
    insert(bed, "ship", (valid, None), (valid, {"delay": f"until {secret}"}), (f"born on {secret}", None))

    process(store)

    assert [job.state for job in jobs(store) if secret in job.args] == [State.READY, State.DEAD, State.DEAD]
    for table in ("job", "dead", "inbox"):
        assert secret not in str(bed.rows(f"select * from relet.{table}")), table


def test_enqueueing_by_sql_tolerates_blobs_and_invalid_utf8_on_sqlite(store, bed):
    if isinstance(bed, PostgresBed):
        pytest.skip("PostgreSQL checks text when it is inserted.")
    rows = """('note', cast('{"n": 1}' as blob)), ('note', cast(x'7bff007d' as text)), (cast(x'ff' as text), null)"""
    bed.rows(f"insert into relet.inbox (task, args) values {rows}")

    process(store)

    assert [job.state for job in jobs(store)] == [State.READY, State.DEAD]
    assert [group.task for group in store.insights.inbox(10)] == ["\ufffd"]


def test_first_job_wins_when_duplicate_jobs_are_inserted_with_plain_sql(store, bed):
    """It wins although it has to wait for a parent."""
    # An enqueue writes waiting jobs last, so the later row holds the key until the refused enqueue is rolled back.
    options = {"unique": "k", "on_conflict": "raise"}
    insert(bed, "note", ({"n": 1}, options | {"after": [id_text(put_new(store))]}), ({"n": 2}, options))

    process(store)

    states = {json.loads(job.args)["n"]: job.state for job in jobs(store) if job.task == "note"}
    assert states == {1: State.WAITING, 2: State.DEAD}


def test_number_inserted_by_sql_keeps_its_digits(store, bed):
    insert(bed, "pay", ('{"amount": 12345678901234567.89}', '{"timeout": 1.50}'))
    process(store)
    assert [job.args for job in jobs(store, State.READY)] == ['{"amount":"12345678901234567.89"}']


def test_invalid_row_with_a_notify_url_reports_its_dead_letter(store, bed):
    url = "https://example.net/done"
    insert(bed, "note", ({"n": "one"}, {"notify": url}), ({"n": "two"}, None))
    process(store)

    store.create_deliveries(IDS.jobs, 10)

    dead, _ = jobs(store, State.DEAD)
    assert [(row.event, row.url, row.job_id) for row in store.insights.deliveries()] == [("job.dead", url, dead.id)]


def test_new_row_does_not_overtake_a_waiting_row_if_its_queue_reopens_during_the_batch(store, other, bed):
    if not isinstance(bed, PostgresBed):
        pytest.skip("Only PostgreSQL lets another transaction reopen the queue meanwhile.")

    class ReopeningBuilder(InboxJobs):
        def build(self, row):
            other.resume_queue("default")
            return super().build(row)

    store.close_queue("default", "ann", "")
    insert(bed, "book", ({"account": 1, "n": 0}, None))
    process(store)
    insert(bed, "book", ({"account": 1, "n": 1}, None))

    store.process_inbox(ReopeningBuilder(app.tasks, IDS, app.clock), 100)
    process(store)

    store.resolve_dependencies(10)
    assert [json.loads(job.args)["n"] for job in jobs(store, State.READY)] == [0]
    assert [json.loads(job.args)["n"] for job in jobs(store, State.WAITING)] == [1]
