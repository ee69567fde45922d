"""Queries return the same results through Python, the command line and HTTP."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest
from starlette.testclient import TestClient

from relet import App
from relet.errors import NotFound, UsageError
from tests.app.work import work_off
from tests.operations.shop import charges, make_shop
from tests.support.commands import run_command

Ask = Callable[[str, str], list[Any]]


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with make_shop(shared_url) as app:
        yield app


@pytest.fixture
def ask(app: App, capsys: pytest.CaptureFixture[str]) -> Ask:
    """Return a function that runs a command and an HTTP request, and returns both JSON results."""

    def answers(command: str, path: str) -> list[Any]:
        run_command(*command.split(), "--url", app.url, "--json")
        printed = json.loads(capsys.readouterr().out)
        with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as client:
            return [printed, client.get(f"/api/v1{path}").raise_for_status().json()]

    return answers


def test_status_reports_the_same_job_counts_and_problems_in_python_cli_and_http(app: App, ask: Ask) -> None:
    charges(app, "acme", 1, "declined")
    work_off(app)
    charges(app, "acme", 2)
    status = app.status()
    assert (status.counts["ready"], status.counts["dead"]) == (2, 1)
    assert any("relet dead" in one.next for one in status.problems)
    for answer in ask("status", "/status"):
        assert answer["counts"] == status.counts
        assert [one["next"] for one in answer["problems"]] == [one.next for one in status.problems]


def test_doctor_finds_a_queue_without_a_worker(app: App, ask: Ask) -> None:
    charges(app, "acme")
    checkup = app.doctor()
    mends = {one.next for one in checkup.findings if "relet worker" in one.next}
    assert mends
    for answer in ask("doctor", "/doctor"):
        assert mends <= {one["next"] for one in answer["findings"]}
    weekly = [one.check for one in app.doctor("weekly").findings]
    assert weekly != [one.check for one in checkup.findings]
    for answer in ask("doctor --checklist weekly", "/doctor?checklist=weekly"):
        assert [one["check"] for one in answer["findings"]] == weekly


def test_the_scaling_hint_recommends_adding_workers_when_jobs_are_waiting_to_run(app: App, ask: Ask) -> None:
    assert app.workers.wanted().wanted == 0
    charges(app, "acme", 3)
    hint = app.workers.wanted(within="1min", slots=2)
    assert (hint.ready, hint.workers, hint.slots, hint.wanted > 0) == (3, 0, 2, True)
    for answer in ask("scale-hint --within 1min --slots 2", "/scale?within=1min&slots=2"):
        assert (answer["ready"], answer["slots"], answer["wanted"]) == (3, 2, hint.wanted)
    assert app.workers.wanted("other").ready == 0
    with pytest.raises(UsageError, match="within"):
        app.workers.wanted(within="soon")


def test_task_stats_count_runs_and_failures(app: App, ask: Ask) -> None:
    charges(app, "acme", 2, "declined")
    work_off(app)
    (found,) = app.figures.tasks()
    assert (found.task, found.runs, found.failures, found.dead) == ("charge", 2, 2, 2)
    for answer in ask("tasks", "/tasks/stats"):
        assert answer["tasks"] == [msgspec.to_builtins(found)]
    assert app.figures.tasks(queue="other") == []


def test_the_jobs_of_a_bulk_action_can_be_listed_in_pages_and_filtered_by_outcome(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relet.operations.bulk_actions.FOREGROUND_TIME_US", 10**9)
    charges(app, "acme", 3)
    ids = sorted(job.id for job in app.jobs.list())
    action = app.bulk.start("cancel", customer="acme")
    first = app.bulk.jobs(action.id, limit=2)
    both = [*first, *app.bulk.jobs(action.id, after=first[-1].id)]
    assert [(one.id, one.job and one.job.state) for one in both] == [(one, "cancelled") for one in ids]
    assert app.bulk.jobs(action.id, "skipped") == []
    with pytest.raises(NotFound):
        app.bulk.jobs(ids[0])
