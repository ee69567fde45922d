"""Test that the cancel of a flow reaches its whole tree in one transaction, without any worker."""

import asyncio
from collections import Counter

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Snooze
from relet.errors import JobCancelled, JobFailed, Refused
from relet.job.outcome import Ended
from relet.testing import Harness
from tests.store.beds import Bed
from tests.store.helpers import Worker
from tests.support.purge import purge_queue
from tests.support.units import SECOND
from tests.work.flows.conftest import one_engine


class Library:
    """A book has two chapters, each a child flow that embeds three pages."""

    def __init__(self, app: App, t: Harness) -> None:
        self.app = app
        self.embedded = []

        @app.task(name="embed", queue="gpu")
        def embed(page: int) -> None:
            self.embedded.append(page)

        @app.task(name="chapter", queue="chapters")
        def chapter(flow: Flow) -> None:
            flow.run_all({page: embed.call(page) for page in range(3)})

        @app.task(name="book")
        def book(flow: Flow) -> None:
            flow.start(embed.call(99))
            flow.run_all({number: chapter.call() for number in range(2)})

        self.job = book.enqueue()
        t.run_at_most({embed: 0})

    def states(self) -> Counter:
        return Counter((job.task, job.state) for job in self.app.jobs.walk() if not job.task.endswith(".undo"))


CANCELLED = {("book", "cancelled"): 1, ("chapter", "cancelled"): 2, ("embed", "cancelled"): 6, ("embed", "ready"): 1}


@pytest.mark.parametrize("how", ["cancel", "filter", "purge"])
def test_cancel_ends_every_queued_job_of_the_tree_at_once(app: App, t: Harness, bed: Bed, how: str):
    library = Library(app, t)
    match how:
        case "cancel":
            library.job.cancel()
        case "filter":
            assert app.jobs.cancel(task="book") == 1
        case _:
            purge_queue(bed.open(), "default", "ann", 100)
    assert library.states() == CANCELLED
    t.run_until_idle()
    assert library.embedded == [99]


def test_cancel_of_one_child_flow_leaves_its_sibling_alone(app: App, t: Harness):
    library = Library(app, t)
    app.job(app.jobs.list(task="chapter")[0].id).cancel()
    t.run_until_idle()
    assert sorted(library.embedded) == [0, 1, 2, 99]


def test_dry_run_cancels_no_child(app: App, t: Harness):
    library = Library(app, t)
    before = library.states()
    assert app.jobs.cancel(task="book", dry_run=True) == 1
    assert library.states() == before


@pytest.mark.parametrize("grace", [None, 7])
def test_running_child_is_asked_to_stop_with_the_grace_of_the_cancel(app: App, t: Harness, bed: Bed, grace: int | None):
    library = Library(app, t)
    worker = Worker(bed.open(), tasks=["embed"], queues=["gpu"])
    _started, child = worker.claim(2)
    library.job.cancel(grace=grace)
    (control,) = worker.renew().controls
    assert (control.job_id, control.grace_us) == (child.job_id, (grace or 20) * SECOND)


def test_flow_that_cancels_itself_leaves_the_grace_to_the_worker(app: App, t: Harness, bed: Bed):
    @app.task(name="embed", queue="gpu")
    def embed(page: int) -> None: ...

    @app.task
    async def ingest(flow: AsyncFlow) -> None:
        pages = asyncio.ensure_future(flow.run_all({page: embed.call(page) for page in range(2)}))
        await flow.wait_for("withdrawn")
        raise Cancel(repr(pages.done()))

    job = ingest.enqueue()
    t.run_at_most({embed: 0})
    worker = Worker(bed.open(), tasks=["embed"], queues=["gpu"])
    running = worker.claim(1)[0]
    app.emit("withdrawn")
    t.run_at_most({embed: 0})
    assert job.state == "cancelled"
    assert [(control.job_id, control.grace_us) for control in worker.renew().controls] == [(running.job_id, None)]
    assert all(claim.cancel for claim in worker.claim())


