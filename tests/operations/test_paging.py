"""Following the cursor of a list yields every matching item once, in order."""

import json
from typing import Any
from uuid import UUID

import pytest

from relet import App, Flow
from relet.formats.moment import from_at
from relet.job.job import NewJob
from relet.operations import batches, dead, flows, jobs, lines, matching, webhooks
from relet.operations.operation import AnyOperation
from relet.operations.python import run_operation
from relet.testing import Harness
from tests.operations.shop import charges, make_shop
from tests.support.customers import options_for_customer
from tests.support.units import HOUR

pytestmark = pytest.mark.usefixtures("t")


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


def read_pages(app: App, operation: AnyOperation, cursor: str = "before", **params: Any) -> list[Any]:
    pages = [run_operation(app, operation, **params)]
    while pages[-1].next is not None:
        assert len(pages) < 20, "The cursor does not advance."
        pages.append(run_operation(app, operation, **params, **{cursor: pages[-1].next}))
    return pages


def numbers(pages: list[Any]) -> list[int]:
    return [job.args["n"] for page in pages for job in page.jobs]


@pytest.mark.parametrize("out_of_time", [False, True])
@pytest.mark.parametrize("pending", [None, True])
def test_paging_returns_each_matching_job_once_even_if_the_search_times_out(
    app: App, monkeypatch: pytest.MonkeyPatch, pending: bool | None, out_of_time: bool
):
    """With `pending`, each state is scanned on its own. The scheduled jobs are older than most ready jobs."""
    if out_of_time:
        monkeypatch.setattr(jobs, "SCAN_TIME_LIMIT_US", -1)
    wanted = [11, 6, 5, 2, 1]
    for n in range(12):
        customer = "acme" if n in wanted else "other"
        app.enqueue_by_name("charge", {"customer": customer, "n": n}, delay="1h" if n in (1, 5) else None)
    pages = read_pages(app, jobs.ls, text="acme", pending=pending, limit=2)
    assert numbers(pages) == wanted
    assert len(pages[0].jobs) == (1 if out_of_time else 2)


