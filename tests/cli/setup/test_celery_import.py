"""`relet import celery` converts a schedule exactly, or explains why it cannot."""

import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from types import ModuleType
from typing import Any

import pytest
from celery import Celery
from celery.schedules import crontab, schedule

from relet import App
from relet.testing import relet_test
from tests.cli.conftest import Cli, CommandResult
from tests.support.commands import Exit

Import = Callable[..., CommandResult]
PLAIN = (
    "app.schedules.upsert_by_name('plain', 'ping', {}, every=5, anchor='2030-01-01T00:00:00+00:00', overlap='allow')"
)


class BusinessHours(schedule): ...


class ExceptHolidays(crontab): ...


@pytest.fixture
def run_import(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> Import:
    """Return a function that imports the given entry and a plain one from a Celery app with the given settings."""

    def run(entry: dict[str, Any], **settings: Any) -> CommandResult:
        project = ModuleType("beat_project")
        project.app = celery = Celery(broker="memory://", set_as_current=False, fixups=[])
        celery.now = lambda: datetime(2030, 1, 1, tzinfo=UTC)
        monkeypatch.setitem(sys.modules, project.__name__, project)

        @celery.task(name="report", time_limit=30, shared=False)
        def report(kind: str = "daily") -> None: ...

        plain = {"task": "ping", "schedule": 5}
        celery.conf.update(
            beat_schedule={"entry": plain | entry, "plain": plain},
            task_routes={"report": {"queue": "reports"}},
            **settings,
        )
        return cli("import", "celery", "-A", "beat_project:app")

    return run


@pytest.mark.parametrize(
    ("entry", "settings", "source"),
    [
        ({"schedule": timedelta(seconds=2.5)}, {}, "every=2.5,"),
        ({"schedule": crontab(0, 3)}, {}, "cron='0 3 * * *', tz='UTC'"),
        ({"schedule": crontab(0, 3)}, {"enable_utc": False, "timezone": "Asia/Tokyo"}, "tz='Asia/Tokyo'"),
        ({"kwargs": {"host": "a"}}, {}, "'ping', {'host': 'a'}"),
        ({"task": "report"}, {}, "options={'queue': 'reports', 'timeout': 30}"),
        ({"task": "report", "options": {"queue": "celery", "time_limit": 0.5}}, {}, "options={'timeout': 0.5}"),
    ],
)
def test_imported_celery_beat_entry_keeps_its_schedule_and_arguments_and_options(
    run_import: Import, entry: dict[str, Any], settings: dict[str, Any], source: str
):
    ran = run_import(entry, **settings)
    converted, plain = ran.out.splitlines()
    assert (ran.status, plain) == (Exit.OK, PLAIN)
    assert source in converted


@pytest.mark.parametrize(
    ("entry", "settings", "reason"),
    [
        ({"schedule": crontab(nowfun=datetime.now)}, {}, "custom clock"),
        ({"schedule": crontab(0, 3)}, {"enable_utc": False}, "local time"),
        ({"schedule": BusinessHours(60)}, {}, "BusinessHours"),
        ({"schedule": ExceptHolidays(0, 3)}, {}, "ExceptHolidays"),
        ({"options": {"expires": datetime(2030, 1, 1, tzinfo=UTC)}}, {}, "not a duration"),
        ({"options": {"countdown": 600, "priority": 3}}, {}, "schedule: countdown"),
        ({"task": "report", "kwargs": {"colour": "red"}}, {}, "colour"),
    ],
)
def test_celery_import_skips_a_schedule_that_would_behave_differently_in_relet(
    run_import: Import, entry: dict[str, Any], settings: dict[str, Any], reason: str
):
    ran = run_import(entry, **settings)
    comment, plain = ran.out.splitlines()
    assert (ran.status, plain) == (Exit.REFUSED, PLAIN)
    assert comment.startswith("# NOT IMPORTED 'entry'")
    assert reason in comment
    assert "translated 1 of 2" in ran.err


def test_import_refuses_an_object_that_is_not_a_celery_app(cli: Cli):
    ran = cli("import", "celery", "-A", "os:sep")
    assert (ran.status, ran.out) == (Exit.USAGE, "")
    assert "expected a celery.Celery app" in ran.err


def test_import_explains_that_celery_is_not_installed(cli: Cli, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setitem(sys.modules, "celery", None)
    ran = cli("import", "celery", "-A", "project")
    assert ran.status == Exit.USAGE
    assert "Celery is not installed" in ran.err


def test_imported_interval_waits_like_a_new_beat(run_import: Import):
    source = run_import({"task": "report", "schedule": timedelta(days=30)}).out.removesuffix(f"{PLAIN}\n")
    assert "set anchor to the time of its last run" in source
    app, runs = App(), []
    app.task(lambda kind="daily": runs.append(kind), name="report")
    with relet_test(app, now=datetime(2030, 1, 2, tzinfo=UTC)) as t:
        exec(source, {"app": app})
        t.play("28d")
        assert runs == []
        t.play("2d")
    assert runs == ["daily"]