def test_cancel_reaches_the_children_of_a_dead_child_flow(app: App, t: Harness):
    @app.task(name="embed", queue="gpu")
    def embed() -> None: ...

    @app.task(retry=1)
    async def chapter(flow: AsyncFlow) -> None:
        page = asyncio.ensure_future(flow.run(embed.call()))
        await flow.sleep(1)
        raise KeyError(page.done())

    @app.task
    def book(flow: Flow) -> None:
        flow.run_all({1: chapter.call()}, return_exceptions=True)
        flow.wait_for("reviewed")

    job = book.enqueue()
    t.run_at_most({embed: 0})
    t.advance(2)
    t.run_at_most({embed: 0})
    (dead,) = app.dead.list()
    assert not app.job(dead.id).cancel()
    assert app.jobs.list(task="embed")[0].state == "ready", "A retry of the dead flow needs its child."
    assert f"relet dead undo {dead.id}" in " ".join(app.why(dead.id))

    job.cancel()
    assert app.jobs.list(task="embed")[0].state == "cancelled"
    with pytest.raises(Refused, match="no longer uses this job"):
        app.dead.retry(dead.id)


@pytest.mark.parametrize("has_started", [False, True])
def test_started_child_with_undo_finishes_and_is_reversed(app: App, t: Harness, has_started: bool):
    ledger = []

    @app.task(name="charge")
    def charge() -> int:
        ledger.append("charge")
        if len(ledger) == 1:
            raise Snooze(60)
        return 1

    @app.task
    def refund(_receipt: int) -> None:
        ledger.append("refund")

    @app.task
    def order(flow: Flow) -> None:
        flow.run(charge.call(), undo=refund)

    job = order.enqueue()
    t.run_at_most({charge: int(has_started)})
    job.cancel()
    t.run_until_idle(skip_ahead=True)
    assert ledger == ["charge", "charge", "refund"] * has_started


@pytest.mark.parametrize("is_grandchild", [False, True])
def test_undo_waits_for_a_cancelled_job_that_is_still_running(app: App, t: Harness, bed: Bed, is_grandchild: bool):
    dropped = []

    @app.task
    def create_table() -> str:
        return "staging"

    @app.task
    def drop_table(name: str) -> None:
        dropped.append(name)

    @app.task(name="load", queue="gpu")
    def load() -> None: ...

    @app.task
    def load_all(flow: Flow) -> None:
        flow.run(load.call())

    @app.task
    def catalogue(flow: Flow) -> None:
        flow.step(create_table.call(), undo=drop_table)
        flow.run(load_all.call() if is_grandchild else load.call())

    job = catalogue.enqueue()
    t.run_at_most({load: 0})
    gpu = Worker(bed.open(), tasks=["load"], queues=["gpu"])
    running = gpu.take()
    job.cancel()
    for _ in range(5):
        t.run_until_idle()
        t.advance(1)
    assert dropped == []

    gpu.end(running, Ended.CANCEL)
    t.run_until_idle(skip_ahead=True)
    assert dropped == ["staging"]


@one_engine
def test_running_flow_does_not_handle_the_cancel_of_its_own_children(app: App, t: Harness):
    """The flow was claimed just before the cancel, and its worker has not heard of that yet."""
    fallbacks = []
    is_cancel_due = False

    @app.task
    def embed() -> None: ...

    @app.around_run
    def cancel_after_claim(ctx):
        if is_cancel_due and ctx.job_id == job.id:
            job.cancel()
        yield

    @app.task
    async def ingest(flow: AsyncFlow) -> None:
        pause = asyncio.ensure_future(flow.sleep(1))
        try:
            await flow.run(embed.call())
        except JobCancelled:
            await flow.step(lambda: fallbacks.append(1), name="fallback")
        await pause

    job = ingest.enqueue()
    t.run_at_most({embed: 0})
    is_cancel_due = True
    t.advance(2)
    t.run_until_idle()
    assert (job.state, fallbacks) == ("cancelled", [])


