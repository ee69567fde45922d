"""Check what the pages say about a failed flow and its child jobs, and which actions they offer for them."""

import re
from contextlib import suppress
from typing import Any
from uuid import UUID

import pytest
from starlette.testclient import TestClient

from relet import Flow, Reject, Retry
from relet.errors import JobFailed
from relet.testing import Harness
from relet.web.pages import jobs as jobs_page
from tests.web.pages.test_wording import Read, read, site, t, words
from tests.work.flows.conftest import bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres", "read", "site", "t"]
pytestmark = postgres_in_ci


def fail_order(t: Harness, error: Exception, *, undo_fails: bool = False) -> tuple[UUID, UUID]:
    """Run a flow that reserves stock and whose child job raises `error`. Return the ids of the flow and the child."""

    @t.app.task(name="release", retry=1)
    def release(reservation: str) -> None:
        if undo_fails:
            raise OSError("no warehouse")

    @t.app.task(name="reserve")
    def reserve() -> str:
        return "r1"

    @t.app.task(name="charge", retry=1)
    def charge() -> None:
        raise error

    @t.app.task(name="order")
    def order(flow: Flow) -> None:
        flow.step(reserve.call(), undo=release)
        flow.run(charge.call())

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    return job.id, t.app.jobs.list(task="charge")[0].id


def actions(page: str) -> set[str]:
    return set(re.findall(r'action="[^"]*/do/((?:dead|jobs)\.(?:retry|retry-from|delete|run-again))"', page))


@pytest.mark.parametrize("error", [OSError("no bank"), NameError("a bug")])
def test_flow_whose_child_failed_says_so_on_every_page(t: Harness, read: Read, error: Exception):
    flow_id, _ = fail_order(t, error)
    for path in ("/jobs", "/flows", "/dead?view=open", f"/jobs/{flow_id}"):
        page = words(read(path))
        assert "child job charge failed" in page, path
        assert "rejected by the task" not in page.lower(), path
    assert "JobFailed" not in words(read("/jobs") + read("/flows") + read("/dead?view=open"))
    page = read(f"/jobs/{flow_id}")
    assert "<b>Its child job charge failed</b>" in page
    assert "↻" not in page


def test_flow_that_rejects_after_it_caught_a_failed_child_does_not_blame_the_child(t: Harness, read: Read):
    @t.app.task(name="charge", retry=1)
    def charge() -> None:
        raise OSError("no bank")

    @t.app.task(name="order")
    def order(flow: Flow) -> None:
        with suppress(JobFailed):
            flow.run(charge.call())
        raise Reject("out of stock")

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert "charge failed" not in read(f"/jobs/{job.id}") + read("/jobs")


def test_child_of_undone_flow_links_to_it_and_offers_no_retry(t: Harness, read: Read, site: TestClient):
    flow_id, child_id = fail_order(t, OSError("no bank"))
    page = read(f"/jobs/{child_id}")
    assert re.search(f'Part of the flow <a [^>]*href="[^"]*/jobs/{flow_id}">order</a>', page)
    assert "dead.retry" not in actions(page)
    assert "It cannot be retried, because its flow" in page
    assert site.post(f"/api/v1/dead/{child_id}/retry").status_code == 409
    assert actions(read(f"/jobs/{flow_id}")) & {"dead.retry", "jobs.run-again"} == {"jobs.run-again"}


@pytest.mark.parametrize(
    ("error", "undo_fails"), [(OSError("no bank"), False), (OSError("no bank"), True), (NameError("a bug"), False)]
)
@pytest.mark.parametrize("task", ["order", "charge", "order.undo"])
def test_page_offers_exactly_the_actions_that_succeed(
    t: Harness, read: Read, site: TestClient, error: Exception, undo_fails: bool, task: str
):
    fail_order(t, error, undo_fails=undo_fails)
    job: Any = site.get("/api/v1/jobs", params={"task": task}).json()["jobs"][0]
    offered = actions(read(f"/jobs/{job['id']}"))
    requests = {
        "dead": {"dead.retry": ("POST", "dead/{}/retry"), "dead.delete": ("DELETE", "dead/{}")},
        "succeeded": {"jobs.run-again": ("POST", "jobs/{}/again"), "jobs.delete": ("DELETE", "jobs/{}")},
    }.get(job["state"], {"jobs.run-again": ("POST", "jobs/{}/again")})
    # The refused actions come first, because the first success changes the job.
    for name in sorted(requests, key=lambda name: name in offered):
        method, path = requests[name]
        response = site.request(method, f"/api/v1/{path.format(job['id'])}")
        assert response.is_success == (name in offered), (name, response.text)
        if response.is_success:
            break


def test_why_advises_no_retry_for_child_of_undone_flow(t: Harness, site: TestClient):
    flow_id, child_id = fail_order(t, OSError("no bank"))
    why = " ".join(site.get(f"/api/v1/jobs/{child_id}/why").json()["why"])
    assert (f"relet why {flow_id}" in why, "relet dead retry" in why) == (True, False)


