"""Every question about a flow reads its whole tree, and many flows can be retried from one step."""

import asyncio
import json
import re
from decimal import Decimal
from html import unescape

import pytest
from starlette.testclient import TestClient

from relet import App, AsyncFlow, Context, Flow, JobFailed, Reject
from relet.errors import NotFound, UsageError
from relet.records import StateCounts
from tests.support.actions import work_until_idle
from tests.support.commands import command_json, run_command
from tests.support.forms import PAGES, asks, confirm, main_text, submit


class Library:
    """A book is a flow of chapters, and a chapter is a flow of pages."""

    def __init__(self, app: App) -> None:
        self.torn: set[int] = set()
        self.effects: list[str] = []

        @app.task(name="page")
        def page(ctx: Context, n: int) -> None:
            ctx.cost("0.1")
            if n in self.torn:
                raise Reject("It is torn")

        @app.task(name="chapter")
        def chapter(flow: Flow, first: int) -> None:
            flow.run_all({n: page.call(n) for n in range(first, first + 12)}, return_exceptions=True)
            flow.wait_for(f"read:{first}", timeout="1d")

        @app.task(name="cover")
        def cover(ctx: Context) -> None:
            ctx.cost("5")

        @app.task(name="book")
        def book(flow: Flow) -> None:
            flow.step(cover.call())
            flow.start(page.call(-1))
            flow.run_all({first: chapter.call(first) for first in (0, 100)})

        @app.task(name="charge")
        def charge() -> int:
            self.effects.append("charge")
            return 1

        @app.task(name="refund")
        def refund(_receipt: int) -> None:
            self.effects.append("refund")

        @app.task(name="order")
        def order(flow: Flow) -> None:
            flow.step(charge.call(), undo=refund)
            flow.wait_for("approved", timeout="1d")

        @app.task(name="purchase")
        def purchase(flow: Flow) -> None:
            flow.run(order.call())

        @app.task(name="mark_failed")
        def mark_failed(n: int) -> None:
            self.effects.append(f"failed {n}")

        @app.task(name="ingest")
        def ingest(flow: Flow, n: int, with_purchase: bool = False) -> None:
            if with_purchase:
                flow.run(purchase.call())
            try:
                flow.run(page.call(n))
            except JobFailed:
                flow.step(mark_failed.call(n))
                raise

        self.page, self.book, self.purchase, self.ingest = page, book, purchase, ingest


@pytest.fixture
def app(shared_url):
    with App(shared_url) as made:
        yield made


@pytest.fixture
def library(app):
    return Library(app)


@pytest.fixture
def site(app):
    with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as client:
        yield client


@pytest.fixture
def book(app, library):
    """A book whose chapters wait for an event. One of its 24 pages is dead."""
    library.torn = {3}
    job = library.book.enqueue()
    work_until_idle(app)
    return job


# ── The tree ──


def test_tree_counts_jobs_at_any_depth_and_adds_up_their_cost(app, book):
    tree = book.tree()
    assert tree.tasks == {
        "chapter": StateCounts(scheduled=2, total=2),
        "page": StateCounts(succeeded=23, dead=1, total=24),
    }
    assert (tree.state, tree.jobs) == ("scheduled", StateCounts(scheduled=2, succeeded=23, dead=1, total=26))
    assert (tree.cost, book.cost) == ({"USD": Decimal("7.4")}, {"USD": 5})
    assert asyncio.run(book.atree()) == tree


def test_tree_shows_a_retried_child_at_once(app, book):
    app.dead.retry_all(search=f"tree:{book.id}")
    assert book.tree().tasks["page"] == StateCounts(succeeded=23, ready=1, total=24)


def test_deleted_child_still_counts_as_succeeded(app, book):
    for first in (0, 100):
        app.emit(f"read:{first}")
    work_until_idle(app)
    app.jobs.delete(app.jobs.list(task="page", args={"n": 5})[0].id)
    tree = book.tree()
    assert (tree.jobs.succeeded, tree.cost) == (25, {"USD": Decimal("7.3")})


