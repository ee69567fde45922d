"""Test that a flow's child jobs follow its priority, tags and version, and that its caught failures need no operator."""

from contextlib import suppress

import pytest

from relet import App, Context, Flow, Reject
from relet.errors import JobFailed
from relet.job.requirements import version_offers
from relet.testing import Harness
from tests.store.beds import Bed
from tests.store.helpers import Worker
from tests.work.flows.conftest import one_engine
from tests.work.flows.queries import row, steps


def children(app: App, job) -> dict:
    return {label: app.job(step.child_id.hex()) for label, step in steps(app, job).items() if step.child_id}


# ── What a child inherits ──


@one_engine
@pytest.mark.parametrize(
    ("of_flow", "of_task", "of_call", "expected"),
    [
        ("high", {}, {}, 2),
        ("low", {}, {}, 0),
        ("high", {"priority": "normal"}, {}, 1),
        ("low", {"priority": "critical"}, {}, 3),
        ("high", {"priority": "critical"}, {"priority": "low"}, 0),
        ("low", {"unique": "one"}, {}, 1),
        ("low", {"order": "line"}, {}, 1),
        ("high", {"unique": "one"}, {}, 2),
    ],
)
def test_child_has_priority_of_its_call_or_task_or_flow(app: App, t: Harness, of_flow, of_task, of_call, expected):
    @app.task(**of_task)
    def embed() -> None: ...

    @app.task
    def ingest(flow: Flow) -> None:
        flow.run(embed.options(**of_call).call())

    job = ingest.options(priority=of_flow).enqueue()
    t.run_until_idle()
    assert row(app, children(app, job)["embed"]).priority == expected


def test_grandchild_of_urgent_flow_overtakes_a_backlog_but_a_started_job_does_not(app: App, t: Harness):
    ran = []

    @app.task(queue="gpu")
    def embed(name: str) -> None:
        ran.append(name)

    @app.task
    def chapter(flow: Flow) -> None:
        flow.start(embed.call("started"))
        flow.run_all({1: embed.call("urgent")})

    @app.task
    def book(flow: Flow) -> None:
        flow.run(chapter.call())

    embed.enqueue("backlog")
    book.options(priority="high").enqueue()
    t.run_at_most({embed: 0})
    t.run_until_idle()
    assert ran == ["urgent", "backlog", "started"]


@one_engine
def test_children_see_the_tags_above_them_but_are_not_selected_by_them(app: App, t: Harness):
    @app.task
    def page(ctx: Context) -> dict[str, str]:
        return dict(ctx.tags)

    @app.task
    def chapter(flow: Flow) -> dict[str, str]:
        return flow.run(page.options(tags={"kind": "page"}).call())

    @app.task
    def book(flow: Flow) -> dict[str, str]:
        return flow.run(chapter.options(tags={"chapter": "1"}).call())

    job = book.options(tags={"owner": "ann", "kind": "book"}).enqueue()
    t.run_until_idle()
    assert job.result(0) == {"owner": "ann", "chapter": "1", "kind": "page"}
    assert [found.id for found in app.jobs.list(tags={"owner": "ann"})] == [job.id]


@pytest.mark.parametrize(
    ("versions", "claims"),
    [
        ({}, True),
        ({"book": 3, "chapter": 2}, True),
        ({"book": 11, "chapter": 2}, True),
        ({"book": 3}, True),
        ({"book": 2, "chapter": 2}, False),
        ({"book": 1}, False),
        ({"book": 3, "chapter": 1}, False),
    ],
)
@pytest.mark.parametrize("lanes", [1, 200])
def test_only_worker_with_older_version_of_a_flow_above_leaves_child_alone(
    app: App, t: Harness, bed: Bed, versions: dict[str, int], claims: bool, lanes: int
):
    @app.task(name="embed", queue="gpu")
    def embed() -> None: ...

    @app.task(name="chapter", version=2)
    def chapter(flow: Flow) -> None:
        flow.run(embed.call())

    @app.task(name="book", version=3)
    def book(flow: Flow) -> None:
        flow.run(chapter.call())

    book.enqueue()
    t.run_at_most({embed: 0})
    t.advance("3h")
    offers = [offer for name, version in versions.items() for offer in version_offers(name, version)]
    queues = ["gpu", *map(str, range(1, lanes))]
    worker = Worker(bed.open(), tasks=["embed", *versions], queues=queues, offers=offers)
    assert [claim.task for claim in worker.claim(ranks=[-1])] == ["embed"] * claims


def test_child_flow_has_its_own_version(app: App, t: Harness):
    @app.task(name="first")
    def first(flow: Flow) -> int:
        flow.sleep(1)
        return flow.version

    @app.task(name="second", version=2)
    def second(flow: Flow) -> int:
        flow.sleep(1)
        return flow.version

    @app.task(name="book", version=5)
    def book(flow: Flow) -> list[int]:
        return [flow.run(first.call()), flow.run(second.call()), flow.version]

    job = book.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert job.result(0) == [1, 2, 5]


@one_engine
def test_why_names_the_flow_whose_version_a_child_waits_for(app: App, t: Harness, bed: Bed):
    @app.task(name="embed", queue="gpu")
    def embed() -> None: ...

    @app.task(name="book", version=2)
    def book(flow: Flow) -> None:
        flow.run(embed.call())

    job = book.enqueue()
    t.run_at_most({embed: 0})
    store = bed.open()
    store.reclaim(t._worker.session_id, "it was replaced")
    Worker(store, tasks=["embed", "book"], queues=["gpu"])
    assert "Deploy a worker with version 2 or later" in " ".join(app.why(children(app, job)["embed"].id))