def test_why_advises_a_retry_for_child_of_flow_that_can_continue(t: Harness, site: TestClient):
    _, child_id = fail_order(t, NameError("a bug"))
    assert f"relet dead retry {child_id}" in " ".join(site.get(f"/api/v1/jobs/{child_id}/why").json()["why"])


def test_page_offers_no_retry_while_another_job_holds_the_unique_key(t: Harness, read: Read, site: TestClient):
    @t.app.task(name="sync", retry=1, unique="{account}")
    def sync(account: int) -> None:
        raise OSError("no answer")

    dead = sync.enqueue(1)
    t.run_until_idle()
    holder = sync.enqueue(1)
    page = read(f"/jobs/{dead.id}")
    assert re.search(f'/jobs/{holder.id}">another job</a> holds its unique key', page)
    assert 'data-act="r">Retry<' not in page
    assert "Retry with other arguments" in page
    assert site.post(f"/api/v1/dead/{dead.id}/retry").status_code == 409
    holder.cancel()
    assert 'data-act="r">Retry<' in read(f"/jobs/{dead.id}")
    assert site.post(f"/api/v1/dead/{dead.id}/retry").is_success


@pytest.mark.parametrize(("ending", "expected"), [("bug", ["label"]), ("event", ["label", "paid"]), ("children", [])])
def test_page_offers_exactly_the_steps_from_which_a_retry_succeeds(
    t: Harness, read: Read, site: TestClient, ending: str, expected: list[str]
):
    @t.app.task(name="release")
    def release(reservation: str) -> None: ...

    @t.app.task(name="reserve")
    def reserve() -> str:
        return "r1"

    @t.app.task(name="pack")
    def pack(parcel: int) -> None: ...

    @t.app.task(name="order", retry=1)
    def order(flow: Flow) -> None:
        flow.step(str, name="quote")
        flow.step(reserve.call(), undo=release)
        flow.step(str, name="label")
        if ending == "bug":
            raise NameError("a bug")
        if ending == "children":
            flow.run_all({1: pack.options(delay="1d").call(1), 2: pack.call(2)})
        flow.wait_for("paid")

    job = order.enqueue()
    t.run_until_idle()
    page = read(f"/jobs/{job.id}")
    form = "".join(re.findall(r'<select[^>]* name="step".*?</select>', page, re.DOTALL))
    assert re.findall(r'<option value="([^"]+)"', form) == expected
    assert ("cannot be retried from <code>reserve</code> or earlier" in page) == bool(expected)
    for step in ("quote", "reserve", "label", *expected):
        response = site.post(f"/api/v1/dead/{job.id}/retry-from", json={"step": step, "dry_run": True})
        assert response.status_code == (200 if step in expected else 409), step


def test_retrying_chip_counts_the_jobs_that_its_list_shows(t: Harness, read: Read, monkeypatch: pytest.MonkeyPatch):
    def courier() -> None:
        raise OSError("no answer")

    flaky = t.app.task(name="flaky", retry=Retry(5, backoff=("1h",)))(courier)

    @t.app.task(name="deliver")
    def deliver(flow: Flow) -> None:
        flow.step(courier, retry=Retry(5, backoff=("1h",)))

    @t.app.task(name="approve")
    def approve(flow: Flow) -> None:
        flow.wait_for("approval", timeout="3d")

    assert "retrying 0 " in words(read("/jobs"))
    for task in (flaky, deliver, approve, flaky.options(delay="1d")):
        task.enqueue()
    t.run_until_idle()
    assert "scheduled 4 ↻ retrying 2 " in words(read("/jobs"))
    assert "Found 2 jobs" in read("/jobs?q=retrying:true")
    monkeypatch.setattr(jobs_page, "MAX_EXAMINED_RETRIES", 2)
    assert re.search(r"retrying [12]\+ ", words(read("/jobs")))


@pytest.mark.parametrize("earlier_lines", [0, 600])
def test_warning_about_a_flows_code_stands_beside_its_outcome(t: Harness, read: Read, earlier_lines: int):
    @t.app.task(name="review")
    def review(flow: Flow) -> None:
        for _ in range(earlier_lines):
            flow.log("working")
        flow.log("the task's own warning", level="warning", detail=1)
        flow.wait_for("password=hunter2", int)

    job = review.enqueue()
    for value in ("no number", 7):
        t.app.emit("password=hunter2", value)
        t.run_until_idle()
    head = read(f"/jobs/{job.id}").partition('data-live="facts"')[2].partition("</section>")[0]
    assert "succeeded" in head.lower()
    assert (head.count("Warning."), head.count("waits for another event")) == (1, 1)
    assert "own warning" not in head
    assert "hunter2" not in head
