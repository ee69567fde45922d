"""Check that the pages name states, leases, problems, chunks and schedules so that they cannot be misread."""

import html
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow, Reject, Retry
from relet.errors import StepFailed
from relet.testing import Harness
from relet.web import request_pool
from relet.web.pages import job as job_page
from relet.web.pages import routines
from relet.web.site import make_site
from tests.store.beds import Bed
from tests.support.units import DAY
from tests.web.conftest import ROOT
from tests.work.flows.conftest import BedHarness, bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres"]
pytestmark = postgres_in_ci

BASE = "/admin/workers"
Read = Callable[[str], str]


@pytest.fixture
def t(bed: Bed) -> Iterator[Harness]:
    with App(bed.url) as app, BedHarness(app, bed) as harness:
        yield harness


@pytest.fixture
def site(t: Harness, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    monkeypatch.setattr(request_pool, "MIN_TTL_US", 0)
    monkeypatch.setattr(request_pool, "MAX_TTL_US", 0)
    with TestClient(make_site(t.app, open_to_all=True).asgi, base_url=ROOT) as client:
        yield client


@pytest.fixture
def read(site: TestClient) -> Read:
    def read_page(path: str) -> str:
        response = site.get(BASE + path)
        assert response.status_code == 200
        assert "could not be loaded" not in response.text
        return html.unescape(response.text)

    return read_page


def words(page: str) -> str:
    return " ".join(re.sub("<[^>]+>", " ", page).split())


def test_waiting_flow_has_one_state_and_says_what_it_waits_for_on_every_page(t: Harness, read: Read):
    @t.app.task(name="approve")
    def approve(flow: Flow) -> None:
        flow.sleep("1s")
        flow.wait_for("approval", timeout="3d")

    job = approve.enqueue()
    t.run_until_idle()
    assert "scheduled sleeps" in words(read("/jobs"))
    t.advance("2s")
    t.run_until_idle()
    pages = {path: words(read(path)) for path in ("/jobs", "/flows", "/queues/default", f"/jobs/{job.id}")}
    for page in pages.values():
        assert "scheduled waits for the event approval" in page
    assert re.search("2 runs .* times out in", pages["/jobs"])
    assert re.search("Runs of the flow 2 · paused 2 times to wait .* Times out in", pages[f"/jobs/{job.id}"])


@pytest.mark.parametrize("error", [TypeError, OSError])
def test_failed_flow_counts_its_runs_apart_from_the_tries_of_its_step(t: Harness, read: Read, error: type[Exception]):
    def book_courier() -> None:
        raise error("no courier")

    @t.app.task(name="order")
    def order(flow: Flow) -> None:
        flow.step(book_courier, retry=Retry(2, backoff=("1m",)))

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    page = words(read(f"/jobs/{job.id}"))
    assert "Runs of the flow 2 · paused once to wait Enqueued" in page
    assert f"step book_courier failed after 2 tries ({error.__name__}: no courier)" in page
    assert not re.search("failed attempt|not retried", page)


def test_flow_that_fails_after_it_caught_a_failed_step_does_not_blame_the_step(t: Harness, read: Read):
    def courier() -> None:
        raise OSError("no answer")

    @t.app.task(name="order", retry=Retry(2, give_up_on=(KeyError,)))
    def order(flow: Flow) -> None:
        with suppress(StepFailed):
            flow.step(courier, retry=1)
        raise KeyError("courier")

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert "it failed with an error that is not retried (KeyError: 'courier')" in words(read(f"/jobs/{job.id}"))


def test_retried_job_is_scheduled_in_lists_and_on_its_timeline(t: Harness, read: Read):
    @t.app.task(name="flaky", retry=Retry(5, backoff=("1m",)))
    def flaky() -> None:
        raise ValueError("not yet")

    job = flaky.enqueue()
    dependent = flaky.options(after=[job]).enqueue()
    t.run_until_idle()
    t.advance("2m")
    t.run_until_idle()
    assert "scheduled waits for a retry" in words(read("/jobs"))
    spans = re.findall(r'<rect class="s-(\w+)"[^>]*><title>([^:]+):', read(f"/jobs/{dependent.id}"))
    assert [title for _, title in spans] == [
        *("ready", "attempt 1, failure", "scheduled", "ready", "attempt 2, failure", "now scheduled"),
        "now waiting",
    ]
    assert all(title.endswith(state) for state, title in spans if state != "retrying")


def test_lease_is_labelled_and_has_no_bar(t: Harness, read: Read):
    pages: list[str] = []

    @t.app.task(name="export")
    def export(ctx: Context) -> None:
        pages.extend(read(path) for path in (f"/jobs/{ctx.job_id}", "/workers"))

    export.enqueue()
    t.run_until_idle()
    assert "Lease renewed just now" in words(pages[0])
    assert 'class="bar' not in pages[0]
    assert 'data-l="Lease"><span class="lease">renewed just now</span></td>' in pages[1]


def test_overview_folds_all_but_three_problems_and_lists_a_flow_with_its_child(t: Harness, read: Read):
    def reject() -> None:
        raise Reject("no address")

    first, *others = (t.app.task(name=name)(reject) for name in ("label", "a", "b", "c"))

    @t.app.task(name="fulfil")
    def fulfil(flow: Flow) -> None:
        flow.run(first.call())

    fulfil.enqueue()
    t.run_until_idle()
    t.advance("1s")
    for task in others:
        task.enqueue()
    t.run_until_idle()
    shown, folded = read("").split('data-live="kpis"')[0].split('<details class="more-problems"')
    entries = [words(entry) for entry in (shown + folded).split("<li data-k=")[1:]]
    assert shown.count("<li data-k=") == 3
    assert [entry.split()[1] for entry in entries] == ["warning"] * 4 + ["info"]
    assert "4 things need attention" in shown
    assert "1 more problem and 1 note" in folded
    (of_flow,) = (entry for entry in entries if "job of fulfil" in entry)
    assert "job of label failed" in of_flow
    assert of_flow.count("Silence") == 2


def test_overview_lists_a_dead_flow_once(t: Harness, read: Read):
    @t.app.task(name="step")
    def step() -> None: ...

    @t.app.task(name="refund")
    def refund(result: None) -> None: ...

    @t.app.task(name="order", retry=1)
    def order(flow: Flow) -> None:
        flow.step(step.call(), undo=refund)
        raise NameError("a bug")

    order.enqueue()
    t.run_until_idle()
    entries = read("").split('data-live="kpis"')[0].split("<li data-k=")[1:]
    (entry,) = (entry for entry in entries if "order" in words(entry))
    assert "neither finished nor undone" in entry
    assert "failed permanently" in entry


def chunk_links(page: str) -> list[str]:
    return re.findall(r'<li data-k="([^"]+)"', page.partition("<h2>Chunk")[2].partition("</section>")[0])


def test_item_links_to_the_others_of_its_last_call(t: Harness, read: Read, monkeypatch: pytest.MonkeyPatch):
    @t.app.chunk_task(name="embed", size=4, retry=Retry(on=()))
    def embed(texts: list[str]) -> None:
        if "bad" in texts:
            raise ValueError("cannot embed")

    jobs = [embed.enqueue(text) for text in ("a", "b", "c", "d", "e", "f", "bad", "h", "alone")]
    ids = [str(job.id) for job in jobs]
    t.run_until_idle()
    assert [chunk_links(read(f"/jobs/{ids[n]}")) for n in (0, 3, 4, 6, 8)] == [ids[:4], ids[:4], ids[4:6], ids[6:8], []]
    assert not any(job.logs for job in jobs)
    monkeypatch.setattr(job_page, "MAX_CHUNK_ITEMS", 2)
    assert chunk_links(read(f"/jobs/{ids[3]}")) == [ids[0], ids[3]]


def test_note_of_a_retry_is_logged_for_the_item_that_holds_the_record_of_its_chunk(t: Harness):
    @t.app.chunk_task(name="embed")
    def embed(texts: list[str]) -> list[Exception]:
        return [Reject("no") for _ in texts]

    jobs = [embed.enqueue(text) for text in "abc"]
    t.run_until_idle()
    for job in jobs:
        t.app.dead.retry(job.id)
    assert [len(job.logs) for job in jobs] == [1, 1, 1]


def test_streamed_pieces_are_shown_as_one_text(t: Harness, read: Read):
    @t.app.task(name="answer")
    def answer(ctx: Context) -> None:
        for piece in ("Forty", "-two", " it is."):
            ctx.log("output", text=piece)
        for name in ("ann", "bob"):
            ctx.log("sent", to=name)

    job = answer.enqueue()
    t.run_until_idle()
    page = words(read(f"/jobs/{job.id}"))
    assert "output: Forty-two it is." in page
    assert re.search("sent to=ann .* sent to=bob", page)


NAMES = ["Digest-1", "digest-2", "digest-3", "report_1", "reportx1"]


@pytest.fixture
def schedules(t: Harness) -> None:
    for name in NAMES:
        t.app.schedules.upsert_by_name(name, "send", {}, every="1h")


@pytest.mark.usefixtures("schedules")
def test_schedules_are_filtered_and_paged_in_python_and_over_http(t: Harness, site: TestClient):
    def names(**given: Any) -> list[str]:
        return [schedule.name for schedule in t.app.schedules.list(**given)]

    def get(**params: Any) -> tuple[list[str], dict[str, Any]]:
        body = site.get("/api/v1/schedules", params=params).json()
        return [schedule["name"] for schedule in body.pop("schedules")], body

    assert names() == NAMES
    assert names(search="t_") == ["report_1"]
    assert names(search="DIGEST", after="Digest-1", limit=1) == ["digest-2"]
    assert get() == (NAMES, {})
    assert get(search="digest", limit=2) == (NAMES[:2], {"next": "digest-2"})
    assert get(search="digest", limit=1, after="digest-2") == (["digest-3"], {"next": None})
    assert site.get("/api/v1/schedules?limit=0").status_code == 400


@pytest.mark.usefixtures("schedules")
def test_page_of_schedules_keeps_its_filter_and_sorts_all_of_them(read: Read, monkeypatch: pytest.MonkeyPatch):
    def names(page: str) -> list[str]:
        return re.findall(r'<tr data-k="([^"]+)"', page)

    monkeypatch.setattr(routines, "PAGE_SIZE", 2)
    first = read("/routines?search=digest")
    (link,) = re.findall(f'rel="next" href="{BASE}([^"#]+)', first)
    last = read(link)
    assert (names(first), names(last)) == (NAMES[:2], ["digest-3"])
    assert 'rel="next"' not in last
    assert names(read("/routines?sort=-name")) == ["reportx1", "report_1"]
    assert "No schedule matches." in read("/routines?search=other")


@pytest.mark.usefixtures("schedules")
def test_metrics_can_leave_out_schedules_without_a_problem(t: Harness, site: TestClient):
    def exported(query: str) -> set[str]:
        return set(re.findall(r'schedule="([^"]+)"', site.get(f"/metrics{query}").text))

    @t.app.task(name="send")
    def send() -> None:
        raise Reject("no address")

    t.app.schedules["digest-2"].trigger()
    t.run_until_idle()
    assert exported("") == set(NAMES)
    assert exported("?schedules=problems") == {"digest-2"}
    assert site.get("/metrics?schedules=some").status_code == 400


def test_second_scrape_parses_no_cron_expression(t: Harness, site: TestClient, monkeypatch: pytest.MonkeyPatch):
    for minute in range(3):
        t.app.schedules.upsert_by_name(f"digest-{minute}", "send", {}, cron=f"{minute} 9 * * *")
    t.app.schedules["digest-0"].pause()
    t.clock.advance(3 * DAY)
    assert site.get("/metrics?schedules=problems").status_code == 200
    monkeypatch.delattr("cronsim.CronSim")

    assert set(re.findall(r'schedule="([^"]+)"', site.get("/metrics").text)) >= {"digest-1", "digest-2"}
