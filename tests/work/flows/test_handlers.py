"""The options `on_failure` and `on_cancel` run a task once for each bad end of a job, and never after a later run."""

from collections.abc import Callable
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from relet import App, Cancel, Context, Flow, Job, Reject, Retry, Routine, State, Task, chain
from relet.app.tasks.handlers import HandlerJobs
from relet.errors import DefinitionError, Refused, UsageError
from relet.runtime.clock import HOUR
from relet.testing import Harness, relet_test
from tests.store.beds import Bed


class Documents:
    """A task with both handlers. `log` has what they all did, and `failing` the names of those that fail."""

    def __init__(self, app: App, **options) -> None:
        self.log: list[str] = []
        self.failing: set[str] = set()

        def act(name: str, revision: int) -> None:
            if name in self.failing:
                raise RuntimeError(f"{name} is broken")
            self.log.append(f"{name} {revision}")

        @app.task(name="failed", queue="handlers", retry=Retry(2, first="1m", jitter=False))
        def failed(revision: int) -> None:
            act("failed", revision)

        @app.task(name="cancelled", queue="handlers")
        def cancelled(document: int, revision: int) -> None:
            act("cancelled", revision)

        @app.task(name="index", **{"retry": Retry(2, first="1s"), **options}, on_failure=failed, on_cancel=cancelled)
        def index(document: int, revision: int) -> None:
            act("indexed", revision)

        self.failed = failed
        self.cancelled = cancelled
        self.index = index

    def dead_job(self, t: Harness, revision: int = 1) -> Job:
        """Return a job that has just died. Its handler is enqueued, but has not begun."""
        self.failing.add("indexed")
        job = self.index.options(max_attempts=1).enqueue(7, revision)
        t.run_at_most({self.failed: 0})
        self.failing.remove("indexed")
        assert job.state is State.DEAD
        return job


@pytest.fixture
def docs(app: App) -> Documents:
    return Documents(app)


def other_task(app: App, name: str = "other") -> Task:
    @app.task(name=name)
    def other() -> None:
        raise Reject("no")

    return other


# ── Every bad end ──


def runs_out_of_attempts(app: App, t: Harness, docs: Documents) -> Job:
    docs.failing.add("indexed")
    return docs.index.enqueue(7, 1)


def crashes_its_workers(app: App, t: Harness, docs: Documents) -> Job:
    job = docs.index.enqueue(7, 1)
    while job.state is not State.DEAD:
        t.crash(docs.index, at="claim")
    return job


def passes_its_deadline(app: App, t: Harness, docs: Documents) -> Job:
    job = docs.index.options(deadline="1m").enqueue(7, 1)
    t.advance("2m")
    return job


def is_interrupted_with_one_attempt(app: App, t: Harness, docs: Documents) -> Job:
    job = docs.index.options(max_attempts=1).enqueue(7, 1)
    t.crash(docs.index, at="claim")
    return job


def expires(app: App, t: Harness, docs: Documents) -> Job:
    job = docs.index.options(expires="1m").enqueue(7, 1)
    t.advance("2m")
    return job


def is_cancelled(app: App, t: Harness, docs: Documents) -> Job:
    job = docs.index.enqueue(7, 1)
    job.cancel()
    job.cancel()
    return job


def is_purged(app: App, t: Harness, docs: Documents) -> Job:
    job = docs.index.enqueue(7, 1)
    app.queues["default"].purge()
    return job


def loses_its_parent(app: App, t: Harness, docs: Documents) -> Job:
    return docs.index.options(after=other_task(app).enqueue()).enqueue(7, 1)


def loses_its_flow(app: App, t: Harness, docs: Documents) -> Job:
    @app.task(name="ingest")
    def ingest(flow: Flow) -> None:
        flow.run(docs.index.call(7, 1))

    parent = ingest.enqueue()
    t.run_at_most({docs.index: 0})
    parent.cancel()
    t.run_at_most({docs.index: 0})
    return t.assert_enqueued(docs.index)


ENDS = {
    runs_out_of_attempts: "failed",
    crashes_its_workers: "failed",
    passes_its_deadline: "failed",
    is_interrupted_with_one_attempt: "failed",
    expires: "cancelled",
    is_cancelled: "cancelled",
    is_purged: "cancelled",
    loses_its_parent: "cancelled",
    loses_its_flow: "cancelled",
}


