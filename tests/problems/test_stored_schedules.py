"""`relet doctor -A` checks stored schedules against new code, as it checks queued jobs."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from relet import App
from relet.operations.doctor import tasks as doctor
from relet.settings import Settings
from tests.store.beds import Bed

KEY = "k" * 43


@dataclass
class Plan:
    days: int = 1


@dataclass
class RenamedPlan:
    period: int = 1


def report(customer: int, plan: Plan) -> None: ...


def renamed_parameter(customer_id: int, plan: Plan) -> None: ...


def new_parameter(customer: int, plan: Plan, language: str) -> None: ...


def renamed_field(customer: int, plan: RenamedPlan) -> None: ...


def release(bed: Bed, function: Callable[..., None], name: str = "report", keys: str = "", **options: Any) -> App:
    app = App(settings=Settings.load({"url": bed.url, "keys": keys}, env={}))
    app.task(name=name, **options)(function)
    return app


def add_schedules(app: App, count: int = 1) -> None:
    for customer in range(count):
        app.schedules.upsert(f"report-{customer}", app.tasks["report"].call(customer, Plan(7)), cron="0 6 1 * *")


def findings(app: App) -> list[tuple[str, str, str]]:
    with app, app._shared_store.use() as store:
        return [(one.check, one.level, one.found) for one in doctor.check_waiting(app.tasks, store.insights)]


@pytest.mark.parametrize(
    ("function", "name", "level", "found"),
    [
        (renamed_parameter, "report", "warning", "has no parameter customer. (example: report-0)"),
        (new_parameter, "report", "warning", "missing the argument language"),
        (renamed_field, "report", "warning", "would ignore plan.days in 1 schedule of report: report-0"),
        (report, "summary", "note", "this code has no task report (1 schedule)"),
    ],
)
def test_schedule_is_reported_at_the_level_of_a_job(bed: Bed, function: Any, name: str, level: str, found: str):
    with release(bed, report) as old:
        add_schedules(old)
        assert [level for _, level, _ in findings(release(bed, report))] == ["ok"]
        (of_schedule,) = findings(release(bed, function, name))
        old.tasks["report"].enqueue(1, Plan(7))
    assert of_schedule[:2] == ("stored schedules", level)
    assert found in of_schedule[2]
    assert [each[:2] for each in findings(release(bed, function, name))] == [("waiting jobs", level), of_schedule[:2]]


def test_disabled_schedule_is_not_checked(bed: Bed):
    with release(bed, report) as old:
        add_schedules(old)
        old.schedules["report-0"].disable()
    assert [level for _, level, _ in findings(release(bed, new_parameter))] == ["ok"]


@pytest.mark.parametrize(("keys", "level"), [(KEY, "warning"), ("", "ok")])
def test_encrypted_schedule_is_checked_only_with_its_key(bed: Bed, keys: str, level: str):
    with release(bed, report, keys=KEY) as old:
        add_schedules(old)
    assert [level for _, level, _ in findings(release(bed, renamed_parameter, keys=keys))] == [level]


def test_schedules_beyond_the_limit_are_not_said_to_fit(bed: Bed, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(doctor, "PAGE_SIZE", 2)
    monkeypatch.setattr(doctor, "MAX_SCHEDULES_CHECKED", 3)
    with release(bed, report) as old:
        add_schedules(old, 4)
    limit = ("stored schedules", "note", "only the first 3 by name were checked")
    assert findings(release(bed, report)) == [limit]
    assert findings(release(bed, new_parameter))[0][2].startswith("3 schedules would fail")


def test_schedule_keeps_its_queue_and_priority_until_it_is_upserted_again(bed: Bed):
    with release(bed, report, queue="old", priority=3) as old:
        add_schedules(old)
    with release(bed, report, queue="new", priority=5) as new:
        new.schedules["report-0"].trigger()
        assert [(job.queue, job.priority) for job in new.jobs.list()] == [("old", 3)]
        new.jobs.cancel(task="report")
        add_schedules(new)
        new.schedules["report-0"].trigger()
        assert [(job.queue, job.priority) for job in new.jobs.list(state="ready")] == [("new", 5)]