def test_plain_job_has_an_empty_tree_and_its_own_cost(app, library):
    job = library.page.enqueue(1)
    work_until_idle(app)
    assert (job.tree().tasks, job.tree().cost) == ({}, job.cost)
    app.jobs.delete(job.id)
    with pytest.raises(NotFound):
        job.tree()


def test_command_route_and_page_show_the_same_tree(app, book, site, capsys):
    answer = site.get(f"/api/v1/jobs/{book.id}/tree").json()
    assert answer == command_json("flows", "tree", book.id, "--url", app.url)
    assert (answer["tasks"]["page"]["succeeded"], answer["cost"]) == (23, {"USD": "7.4"})
    for command in (("tree",), ("watch", "--once")):
        assert run_command("flows", *command, book.id, "--url", app.url) == 0
        assert "page 0 23 1 24 cost: $7.40" in " ".join(capsys.readouterr().out.split())
    assert "$7.40 Task Scheduled Succeeded Dead Total chapter 2 0 0 2 page 0 23 1 24" in main_text(
        site.get(f"{PAGES}/jobs/{book.id}")
    )


def test_pages_lead_to_the_children_and_to_no_batch(app, book, site):
    (chapter,) = app.jobs.list(task="chapter", args={"first": 0})
    page = site.get(f"{PAGES}/jobs/{chapter.id}").text
    assert "/batches/" not in page
    links = [unescape(link) for link in re.findall(r'href="([^"]*q=tree[^"]*)"', page)]
    listed = [len(set(re.findall(r'/jobs/([0-9a-f-]{36})"', site.get(link).text))) for link in links]
    assert listed == [12, 11, 1, 12]  # The fan-out's row, and then the succeeded, the dead and all pages.


def test_search_finds_the_jobs_below_a_flow(app, book):
    assert len(app.jobs.list(search=f"tree:{book.id}")) == 26
    assert [job.args for job in app.jobs.list(task="page", search=f"-tree:{book.id}")] == [{"n": -1}]


def test_search_of_a_tree_pages_through_it_among_other_jobs(app, library):
    app.enqueue_many(library.page.call(n) for n in range(30))
    job = library.book.enqueue()
    work_until_idle(app)
    app.enqueue_many(library.page.call(n) for n in range(30))
    found = []
    while page := app.jobs.list(search=f"tree:{job.id}", limit=2, before=found[-1].id if found else None):
        found += page
    assert len({each.id for each in found}) == len(found) == 26
    assert app.jobs.list(search=f"tree:{found[0].id} task:book") == []


def test_list_of_flows_shows_roots_unless_it_is_filtered(app, library, book, site):
    tagged = library.ingest.options(tags={"note": '}"', "flow": book.id.hex}).enqueue(1)
    work_until_idle(app)
    assert [flow.id for flow in app.flows.list(finished=True)] == [tagged.id, book.id]
    for query in ({"task": "chapter"}, {"waiting_for": "read:*"}, {"search": f"tree:{book.id}"}):
        assert [flow.task for flow in app.flows.list(**query)] == ["chapter"] * 2
    assert "Active or failed 1 Waiting for an event 2 All 2" in main_text(site.get(f"{PAGES}/flows"))


# ── Previews ──


def test_run_again_names_a_charge_in_a_child_flow(app, library, site):
    job = library.purchase.enqueue()
    work_until_idle(app)
    job.cancel()
    work_until_idle(app)
    assert job.tree().tasks["order.undo"].succeeded == 1
    question = submit(site, "jobs.run-again", id=str(job.id))
    assert asks(question)
    assert "In order, charge will run again" in main_text(question).replace("`", "")
    assert library.effects == ["charge", "refund"]
    confirm(site, question)
    work_until_idle(app)
    assert library.effects == ["charge", "refund", "charge"]


def test_undo_of_a_dead_flow_names_the_refund_in_a_child_flow(app, library, site):
    @app.task(name="both", max_attempts=1)
    async def both(flow: AsyncFlow) -> None:
        await asyncio.gather(flow.run(library.purchase.call()), flow.run(library.page.call(3)))

    library.torn = {3}
    job = both.enqueue()
    work_until_idle(app)
    assert (job.state, library.effects) == ("dead", ["charge"])
    question = submit(site, "dead.undo", id=str(job.id))
    assert "charge will be reversed by refund" in main_text(question).replace("`", "")


