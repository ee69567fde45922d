"""A scan in windows finds what one plain statement finds, and no statement of it reads more than a window."""

import json
import random
from collections.abc import Iterator
from typing import Any
from uuid import UUID

import pytest
from msgspec.structs import replace

from relet import App, Flow, State
from relet.clock import ManualClock
from relet.errors import UsageError
from relet.job.job import NewJob
from relet.operations import bulk, dead, jobs, matching, stored_names
from relet.operations.matching import JobQuery, build_matcher
from relet.operations.operation import AnyOperation, Invocation
from relet.operations.perform import convert_input, perform
from relet.operations.python import iterate_items, run_and_collect
from relet.store.jobs.listing import JobReading
from relet.store.port.rows import DeadFilter, JobFilter, JobRow
from relet.testing.manual_worker import ManualWorker
from relet.web.visitor import Role, Visitor
from tests.app.work import work_off
from tests.operations.shop import charges, make_shop
from tests.support.customers import options_for_customer

WINDOW = 6
SPELLINGS = ('"acme"', '"\\u0061cme"', '"a/b"', '"a\\/b"', '"acme-2"', '"other"', '"other"', "7", '"say \\"acme\\""')
QUERIES: list[dict[str, Any]] = [
    {"task": "charge"},
    {"task": "rare"},
    {"queue": "side"},
    {"queue": "side", "state": "succeeded"},
    {"queue": "default", "state": "cancelled"},
    {"customer": "acme"},
    {"customer": "acme", "state": "succeeded"},
    {"customer": "a/b"},
    {"customer": "7"},
    {"args": ["customer=acme"], "pending": True},
    {"since": "1h"},
    {"worker": ManualWorker.worker},
    {"error": "declined"},
    {"text": "acme"},
    {"search": "customer:acme queue:default"},
    {"search": "task:rare OR queue:side"},
    {"search": "-queue:side state:dead state:succeeded"},
]