def test_job_listing_that_times_out_reports_how_far_back_it_searched(
    app: App, t: Harness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(jobs, "SCAN_TIME_LIMIT_US", -1)
    monkeypatch.setattr(matching, "SCAN_WINDOW", 2)
    charges(app, "acme")
    t.advance("1h")
    charges(app, "other", 4)
    pages = read_pages(app, jobs.ls, customer="acme")
    assert (pages[0].jobs, pages[0].back_to, pages[-1].back_to) == ([], from_at(t.clock.now()), None)
    assert numbers(pages) == [0]


def test_search_results_beyond_the_maximum_are_returned_on_the_next_page(app: App, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(jobs, "SEARCH_WINDOW", 2)
    monkeypatch.setattr(jobs, "MAX_SEARCH_RESULTS", 4)
    charges(app, "acme", 5)
    charges(app, "other", 2)
    assert [numbers([page]) for page in read_pages(app, jobs.search, text="acme")] == [[4, 3, 2, 1], [0]]


def test_search_with_a_since_filter_stops_scanning_when_it_reaches_older_jobs(
    app: App, t: Harness, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(jobs, "SEARCH_WINDOW", 2)
    charges(app, "acme", 4)
    t.advance("2h")
    charges(app, "acme", 3)
    page = run_operation(app, jobs.search, text="acme", since="1h")
    assert (numbers([page]), page.looked_at) == ([2, 1, 0], 4)


def test_batches_are_paged_newest_first_and_their_jobs_oldest_first(app: App):
    for label in "abc":
        with app.batch(label) as batch:
            batch.add_many(app.tasks["charge"].call(label, n) for n in range(3))
    listed = [batch for page in read_pages(app, batches.ls, limit=2) for batch in page.batches]
    assert [batch.label for batch in listed] == ["c", "b", "a"]
    pages = read_pages(app, batches.members, "after", id=listed[1].id, limit=2)
    assert [job for page in pages for job in page.jobs] == [job.id for job in app.jobs.list(customer="b")][::-1]


def test_flows_are_paged_newest_first(app: App, t: Harness):
    @app.task(name="order")
    def order(flow: Flow) -> None:
        flow.wait_for("approved")

    started = [order.enqueue().id for _ in range(3)]
    t.run_until_idle()
    assert [flow.id for page in read_pages(app, flows.ls, limit=2) for flow in page.flows] == started[::-1]


def test_order_keys_are_paged_alphabetically(app: App):
    for key in "cabca":
        app.enqueue_by_name("charge", {"customer": "acme"}, order=key)
    pages = read_pages(app, lines.ls, "after", limit=2)
    assert [[line.key for line in page.lines] for page in pages] == [["a", "b"], ["c"]]


def test_webhook_deliveries_are_paged_newest_first(app: App):
    app.webhooks.add("https://hooks.invalid/in", ["job.dead"], name="crm")
    queued = list(app.ids.jobs(3))
    with app._shared_store.use() as store:
        for delivery_id in queued:
            store.send_webhook("crm", "job.dead", delivery_id)
    pages = read_pages(app, webhooks.deliveries, limit=2)
    assert [delivery.id.bytes for page in pages for delivery in page.deliveries] == queued[::-1]


def fail_in_another_order_than_enqueued(app: App, t: Harness, *, chosen_ids: bool = False) -> list[int]:
    """Make nine dead letters, three at a time, and return their numbers with the latest failure first."""
    for n in range(9):
        job_id = UUID(str(n) * 32, version=4).bytes if chosen_ids else app.ids.job()
        args = json.dumps({"customer": "acme", "n": n, "fails": "down"})
        t._store.enqueue(
            [NewJob(job_id, "charge", args=args, options=options_for_customer("acme"), delay_us=(3 - n % 3) * HOUR)]
        )
    t.run_until_idle(skip_ahead=True)
    return [6, 3, 0, 7, 4, 1, 8, 5, 2]


@pytest.mark.parametrize("filters", [{}, {"error": "down"}, {"customer": "acme"}])
def test_dead_letters_are_listed_by_their_failure(app: App, t: Harness, monkeypatch: pytest.MonkeyPatch, filters):
    monkeypatch.setattr(matching, "SCAN_WINDOW", 2)
    expected = fail_in_another_order_than_enqueued(app, t)
    charges(app, "other", 7 if filters else 0, fails="refused")
    t.run_until_idle()
    pages = read_pages(app, dead.ls, limit=2, **filters)
    assert [letter.args["n"] for page in pages for letter in page.dead] == expected


@pytest.mark.parametrize("action", ["delete", "retry"])
@pytest.mark.parametrize("interface", ["python", "cursor"])
@pytest.mark.parametrize("chosen_ids", [False, True])
def test_script_that_changes_dead_letters_while_it_pages_sees_each_once(app, t, chosen_ids, interface, action):
    expected = fail_in_another_order_than_enqueued(app, t, chosen_ids=chosen_ids)
    seen = []
    before = None
    for _ in range(5):
        if interface == "python":
            letters = app.dead.list(limit=2, before=before)
            before = letters[-1].id
        else:
            page = run_operation(app, dead.ls, limit=2, before=before)
            letters, before = page.dead, page.next
        seen += [letter.args["n"] for letter in letters]
        getattr(app.dead, action)(letters[-1].id)
        t.advance("1s")
        t.run_until_idle()
    assert seen == expected


def test_job_id_is_accepted_as_the_cursor_of_dead_letters(app: App, t: Harness):
    def after(job_id):
        return [letter.args["n"] for letter in run_operation(app, dead.ls, before=job_id).dead]

    expected = fail_in_another_order_than_enqueued(app, t)
    second = app.dead.list()[1].id
    assert after(second) == expected[2:]
    app.dead.delete(second)
    assert after(second) == expected[2:]
