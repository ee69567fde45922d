"""Test job search (matches, redacted values and pagination) and the grouping of dead letters by cause."""

from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.operations import jobs as job_operations
from tests.app.work import work_off


def find(site: TestClient, **query: Any) -> Any:
    answer = site.get("/api/v1/jobs/search", params=query)
    assert answer.status_code == 200, answer.text
    return answer.json()


def recipients(page: Any) -> list[str]:
    return [job["args"]["to"] for job in page["jobs"]]


def test_search_matches_arguments_errors_and_task_name_ignoring_case(open_site: TestClient, app: App):
    for to in ("Ann@example.com", "bad", "100%_sure"):
        app.enqueue_by_name("mail.send", {"to": to})
    work_off(app)
    assert recipients(find(open_site, text="ann@EXAMPLE")) == ["Ann@example.com"]
    assert recipients(find(open_site, text="no mailbox")) == ["bad"]
    assert recipients(find(open_site, text="0%_s")) == ["100%_sure"]
    assert recipients(find(open_site, text="%%")) == []
    assert recipients(find(open_site, text="mail.send")) == ["100%_sure", "bad", "Ann@example.com"]
    assert recipients(find(open_site, text="mail.send", state="dead")) == ["bad"]
    assert recipients(find(open_site, text="mail.send", queue="other")) == []


def test_search_respects_job_filters(open_site: TestClient, app: App):
    app.enqueue_by_name("mail.send", {"to": "ann"})
    assert recipients(find(open_site, text="ann", since="1h", state="ready")) == ["ann"]
    assert recipients(find(open_site, text="ann", until="1h")) == []
    assert recipients(find(open_site, text="ann", stuck="1h")) == []


def test_text_search_does_not_match_redacted_values(open_site: TestClient, app: App):
    app.enqueue_by_name("mail.send", {"to": "ghp_" + "c" * 36})
    assert find(open_site, text="cccc")["jobs"] == []


def test_search_matches_exact_argument_value(open_site: TestClient, app: App):
    for n in (7, 42, 427):
        app.enqueue_by_name("mail.send", {"to": "ann", "n": n})
    assert [job["args"]["n"] for job in find(open_site, args=["n=42"])["jobs"]] == [42]
    assert [job["args"]["n"] for job in find(open_site, args=["n=7", "to=ann"], queue="email")["jobs"]] == [7]
    assert find(open_site, args=["to.name=ann"])["jobs"] == []
    for wrong in ({}, {"args": "nnn"}):
        assert open_site.get("/api/v1/jobs/search", params=wrong).status_code == 400
    page = open_site.get("/admin/workers/jobs", params={"q": "queue:email args.n:42"}).text
    assert page.count("<tr data-k") == 1
    assert 'value="queue:email args.n:42"' in page


def test_argument_search_does_not_match_redacted_values(open_site: TestClient, app: App):
    secret = "ghp_" + "c" * 36
    app.enqueue_by_name("mail.send", {"to": secret})
    assert find(open_site, args=[f"to={secret}"])["jobs"] == []


def test_search_that_hits_its_time_limit_returns_partial_results_and_a_cursor_to_continue(
    open_site: TestClient, app: App, monkeypatch: pytest.MonkeyPatch
):
    for n in range(5):
        app.enqueue_by_name("mail.send", {"to": f"x{n}"})
    monkeypatch.setattr(job_operations, "SEARCH_WINDOW", 2)
    monkeypatch.setattr(job_operations, "SCAN_TIME_LIMIT_US", -1)
    page = find(open_site, text="mail.send")
    assert (recipients(page), page["looked_at"]) == (["x4", "x3"], 2)
    assert page["back_to"] == page["jobs"][-1]["created_at"]
    page = find(open_site, text="mail.send", before=page["next"])
    assert recipients(page) == ["x2", "x1"]
    page = find(open_site, text="mail.send", before=page["next"])
    assert (recipients(page), page["next"]) == (["x0"], None)


def test_dead_letters_with_similar_errors_are_grouped_and_can_be_listed_by_group(open_site: TestClient, app: App):
    for n in range(3):
        app.enqueue_by_name("mail.send", {"to": "bad", "n": n})
    work_off(app)
    page = open_site.get("/api/v1/dead/causes").json()
    (cause,) = page["causes"]
    assert (cause["task"], cause["jobs"], cause["line"]) == ("mail.send", 3, "ValueError: no mailbox bad")
    assert (page["looked_at"], page["total"], page["all"]) == (3, 1, True)
    first = open_site.get("/api/v1/dead", params={"causes": cause["key"], "limit": 2}).json()
    rest = open_site.get("/api/v1/dead", params={"causes": cause["key"], "before": first["next"], "limit": 2}).json()
    assert [letter["args"]["n"] for letter in (*first["dead"], *rest["dead"])] == [2, 1, 0]
    assert (first["total"], rest["next"]) == (3, None)
    resolved = open_site.post("/api/v1/dead/resolve", json={"causes": [cause["key"]]}).json()
    assert resolved["done"] == 3
    assert open_site.get("/api/v1/dead/causes").json()["causes"] == []
    for which, total in (("false", 0), ("true", 3), ("any", 3)):
        asked = {"causes": cause["key"], "resolved": which, "limit": 1}
        assert open_site.get("/api/v1/dead", params=asked).json()["total"] == total, which


def test_deleting_dead_letters_by_cause_respects_the_other_filters(open_site: TestClient, app: App):
    for queue in ("email", "bulk"):
        app.enqueue_by_name("mail.send", {"to": "bad"}, queue=queue)
    work_off(app)
    (cause,) = app.dead.causes()
    for more, done in (({"error": "no such text"}, 0), ({"until": "1h"}, 0), ({"queue": "bulk"}, 1)):
        answer = open_site.post("/api/v1/dead/delete", json={"causes": [cause.key], **more}).json()
        assert (answer["matched"], answer["done"]) == (done, done), more
    assert [dead.queue for dead in app.dead.list()] == ["email"]


def test_muting_a_known_error_resolves_its_dead_letters(open_site: TestClient, app: App):
    app.enqueue_by_name("mail.send", {"to": "bad"})
    work_off(app)
    causes = [open_site.get("/api/v1/dead/causes").json()["causes"][0]["key"]]
    muted = open_site.post("/api/v1/dead/mute", json={"causes": causes, "note": "known"}).json()
    assert muted == {"causes": 1, "jobs": 1}
    assert app.dead.count() == 0
    (one,) = open_site.get("/api/v1/dead/muted").json()["muted"]
    assert (one["key"], one["line"], one["notes"]) == (causes[0], "ValueError: no mailbox bad", "known")
    assert open_site.post("/api/v1/dead/unmute", json={"causes": causes}).json()["causes"] == 1
    assert open_site.get("/api/v1/dead/muted").json()["muted"] == []
    assert open_site.post("/api/v1/dead/mute", json={"causes": causes}).status_code == 404