@pytest.fixture
def app(shared_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[App]:
    monkeypatch.setattr(matching, "SCAN_WINDOW", WINDOW)
    monkeypatch.setattr(matching, "PAGE_SIZE", 2)
    with make_shop(shared_url) as app:
        yield app


def fill(app: App, seed: int) -> None:
    """Store jobs in most states, with a backlog between finished jobs, and some ids that do not match their time."""
    choose = random.Random(seed)
    new: list[NewJob] = []
    for n in range(90):
        customer = choose.choice(SPELLINGS)
        options = options_for_customer(str(json.loads(customer)))
        args = f'{{"customer":{customer},"fails":"{choose.choice(["", "", "", "declined"])}"}}'
        job_id = choose.randbytes(16) if n % 9 == 0 else app.ids.job()
        task = "rare" if 40 <= n < 60 or n % 20 == 0 else "charge"
        queue = "side" if n % 7 == 0 else "default"
        new.append(NewJob(job_id, task, queue, args=args, options=options, delay_us=10**10 * (n % 11 == 0)))
    with app._shared_store.use() as store:
        store.enqueue(new)
    app.jobs.cancel([UUID(bytes=job.id) for job in new[::8]])
    work_off(app)


def plainly(app: App, query: dict[str, Any]) -> list[JobRow]:
    """Find the jobs with one statement, without windows, the text filter, or any filter taken from a search."""
    with app._shared_store.use() as store:
        matcher = build_matcher(lambda: store, convert_input(query, JobQuery))
        columns = {name: query.get(name) for name in ("task", "queue")}
        rows = store.insights.jobs(replace(matcher.store_filter, mentions=None, limit=1_000, **columns))
        return list(filter(matcher.matches, rows))


def ids(rows: list[JobRow], *states: State) -> list[UUID]:
    return [UUID(bytes=row.id) for row in rows if not states or row.state in states]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_lists_and_bulk_actions_find_what_a_plain_statement_finds(app: App, monkeypatch: pytest.MonkeyPatch, seed: int):
    monkeypatch.setattr(jobs, "SCAN_TIME_LIMIT_US", -1)
    fill(app, seed)
    for query in QUERIES:
        expected = plainly(app, query)
        assert [job.id for job in iterate_items(app, jobs.ls, lambda page: page.jobs, **query)] == ids(expected), query
        unfinished = (State.WAITING, State.SCHEDULED, State.READY, State.RUNNING)
        for operation, states in (
            (jobs.delete_many, (State.SUCCEEDED, State.CANCELLED)),
            (jobs.cancel_many, unfinished),
        ):
            selected = [UUID(change.id) for change in run_and_collect(app, operation, dry_run=True, **query)]
            assert sorted(selected) == sorted(job_id for state in states for job_id in ids(expected, state)), query
        if query.keys() <= {"task", "queue", "customer", "error", "search"}:
            latest_first = sorted(ids(expected, State.DEAD), key=lambda id_: app.dead.get(id_).failed_at, reverse=True)
            assert [letter.id for letter in app.dead.walk(**query)] == latest_first, query
            assert app.dead.count(**query) == len(ids(expected, State.DEAD)), query


@pytest.fixture
def spans(app: App, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record how many jobs lie in the range of ids of each query for jobs."""
    counts: list[int] = []
    read = JobReading.jobs

    def counted(insights: JobReading, wanted: JobFilter) -> list[JobRow]:
        if wanted != JobFilter():
            whole = JobFilter(state=wanted.state, before=wanted.before, least=wanted.least, limit=1_000)
            counts.append(len(read(insights, whole)))
        return read(insights, wanted)

    monkeypatch.setattr(JobReading, "jobs", counted)
    return counts


def test_deleting_a_rare_task_by_its_short_name_reads_each_job_once_and_in_windows(
    app: App, spans: list[int], monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(stored_names, "SCAN_WINDOW", WINDOW)
    app.task(name="shop.nightly")(lambda: None).enqueue()
    charges(app, "acme", 40)
    work_off(app)
    assert app.jobs.delete_all(task="nightly") == 1
    assert max(spans) <= WINDOW + 1
    assert 41 <= sum(spans) <= 41 + WINDOW + 1, "Completing the name reads one more window."


def test_search_for_a_text_skips_jobs_that_only_have_escaped_quotes(app: App):
    """The metadata of a Celery job is JSON inside a JSON string."""
    metadata = {"__message__": {"metadata": json.dumps([{"lang": "py"}])}}
    new = [NewJob(app.ids.job(), "charge", args=json.dumps({"customer": name} | metadata)) for name in ("acme", "bolt")]
    with app._shared_store.use() as store:
        store.enqueue(new)
        assert [row.id for row in store.insights.jobs(JobFilter(mentions='acme"'))] == [new[0].id]


class SlowClock(ManualClock):
    """A clock on which each reading takes a microsecond."""

    def steady(self) -> int:
        self.advance(1)
        return super().steady()


def request(app: App, operation: AnyOperation, **params: Any) -> bulk.Changes:
    """Run an action as the HTTP API does, with time for two steps."""
    with app._shared_store.use() as store, make_shop("sqlite:///:memory:", SlowClock()) as host:
        host.ids = app.ids  # Each audit entry needs its own id.
        call = Invocation(host, store, Visitor("ann", Role.ADMIN, "python"), app.ids.job(), time_limit_us=2)
        return perform(call, operation, convert_input(params, operation.input_type))


@pytest.mark.parametrize(
    ("operation", "fails", "dry_run"),
    [(jobs.delete_many, "", False), (jobs.delete_many, "", True), (dead.delete_many, "declined", False)],
    ids=["jobs", "dry run", "dead"],
)
def test_request_that_runs_out_of_time_without_a_match_continues_at_its_cursor(
    app: App, operation: AnyOperation, fails: str, dry_run: bool
):
    charges(app, "acme", 2, fails)
    charges(app, "other", 5 * WINDOW, fails)
    work_off(app)
    answers = [request(app, operation, customer="acme", dry_run=dry_run)]
    assert (answers[0].matched, answers[0].more) == (0, True)
    while answers[-1].more and len(answers) < 10:
        answers.append(request(app, operation, customer="acme", dry_run=dry_run, cursor=answers[-1].next))
    assert (sum(answer.matched for answer in answers), answers[-1].next) == (2, None)
    assert len(app.jobs.list(customer="acme")) == (2 if dry_run else 0)


def test_cursor_of_another_action_is_refused(app: App):
    with pytest.raises(UsageError, match="another request"):
        request(app, jobs.delete_many, all=True, cursor="ready::1")


def test_purge_finds_a_rare_queue_among_many_delayed_jobs(app: App):
    for n in range(4 * WINDOW):
        app.enqueue_by_name("charge", {"customer": "acme"}, delay="1h", queue="side" if n % WINDOW == 0 else "default")
    assert app.queues["side"].purge() == 4
    assert {job.queue for job in app.jobs.walk(pending=True)} == {"default"}


def test_count_of_dead_letters_stops_at_its_cap(app: App):
    charges(app, "acme", 3 * WINDOW, "declined")
    work_off(app)
    with app._shared_store.use() as store:
        assert [matching.count_dead(store, DeadFilter(), cap) for cap in (10, 100)] == [10, 3 * WINDOW]


def test_list_of_flows_finds_a_rare_task_in_an_older_window(app: App):
    def wait(flow: Flow) -> None:
        flow.wait_for("approved")

    rare = app.task(name="rare")(wait).enqueue()
    frequent = app.task(name="frequent")(wait)
    app.enqueue_many(frequent.call() for _ in range(2 * WINDOW))
    work_off(app)
    assert [flow.id for flow in app.flows.list(task="rare")] == [rare.id]
