"""Check how pages wrap task names, count flows, fold a flow's repair form and label a queue with retries."""

import html
import re

import pytest
from starlette.testclient import TestClient

from relet import Flow, Reject, Retry
from relet.testing import Harness
from tests.support.dashboard import check_health, limit_flow_counts
from tests.web.pages.test_wording import BASE, Read, read, site, t, words
from tests.work.flows.conftest import bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres", "read", "site", "t"]
pytestmark = postgres_in_ci

LATE_RETRY = Retry(2, backoff=("1h",))


def test_long_task_name_breaks_at_its_dots_and_stays_text(t: Harness, site: TestClient):
    @t.app.task(name="acme.billing.<i>refresh&rates", retry=1)
    def refresh(flow: Flow) -> None:
        flow.now()
        raise Reject("no rates")

    job = refresh.enqueue()
    t.run_until_idle()
    for path in ("", "/jobs", "/flows", "/tasks", "/dead", "/dead?view=open", "/queues/default", f"/jobs/{job.id}"):
        page = site.get(BASE + path).text
        assert "acme.<wbr>billing.<wbr>&lt;i&gt;refresh&amp;rates" in page, path
        assert "<i>refresh" not in page, path
        assert "<wbr>" not in re.findall("<title>(.*?)</title>", page)[0], path
        assert not re.search('="[^"]*<wbr>', page), path


def start_flows(t: Harness) -> None:
    """Start three flows two hours ago, and five now. Each has an undo job."""

    @t.app.task(name="release")
    def release(reservation: None) -> None: ...

    @t.app.task(name="reserve")
    def reserve() -> None: ...

    def body(flow: Flow, ending: str) -> None:
        flow.step(reserve.call(), undo=release)
        if ending == "wait":
            flow.wait_for("approval", timeout="3d")
        if ending == "sleep":
            flow.sleep("3d")
        if ending == "reject":
            raise Reject("out of stock")

    order = t.app.task(name="shop.order")(body)
    refund = t.app.task(name="shop.refund")(body)
    order.enqueue("wait")
    order.enqueue("succeed")
    refund.enqueue("sleep")
    t.run_until_idle()
    t.advance("2h")
    for ending in ("wait", "sleep", "reject", "succeed"):
        order.enqueue(ending)
    refund.enqueue("wait")
    t.run_until_idle()


def chips(page: str) -> list[tuple[str, str]]:
    """Return the path and the count of each filter button."""
    return re.findall(rf'class="chip" href="{BASE}(/flows[^"]*)"[^>]*>[^<]*<b>(.*?)</b>', page)


def test_flow_counts_equal_the_lists_that_they_link_to(t: Harness, read: Read):
    start_flows(t)
    for query, expected in {
        "": ["6", "3", "8"],
        "finished=true": ["6", "3", "8"],
        "range=1h": ["4", "2", "5"],
        "task=shop.order": ["4", "2", "6"],
        "task=order&range=1h&waiting_for=*": ["3", "1", "4"],
        "task=shop.unknown": ["0", "0", "0"],
    }.items():
        page = read(f"/flows?{query}")
        assert [count for _, count in chips(page)] == expected, query
        assert [str(read(path).count("<tr data-k=")) for path, _ in chips(page)] == expected, query
        assert len(re.findall('class="chip"[^>]*aria-current', page)) == 1, query


def test_flow_counts_have_a_plus_only_if_flows_were_left_out(t: Harness, read: Read, monkeypatch: pytest.MonkeyPatch):
    start_flows(t)
    limit_flow_counts(monkeypatch, 6)  # The five new flows and one old one. Undo jobs do not count.
    assert [count for _, count in chips(read("/flows"))] == ["5+", "2+", "6+"]
    assert [count for _, count in chips(read("/flows?range=1h"))] == ["4", "2", "5"]
    assert chips(read("/flows?task=shop.unknown")) == []


def test_flows_page_explains_an_invalid_task_filter(site: TestClient):
    assert "NUL character" in site.get(f"{BASE}/flows?task=a%00b").text