# ── Retrying many flows from a step ──


@pytest.fixture
def outage(app, library):
    """Three flows that have recorded their failure, whose cause has been fixed since."""
    library.torn = {0, 1, 2}
    jobs = [library.ingest.enqueue(n) for n in range(3)]
    work_until_idle(app)
    library.torn = set()
    return jobs


def states(app, jobs):
    work_until_idle(app)
    return [job.state for job in jobs]


def test_command_names_the_steps_and_needs_a_confirmation(app, outage, capsys):
    command = ("dead", "retry", "--all", "--from", "mark_failed", "--url", app.url)
    assert run_command(*command, "--no-input") == 2
    assert "In ingest, `mark_failed` can run a second time" in capsys.readouterr().err
    assert states(app, outage) == ["dead"] * 3
    assert run_command(*command, "--yes", "--json") == 0
    assert [change["id"] for change in json.loads(capsys.readouterr().out)["changes"]] == [
        str(job.id) for job in outage
    ]
    assert states(app, outage) == ["succeeded"] * 3


def test_python_and_http_retry_the_matching_flows(app, outage, site):
    request = {"task": "ingest", "step": "mark_failed", "dry_run": True}
    preview = site.post("/api/v1/dead/retry-from", json=request).json()
    assert (preview["matched"], preview["done"]) == (3, 0)
    assert any("`mark_failed` can run a second time" in effect for effect in preview["effects"])
    assert app.dead.retry_all_from("mark_failed", search="args.n:1") == 1
    assert states(app, outage) == ["dead", "succeeded", "dead"]
    assert site.post("/api/v1/dead/retry-from", json=request | {"dry_run": False}).json()["done"] == 2
    assert states(app, outage) == ["succeeded"] * 3
    with pytest.raises(UsageError, match="needs a filter"):
        app.dead.retry_all_from("mark_failed")


def test_filter_skips_resolved_flows_and_those_without_the_step(app, outage):
    app.dead.resolve(outage[0].id)
    assert app.dead.retry_all_from("no_such_step", task="ingest") == 0
    assert app.dead.retry_all_from("mark_failed", task="ingest") == 2
    assert states(app, outage) == ["dead", "succeeded", "succeeded"]


def test_flow_that_was_revived_meanwhile_is_not_restarted(app, library, site):
    job = library.book.enqueue()
    work_until_idle(app)
    request = {"ids": [str(job.id)], "step": "cover"}
    (refused,) = site.post("/api/v1/dead/retry-from", json=request).json()["refused"]
    assert refused["why"] == "it is no longer a dead letter"


def test_preview_names_the_steps_of_child_flows_that_repeat(app, library, site):
    library.torn = {0}
    job = library.ingest.enqueue(0, with_purchase=True)
    work_until_idle(app)
    app.emit("approved")
    assert states(app, [job]) == ["dead"]
    request = {"step": "purchase", "dry_run": True}
    for path, selection in (("/dead/retry-from", {"task": "ingest"}), (f"/dead/{job.id}/retry-from", {})):
        effects = site.post(f"/api/v1{path}", json=request | selection).json()["effects"]
        assert "In order, `charge` can run a second time" in " ".join(effects)


def test_flows_that_recorded_the_failure_at_two_levels_are_retried_from_the_child(app, library, caplog):
    @app.task(name="upload")
    def upload(flow: Flow) -> None:
        try:
            flow.run(library.ingest.call(0))
        except JobFailed:
            flow.step(lambda: None, name="mark_failed")
            raise

    library.torn = {0}
    job = upload.enqueue()
    assert states(app, [job]) == ["dead"]
    library.torn = set()
    assert app.dead.retry_all_from("mark_failed", since="1h") == 0
    assert "--from ingest" in caplog.text
    assert app.dead.retry_all_from("ingest", task="upload") == 1
    assert states(app, [job]) == ["succeeded"]