def test_children_create_no_batch_and_no_undo_job(app: App, t: Harness, bed: Bed):
    @app.task
    def embed(n: int) -> None: ...

    @app.task
    def ingest(flow: Flow) -> None:
        flow.run(embed.call(0), name="first")
        flow.run_all({n: embed.call(n) for n in range(3)})
        flow.wait_for("reviewed")

    job = ingest.enqueue()
    t.run_until_idle()
    counts = {
        table: bed.rows(f"select count(*) from relet.{table}")[0][0] for table in ("job", "batch", "member", "edge")
    }
    assert counts == {"job": 5, "batch": 0, "member": 0, "edge": 0}
    assert app.jobs.list(search=f"batch:{job.id}") == []


# ── Failures ──


@pytest.mark.parametrize(
    ("error", "kind"), [(ValueError("no page 3"), "ValueError"), (Reject("corrupt"), "Reject"), (OSError(), "OSError")]
)
def test_failed_job_tells_the_kind_of_its_error(app: App, t: Harness, error: Exception, kind: str):
    @app.task(retry=1)
    def parse() -> None:
        raise error

    @app.task
    def ingest(flow: Flow) -> str:
        try:
            flow.run(parse.call())
        except JobFailed as failed:
            flow.sleep(1)
            return failed.kind
        return ""

    job, alone = ingest.enqueue(), parse.enqueue()
    t.run_until_idle(skip_ahead=True)
    with pytest.raises(JobFailed) as raised:
        alone.result(0)
    assert (job.result(0), raised.value.kind) == (kind, kind)


class Pipeline:
    """A flow that catches whatever its `stage` raises, and then waits for a review."""

    def __init__(self, app: App) -> None:
        @app.task(name="parse", retry=1)
        def parse(error: str) -> None:
            raise {"corrupt": ValueError(), "bug": NameError()}[error]

        @app.task(name="remove")
        def remove(_result: None) -> None: ...

        @app.task(name="chapter")
        def chapter(flow: Flow, error: str) -> None:
            flow.run(parse.call(error))

        stages = {
            "run": lambda flow: flow.run(parse.call("corrupt")),
            "run_all": lambda flow: flow.run_all({n: parse.call("corrupt") for n in range(2)}),
            "child flow": lambda flow: flow.run(chapter.call("corrupt")),
            "bug": lambda flow: flow.run(parse.call("bug")),
            "bug in child flow": lambda flow: flow.run(chapter.call("bug")),
            "undo": lambda flow: flow.run(parse.call("corrupt"), undo=remove),
            "collected": lambda flow: flow.run_all({1: parse.call("corrupt")}, return_exceptions=True),
        }

        @app.task(name="ingest")
        def ingest(flow: Flow, stage: str) -> None:
            with suppress(JobFailed):
                stages[stage](flow)
            if flow.wait_for("reviewed") == "again":
                flow.again("collected")

        self.ingest = ingest


def open_letters(app: App) -> list[str]:
    return sorted(letter.task for letter in app.dead.list())


@pytest.mark.parametrize(
    ("stage", "while_waiting", "afterwards"),
    [
        ("run", ["parse"], []),
        ("run_all", ["parse", "parse"], []),
        ("child flow", ["chapter", "parse"], []),
        ("bug", ["parse"], ["parse"]),
        ("bug in child flow", ["chapter", "parse"], ["chapter", "parse"]),
        ("undo", ["parse"], ["parse"]),
        ("collected", ["parse"], ["parse"]),
    ],
)
def test_caught_failure_is_resolved_when_the_flow_succeeds(app: App, t: Harness, stage, while_waiting, afterwards):
    job = Pipeline(app).ingest.enqueue(stage)
    t.run_until_idle()
    assert open_letters(app) == while_waiting
    app.emit("reviewed")
    t.run_until_idle()
    assert (job.state, open_letters(app)) == ("succeeded", afterwards)


@one_engine
def test_resolution_names_the_flow_and_keeps_an_operators_note(app: App, t: Harness, bed: Bed):
    job = Pipeline(app).ingest.enqueue("run_all")
    t.run_until_idle()
    app.dead.resolve(children(app, job)["parse[0]"].id, note="asked the customer")
    app.emit("reviewed")
    t.run_until_idle()
    assert sorted(bed.rows("select notes from relet.dead")) == [("asked the customer",), (f"caught by flow {job.id}",)]


@one_engine
def test_caught_failure_is_resolved_when_a_round_ends(app: App, t: Harness):
    job = Pipeline(app).ingest.enqueue("run")
    t.run_until_idle()
    (first,) = app.dead.list()
    app.emit("reviewed", "again")
    t.run_until_idle()
    assert job.state == "scheduled"
    assert [letter.id != first.id for letter in app.dead.list()] == [True]


@one_engine
def test_caught_failure_stays_open_if_the_flow_is_cancelled(app: App, t: Harness):
    job = Pipeline(app).ingest.enqueue("run")
    t.run_until_idle()
    job.cancel()
    t.run_until_idle()
    assert open_letters(app) == ["parse"]