def test_child_that_a_flow_enqueues_after_its_cancel_never_starts(app: App, t: Harness, bed: Bed):
    @app.task(name="embed", queue="gpu")
    def embed() -> None: ...

    @app.task
    def ingest(flow: Flow) -> None:
        bed.open().cancel(flow.job_id.bytes, "withdrawn", "ann", 0)  # relet: ok
        flow.run(embed.call())

    job = ingest.enqueue()
    t.run_at_most({embed: 0})
    worker = Worker(bed.open(), tasks=["embed"], queues=["gpu"])
    assert job.state == "cancelled"
    assert [claim for claim in worker.claim() if claim.cancel is None] == []


def test_undo_of_a_dead_flow_without_an_undo_job_cancels_its_children(app: App, t: Harness):
    @app.task(name="embed", queue="gpu")
    def embed() -> None: ...

    @app.task(retry=1)
    async def ingest(flow: AsyncFlow) -> None:
        page = asyncio.ensure_future(flow.run(embed.call()))
        await flow.sleep(1)
        raise KeyError(page.done())

    job = ingest.enqueue()
    t.run_at_most({embed: 0})
    t.advance(2)
    t.run_at_most({embed: 0})
    undo_id = app.dead.undo(job.id)
    t.run_at_most({embed: 0})
    assert (app.job(undo_id).state, app.jobs.list(task="embed")[0].state) == ("succeeded", "cancelled")
    with pytest.raises(Refused, match="undone already"):
        app.dead.undo(job.id)


class Video:
    """A flow with a unique key and a child flow, and nothing to undo."""

    def __init__(self, app: App, t: Harness) -> None:
        self.effects = []

        @app.task(name="encode", queue="gpu", retry=1)
        def encode(revision: int) -> None:
            if revision < 0:
                raise OSError
            self.effects.append(f"encoded {revision}")

        @app.task(name="discard")
        def discard(revision: int) -> None:
            self.effects.append(f"discarded {revision}")

        @app.task(name="rendition")
        def rendition(flow: Flow, revision: int) -> None:
            flow.run(encode.call(revision))

        @app.task(name="publish", unique="video", on_conflict="supersede", on_cancel=discard, version=2)
        def publish(flow: Flow, revision: int) -> None:
            flow.run(rendition.call(revision))

        self.publish = publish
        self.run_all_but_encode = lambda: t.run_at_most({encode: 0})


def test_cancel_leaves_no_undo_job_if_the_tree_has_nothing_to_undo(app: App, t: Harness):
    video = Video(app, t)
    job = video.publish.enqueue(1)
    video.run_all_but_encode()
    job.cancel()
    assert Counter(each.state for each in app.jobs.walk()) == {"cancelled": 3}


def test_handler_and_new_run_wait_for_a_running_grandchild_but_not_for_the_old_version(app: App, t: Harness, bed: Bed):
    video = Video(app, t)
    video.publish.enqueue(1)
    video.run_all_but_encode()
    gpu = Worker(bed.open(), tasks=["encode"], queues=["gpu"])
    running = gpu.take()
    new = video.publish.enqueue(2)
    for _ in range(5):
        t.run_until_idle()
        t.advance(1)
    assert video.effects == []
    assert bed.rows("select needs from relet.job where task = 'publish.undo'") == [(None,)]

    gpu.end(running, Ended.CANCEL)
    t.run_until_idle(skip_ahead=True)
    assert (new.state, video.effects) == ("succeeded", ["discarded 1", "encoded 2"])


def test_why_advises_a_dry_run_before_the_retry_of_a_flow_that_may_be_superseded(app: App, t: Harness):
    video = Video(app, t)
    old = video.publish.enqueue(-1)
    t.run_until_idle()
    t.advance(1)
    video.publish.enqueue(2)
    t.run_until_idle()
    assert app.why(old.id)[0].endswith(f"relet dead retry {old.id} --dry-run")


def test_retry_of_a_stage_by_filter_skips_that_of_a_superseded_flow(app: App, t: Harness):
    video = Video(app, t)
    old = video.publish.enqueue(-1)
    t.run_until_idle()
    with pytest.raises(JobFailed) as failed:
        old.result(0)
    assert failed.value.kind == "OSError", "A flow has the kind of the job that made it fail."
    t.advance(1)
    video.publish.enqueue(2)
    t.run_until_idle()
    assert app.dead.retry_all(task="encode") == 0