@pytest.mark.parametrize("end", ENDS, ids=lambda end: end.__name__)
def test_bad_end_runs_its_handler_once(app: App, t: Harness, bed: Bed, docs: Documents, end: Callable):
    job = end(app, t, docs)

    t.play("2h")

    assert job.state is {"failed": State.DEAD, "cancelled": State.CANCELLED}[ENDS[end]]
    assert docs.log == [f"{ENDS[end]} 1"]
    assert bed.rows("select job_id from relet.end_notice") == []


def test_success_and_failed_attempt_start_no_handler(t: Harness, docs: Documents):
    docs.failing.add("indexed")
    docs.index.enqueue(7, 1)
    t.run_until_idle()
    docs.failing.clear()

    t.play("1h")

    assert docs.log == ["indexed 1"]


def test_each_further_death_runs_the_handler_again(app: App, t: Harness, docs: Documents):
    job = runs_out_of_attempts(app, t, docs)
    t.play("1h")

    app.dead.retry(job.id)
    t.play("1h")

    assert docs.log == ["failed 1", "failed 1"]


def test_flow_stays_retryable_after_its_handler(app: App, t: Harness, docs: Documents):
    @app.task(name="ingest", on_failure=docs.failed, max_attempts=1)
    def ingest(flow: Flow, revision: int) -> None:
        flow.step(lambda: docs.log.append("parsed"), name="parse")
        if docs.failing:
            raise KeyError(revision)

    docs.failing.add("ingest")
    job = ingest.enqueue(3)
    t.play("2h")
    docs.failing.clear()
    app.dead.retry(job.id)
    t.run_until_idle()

    assert (job.state, docs.log) == (State.SUCCEEDED, ["parsed", "failed 3"])


def test_direct_call_in_a_flow_keeps_its_handler(app: App, t: Harness, docs: Documents):
    @app.task(name="ingest")
    def ingest(flow: Flow) -> None:
        docs.index(7, 1)

    docs.failing.add("indexed")
    ingest.enqueue()
    t.play("1h")

    assert docs.log == ["failed 1"]


def test_item_of_chunk_has_its_own_handler(app: App, t: Harness, docs: Documents):
    @app.chunk_task(name="embed", on_failure=docs.failed)
    def embed(revision: list[int]) -> list[Exception | None]:
        return [Reject("odd") if each % 2 else None for each in revision]

    for revision in range(4):
        embed.enqueue(revision)
    t.play("1m")

    assert sorted(docs.log) == ["failed 1", "failed 3"]


def test_routine_has_a_handler(app: App):
    @app.task(name="page")
    def page() -> None: ...

    @app.routine(name="nightly", every="1d", on_failure=page)
    def nightly() -> None:
        raise Reject("no")

    with relet_test(app) as t:
        t.play("1h")

        assert t.result(page).ok


def test_routine_class_may_have_a_method_with_the_name_of_a_handler(app: App):
    page = other_task(app)

    class Nightly(Routine):
        every = "1d"
        on_cancel = page

        def run(self, ctx: Context) -> None: ...
        def on_failure(self) -> None: ...

    app.routine(Nightly)

    assert [task._spec.handlers for task in app.tasks.values()] == [{}, {"cancelled": "other"}]


def test_job_from_a_sender_without_the_code_gets_its_handler_before_it_starts(app: App, t: Harness, docs: Documents):
    del app.tasks["index"]
    job = app.enqueue_by_name("index", {"document": 7, "revision": 1})
    app.tasks["index"] = docs.index
    t.run_at_most({docs.index: 1})
    assert docs.log == []

    while job.state is not State.DEAD:
        t.crash(docs.index, at="claim")
    t.run_until_idle()

    assert docs.log == ["failed 1"]


# ── What a handler gets ──