def is_repair_form_open(page: str) -> bool:
    (attributes,) = re.findall(r"<details([^>]*)><summary>Retry from a step</summary>\s*<form", page)
    return attributes.startswith(" open")


@pytest.mark.parametrize("fault", ["none", "dead", "step retries", "flow retries"])
def test_repair_form_is_folded_unless_the_flow_is_in_trouble(t: Harness, read: Read, fault: str):
    def pack() -> None:
        if fault == "step retries":
            raise OSError("no boxes")

    @t.app.task(name="order", retry=1 if fault == "dead" else LATE_RETRY)
    def order(flow: Flow) -> None:
        flow.step(pack, retry=LATE_RETRY)
        if fault != "none":
            raise OSError("no courier")
        flow.wait_for("approval", timeout="3d")

    job = order.enqueue()
    t.run_until_idle()
    assert is_repair_form_open(read(f"/jobs/{job.id}")) == (fault != "none")


def test_refused_repair_form_of_a_healthy_flow_is_open(t: Harness, site: TestClient):
    @t.app.task(name="order")
    def order(flow: Flow) -> None:
        flow.wait_for("approval", timeout="3d")

    job = order.enqueue()
    t.run_until_idle()
    path = f"{BASE}/jobs/{job.id}"
    csrf = re.findall('name="csrf" value="(.*?)"', site.get(path).text)[0]
    form = {"csrf": csrf, "back": path, "id": str(job.id), "step": "unknown", "confirmed": "yes"}
    page = html.unescape(site.post(f"{BASE}/do/dead.retry-from", data=form).text)
    assert 'class="refusal"' in page
    assert is_repair_form_open(page)


def run_mail(t: Harness, *, succeed: int, retry: int, die: int = 0) -> None:
    @t.app.task(name="send", queue="email", retry=LATE_RETRY)
    def send(fails: bool) -> None:
        if fails:
            raise OSError("no mail server")

    @t.app.task(name="send_once", queue="email", retry=1)
    def send_once() -> None:
        raise OSError("no mail server")

    t.app.enqueue_many([send.call(n < retry) for n in range(succeed + retry)] + [send_once.call()] * die)
    t.run_until_idle()
    check_health(t.app)


def labels(read: Read) -> set[str]:
    """Return the queue's labels on the overview, the list of queues and its own page."""
    rows = [re.findall(r"<b>email</b>.*?</span> (\w+)", read(path))[0] for path in ("", "/queues")]
    return {*rows, *re.findall(r'(\w+)</span> <b class="mono name">email', read("/queues/email"))}


def test_queue_with_few_retries_is_not_labelled_failing_but_stays_unhealthy(t: Harness, site: TestClient, read: Read):
    run_mail(t, succeed=18, retry=2)
    assert labels(read) == {"open"}

    because = "2 of 20 runs have failed in 5m"
    (queue,) = site.get("/api/v1/health").json()["queues"]
    assert (queue["name"], queue["healthy"], queue["because"]) == ("email", False, because)
    assert f"not healthy {because}" in words(read("/health"))
    problems = {problem["key"]: problem for problem in site.get("/api/v1/status").json()["problems"]}
    assert problems["queue_failing:email"]["severity"] == "info"
    assert problems["queue_failing:email"]["what"] == f"queue email is not healthy: {because}"


@pytest.mark.parametrize(("succeed", "retry", "die"), [(16, 4, 0), (0, 6, 0), (18, 1, 1)])
def test_queue_with_many_retries_or_a_dead_job_is_labelled_failing(
    t: Harness, read: Read, succeed: int, retry: int, die: int
):
    run_mail(t, succeed=succeed, retry=retry, die=die)
    assert labels(read) == {"failing"}


def test_earlier_successes_do_not_hide_that_a_queue_fails_now(t: Harness, read: Read):
    @t.app.task(name="greet", queue="email")
    def greet() -> None: ...

    t.app.enqueue_many([greet.call()] * 30)
    t.run_until_idle()
    t.advance("20m")
    run_mail(t, succeed=0, retry=6)
    assert labels(read) == {"failing"}
