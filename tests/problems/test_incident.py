"""An incident with ten different problems, as every interface and every alert channel reports it."""

import html
import re

import pytest
from starlette.testclient import TestClient

from tests.problems.incidents import Shop, queue_fails, stage_ten_problems
from tests.problems.services import ROUTING_KEY, bodies, chat_entries, mail_server
from tests.support.receiver import Receiver, status
from tests.support.units import MINUTE

DASHBOARD = "https://tools.example/relet"
EXPECTED = [
    ("undo_failed:order", "critical"),
    ("queue_paused:mail", "critical"),
    ("key_missing:8d315d8a", "critical"),
    ("no_capable_worker:ai/work", "critical"),
    ("backlog:imports", "critical"),
    ("schedule_failing:nightly-backup", "warning"),
    ("breaker_open:stripe", "warning"),
    ("lines_blocked", "warning"),
    ("flow_held:order", "warning"),
]


def failures(shop: Shop) -> dict[str, tuple[str, str]]:
    """Return the entries for the dead letters of the two tasks that fail. Their keys end in a hash of the error."""
    keys = {problem.key.partition("/")[0]: problem.key for problem in shop.problems()}
    return {task: (keys[f"jobs_failing:{task}"], "warning") for task in ("order", "post")}


@pytest.mark.slow
def test_dashboard_status_doctor_and_metrics_list_the_same_problems_with_the_most_serious_first(shop: Shop):
    stage_ten_problems(shop)
    expected = [*EXPECTED, *failures(shop).values(), ("worker_lost:host-1", "warning"), ("dead_letters", "info")]
    problems = shop.problems()
    with TestClient(shop.app.dashboard(open_to_all=True)) as site:
        page = html.unescape(site.get("/admin/workers").text)
        findings = site.get("/api/v1/doctor").json()["findings"]
        metrics = site.get("/metrics").text.splitlines()
        assert {site.get(f"/admin/workers{problem.page}").status_code for problem in problems} == {200}

    assert [(problem.key, problem.severity) for problem in problems] == expected
    # The overview shows a problem about the same job inside the entry of the more serious one.
    inside = re.findall(r'data-problem="([^"]+)"', page)
    entries = re.findall(r'data-k="([^"]+)"><span class="severity"><span[^>]*>(\w+)', page)
    assert [key.partition("/")[0] for key in inside] == ["jobs_failing:order"]
    assert entries == [problem for problem in expected if problem[0] not in inside]
    assert re.findall(r"<b>(?:ai|imports)</b>.*?</span> (\w+)", page) == ["delayed", "delayed"]
    assert all(problem.what[1:] in page for problem in problems)
    assert [finding["problem"] for finding in findings if finding["problem"]] == [key for key, _ in expected]
    assert sum(line.startswith("relet_problem{") for line in metrics) == len(expected)
    assert set(metrics) >= {
        'relet_problems{severity="critical"} 5.0',
        'relet_schedule_disabled{schedule="nightly-backup"} 1.0',
        "relet_lines_blocked 1.0",
        "relet_undos_failed 1.0",
        "relet_flows_held 1.0",
    }


@pytest.mark.slow
def test_every_alert_channel_is_notified_once_when_each_problem_begins_and_ends(shop: Shop):
    with Receiver() as chat, Receiver(status(202)) as pagerduty, mail_server() as mail:
        shop.app.alerts.add("slack", chat.url, dashboard=DASHBOARD)
        shop.app.alerts.add("pagerduty", ROUTING_KEY, severity="warning", events_url=pagerduty.url, dashboard=DASHBOARD)
        shop.app.alerts.add("email", f"smtp+insecure://{mail.address}", to="ops@example.com", dashboard=DASHBOARD)
        repairs = stage_ten_problems(shop)
        shop.advance(4 * MINUTE)
        shop.check_alerts(2, processes=3)
        # The blocked line and the held flow share the alerts of their dead letters. One worker's death has none.
        expected = [*EXPECTED[:5], *failures(shop).values(), *EXPECTED[5:7]]
        listed = {problem.key: problem for problem in shop.problems()}
        problems = [listed[key] for key, _ in expected]
        shop.check_alerts(2, processes=3)
        assert len(pagerduty.received) == 9
        for repair in repairs:
            repair()
        shop.app.dead.resolve_all(task="order")
        shop.check_alerts(4, processes=3)

    links = [f"{DASHBOARD}/admin/workers{problem.page}" for problem in problems]
    events = bodies(pagerduty)
    assert [event["event_action"] for event in events] == ["trigger"] * 9 + ["resolve"] * 9
    assert [(one["payload"]["custom_details"]["problem"], one["payload"]["severity"]) for one in events[:9]] == expected
    assert [event["links"][0]["href"] for event in events[:9]] == links
    assert [event["dedup_key"] for event in events[:9]] == [event["dedup_key"] for event in events[9:]]
    assert len({event["dedup_key"] for event in events}) == 9

    headlines = [f"{problem.severity.capitalize()}: {problem.what}" for problem in problems]
    headlines += [f"Resolved: {problem.what}" for problem in problems]
    mailed = [entry for message in mail.messages for entry in message.get_content().split("\n\n")]
    for entries in (chat_entries(chat), mailed):
        assert [entry.splitlines()[0].replace("*", "") for entry in entries] == headlines
        assert all(link in entry for link, entry in zip(links * 2, entries, strict=True))
    assert len(mail.messages) == 2
    assert max(len(body["text"]) for body in bodies(chat)) <= 2_000


def test_dashboard_shows_a_queue_whose_jobs_keep_failing_as_failing(shop: Shop):
    queue_fails(shop)
    with TestClient(shop.app.dashboard(open_to_all=True)) as site:
        assert re.findall(r"<b>sms</b>.*?</span> (\w+)", site.get("/admin/workers").text) == ["failing"]