def test_handler_gets_arguments_customer_headers_and_ended_job(app: App, t: Harness):
    seen = []

    @app.around_enqueue
    def add_request_id(enqueue):
        enqueue.headers["request"] = "r1"
        yield

    @app.task(name="tell", queue="mail")
    def tell(ctx: Context, at: datetime, urgent: bool = False, channel: str = "mail") -> None:
        (ended,) = ctx.parents
        error = app.job(ended.id).info().error
        seen.append((at, at.tzinfo, urgent, ctx.customer, ctx.headers["request"], ended.id, ended.outcome, error))
        assert ctx.tags == {"shop": "north"}

    @app.task(name="book", customer="{account}", on_cancel=tell)
    def book(account: str, until: datetime, at: datetime, urgent: bool = False) -> None:
        raise Cancel("sold out")

    at = datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Oslo"))
    tagged = book.options(priority="high", tags={"shop": "north"})
    job = tagged.enqueue("acme", datetime(2031, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo")), at, urgent=True)
    t.run_until_idle()

    assert seen == [(at, at.tzinfo, True, "acme", "r1", job.id, "cancelled", "sold out")]
    info = t.assert_enqueued(tell).info()
    assert (info.state, info.queue, info.priority, info.tags) == (State.SUCCEEDED, "mail", job.info().priority, {})


def takes_unknown(order: int) -> None: ...
def takes_other_type(document: str) -> None: ...
def lacks_default(page: int) -> None: ...
def has_other_default(page: int = 2) -> None: ...
def fits(document: int, page: int = 1, extra: str = "") -> None: ...


@pytest.mark.parametrize(
    ("handler", "message"),
    [
        (lambda app: app.task(takes_unknown), "parameter 'order: int', which the task lacks.*among: document, page"),
        (lambda app: app.task(takes_other_type), "'document: str', but the task has 'document: int'"),
        (lambda app: app.task(lacks_default), "needs the default of 'page: int = 1'"),
        (lambda app: app.task(has_other_default), "needs the default of 'page: int = 1'"),
        (lambda app: fits, "is not a task"),
        (lambda app: App("sqlite:///:memory:").task(fits), "another app"),
        (lambda app: app.task(fits).options(queue="other"), r"copy from options\(\)"),
        (lambda app: app.task(unique="{document}")(fits), "has a unique key"),
    ],
)
@pytest.mark.parametrize("option", ["on_failure", "on_cancel"])
def test_unfit_handler_is_refused_at_the_declaration(app: App, option: str, handler: Callable, message: str):
    def index(document: int, page: int = 1) -> None: ...

    with pytest.raises(DefinitionError, match=f"{option}=.*{message}"):
        app.task(name="index", **{option: handler(app)})(index)

    assert "index" not in app.tasks


def test_chain_is_refused_if_the_handler_needs_its_previous_result(app: App, t: Harness, docs: Documents):
    with pytest.raises(UsageError, match="its handler cancelled has the parameter 'document'"):
        chain(other_task(app).call(), docs.index.partial(1)).enqueue()


# ── Later runs ──


def test_retry_drops_a_handler_that_has_not_begun(app: App, t: Harness, docs: Documents):
    job = docs.dead_job(t)

    app.dead.retry(job.id)
    t.play("1h")

    assert docs.log == ["indexed 1"]
    assert t.assert_enqueued(docs.failed).state is State.CANCELLED


def test_retry_drops_a_handler_that_is_not_enqueued_yet(app: App, t: Harness, docs: Documents):
    job = docs.index.enqueue(7, 1)
    while job.state is not State.DEAD:
        t.crash(docs.index, at="claim")

    app.dead.retry(job.id)
    t.play("1h")

    assert docs.log == ["indexed 1"]
    assert t.enqueued(docs.failed) == []


def test_retry_waits_for_a_handler_that_has_begun(app: App, t: Harness, docs: Documents):
    job = docs.dead_job(t)
    docs.failing.add("failed")
    t.run_until_idle()
    docs.failing.clear()

    app.dead.retry(job.id)
    t.play("50s")
    assert (job.state, docs.log) == (State.WAITING, [])
    t.play("10s")

    assert docs.log == ["failed 1", "indexed 1"]


def test_restored_dependent_drops_its_handler(app: App, t: Harness, docs: Documents):
    parent = docs.dead_job(t)
    docs.index.options(after=parent).enqueue(7, 2)
    t.run_at_most({docs.failed: 0, docs.cancelled: 0})
    t.assert_enqueued(docs.cancelled)

    app.dead.retry(parent.id, dependents=True)
    t.play("1h")

    assert docs.log == ["indexed 1", "indexed 2"]


def test_undo_of_a_retry_brings_the_dropped_handler_back(app: App, t: Harness, docs: Documents):
    job = docs.dead_job(t)
    action = app.bulk.start("retry", task="index")
    assert job.state is State.READY

    app.bulk.undo(action.id)
    t.play("1h")

    assert (job.state, docs.log) == (State.DEAD, ["failed 1"])


def test_dead_handler_cannot_be_retried_after_its_job(app: App, t: Harness, docs: Documents):
    job = docs.dead_job(t)
    docs.failing.add("failed")
    t.play("1h")
    docs.failing.clear()
    app.dead.retry(job.id)
    t.run_until_idle()

    with pytest.raises(Refused, match="which has been retried since"):
        app.dead.retry(t.assert_enqueued(docs.failed).id)

    assert docs.log == ["indexed 1"]


def test_retry_of_a_job_with_its_dead_handler_runs_the_job_last(app: App, t: Harness, docs: Documents):
    docs.dead_job(t)
    docs.failing.add("failed")
    t.play("1h")
    docs.failing.clear()

    app.dead.retry_all()
    t.run_until_idle()

    assert docs.log == ["failed 1", "indexed 1"]


@pytest.mark.parametrize("on_conflict", ["existing", "replace", "supersede"])
def test_later_job_with_the_key_waits_for_the_handler(app: App, t: Harness, on_conflict: str):
    docs = Documents(app, unique="{document}", on_conflict=on_conflict)
    docs.dead_job(t)

    newer = docs.index.enqueue(7, 2)
    docs.index.enqueue(8, 3)
    t.run_at_most({docs.failed: 0})
    assert (newer.state, docs.log) == (State.WAITING, ["indexed 3"])
    t.run_until_idle()

    assert docs.log == ["indexed 3", "failed 1", "indexed 2"]


def test_later_job_with_the_key_waits_for_a_handler_that_is_not_enqueued_yet(app: App, t: Harness):
    docs = Documents(app, unique="{document}", on_conflict="supersede")
    app.queues["handlers"].close()
    docs.index.enqueue(7, 1)
    docs.index.enqueue(7, 2)

    t.play("1m")
    assert docs.log == []
    app.queues["handlers"].resume()
    t.play("1m")

    assert docs.log == ["cancelled 1", "indexed 2"]


def test_retry_by_filter_skips_the_handler_of_a_superseded_job(app: App, t: Harness):
    docs = Documents(app, unique="{document}")
    docs.dead_job(t)
    docs.failing.add("failed")
    docs.index.enqueue(7, 2)
    t.play("1h")
    docs.failing.clear()

    app.dead.retry_all(task="failed")
    t.run_until_idle()

    assert docs.log == ["indexed 2"]


def test_handler_that_waits_for_a_later_run_is_not_waited_for(app: App, t: Harness):
    log = []

    @app.task(name="again")
    def again(flow: Flow) -> None:
        flow.run(index.call(2))

    @app.task(name="index", unique="one", on_failure=again)
    def index(revision: int) -> None:
        if revision == 1:
            raise Reject("no")
        log.append(revision)

    index.enqueue(1)
    t.play("1m")

    assert (log, t.result(again).ok) == ([2], True)


# ── Operators ──


def test_preview_counts_handlers_and_starts_none(app: App, t: Harness, docs: Documents):
    first = docs.index.enqueue(7, 1)
    docs.index.options(after=first, queue="later").enqueue(7, 2)
    other_task(app).enqueue()

    preview = app.bulk.preview("cancel", queue="default")
    t.run_until_idle()

    assert "This starts the on_cancel handler of 2 jobs." in preview.effects
    assert docs.log == ["indexed 1", "indexed 2"]


def test_preview_of_a_retry_counts_the_handlers_that_it_drops(app: App, t: Harness, docs: Documents):
    docs.dead_job(t)

    preview = app.bulk.preview("retry", task="index")
    t.run_until_idle()

    assert "This cancels 1 unstarted handler." in preview.effects
    assert docs.log == ["failed 1"]


def test_cancel_by_filter_spares_handlers_unless_it_names_their_task(app: App, t: Harness, docs: Documents):
    docs.dead_job(t)

    assert app.jobs.cancel(queue="handlers") == 0
    assert app.jobs.cancel(task="failed") == 1


def test_deletion_starts_no_handler(app: App, t: Harness, docs: Documents):
    job = is_cancelled(app, t, docs)

    app.jobs.delete(job.id)
    t.play("1h")

    assert docs.log == []


def test_erasure_starts_no_handler_and_leaves_no_trace(app: App, t: Harness, bed: Bed):
    docs = Documents(app, customer="{document}", unique="{document}:{revision}")

    @app.task(name="ingest", customer="{document}", on_cancel=docs.cancelled)
    def ingest(flow: Flow, document: int, revision: int) -> None:
        flow.run(docs.index.options(customer=False).call(document, revision))

    docs.dead_job(t)
    ingest.enqueue(7, 2)
    t.run_at_most({docs.failed: 0, docs.index: 0})
    docs.index.options(after=docs.index.enqueue(7, 3)).enqueue(7, 4)
    docs.index.enqueue(8, 5).cancel()

    assert not any("handler" in effect for effect in app.customers.erase("7", dry_run=True).effects)
    app.customers.erase("7")
    t.play("1h")

    assert app.customers.erase("7").done
    assert docs.log == ["cancelled 5"]
    assert bed.rows("select key from relet.handler") == [("8:5",)]


def test_erasure_starts_no_handler_for_a_job_that_was_running(app: App, t: Harness):
    docs = Documents(app, customer="{document}")
    job = docs.index.enqueue(7, 1)
    claim = t._worker.claim(["index"])

    app.customers.erase("7")
    t._store.end_session(t._worker.session_id, "killed")
    t.play("1h")

    assert (claim.job_id, job.state, docs.log) == (job.id.bytes, State.CANCELLED, [])


def test_flow_that_an_erasure_spares_keeps_its_handler(app: App, t: Harness, docs: Documents):
    @app.task(name="refund")
    def refund(receipt: str) -> None: ...

    @app.task(name="charge")
    def charge() -> str:
        return "receipt"

    @app.task(name="bill", customer="{document}", on_cancel=docs.cancelled)
    def bill(flow: Flow, document: int, revision: int) -> None:
        flow.step(charge.call(), undo=refund)
        flow.sleep("1d")

    job = bill.enqueue(7, 1)
    t.run_until_idle()
    assert not app.customers.erase("7").done

    job.cancel()
    t.run_until_idle()

    assert docs.log == ["cancelled 1"]


# ── Workers with other code, and retention ──


def test_worker_without_the_handler_leaves_it_to_others_for_an_hour(app: App, t: Harness, docs: Documents):
    is_cancelled(app, t, docs)
    without_code = HandlerJobs({}, app.ids)
    assert t._store.consume_end_notices(without_code, 10).consumed == 0

    t.advance("1h")
    assert t._store.consume_end_notices(without_code, 10).consumed == 1
    t.run_until_idle()

    assert docs.log == ["cancelled 1"]


def test_notices_that_are_left_do_not_hide_later_ones(app: App, t: Harness, docs: Documents):
    for _ in range(2):
        is_cancelled(app, t, docs)
    app.task(name="later", on_cancel=app.task(name="known")(fits))(fits).enqueue(7).cancel()
    builder = HandlerJobs({"known": app.tasks["known"]}, app.ids)

    first = t._store.consume_end_notices(builder, 2)

    assert (first.consumed, t._store.consume_end_notices(builder, 2, first.position)) == (0, (1, None))


def test_renamed_handler_runs_for_older_jobs(app: App, t: Harness, docs: Documents):
    is_cancelled(app, t, docs)
    del app.tasks["index"], app.tasks["cancelled"]
    renamed = app.task(name="renamed")(fits)
    app.task(name="index", on_cancel=renamed)(docs.index.fn)

    t.run_until_idle()

    assert t.result(renamed, document=7).ok


def test_retention_keeps_a_job_until_its_handler_has_run(app: App, t: Harness, bed: Bed, docs: Documents):
    job = is_cancelled(app, t, docs)
    t.advance("5d")

    t._store.prune(HOUR, HOUR, 100)
    t.run_at_most({docs.cancelled: 0})
    t._store.prune(HOUR, HOUR, 100)
    assert job.state is State.CANCELLED
    t.run_until_idle()
    t.advance("5d")
    for _ in range(2):
        t._store.prune(HOUR, HOUR, 100)

    assert docs.log == ["cancelled 1"]
    assert bed.rows("select id from relet.job union all select job_id from relet.handler") == []
