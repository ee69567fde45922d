"""Test migration from other queues: hints for their API names, and importing the schedules of a real Celery app."""

import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from unittest.mock import create_autospec

import pytest

from relet import App, chain, group
from relet.formats.cron import parse
from relet.formats.moment import from_at, to_at
from relet.rules.schedules.celery_beat import cron_of

PROJECT = """
from datetime import date, timedelta
from celery import Celery
from celery.schedules import crontab
print("loading")
app = Celery("proj", broker="memory://", include=["proj.tasks"])
app.conf.update(timezone="Europe/Oslo", task_routes={"proj.tasks.*": {"queue": "reports"}})
report = {"task": "proj.tasks.report", "args": ["it's\\n"]}
app.conf.beat_schedule = {
    "first monday": {**report, "schedule": crontab(30, 7, "mon", "1-7"), "kwargs": {"day": date(2026, 1, 2)}},
    "often": {**report, "schedule": timedelta(minutes=5), "options": {"queue": "fast", "expires": 60, "priority": 3}},
    "friday 13": {**report, "schedule": crontab(0, 0, "fri", 13)},
    "rounded": {**report, "schedule": 3600, "relative": True},
    "unknown": {"task": "other", "schedule": 5, "args": [1]},
    "broken\\nraise": {},
}
@app.on_after_finalize.connect
def more(sender, **_):
    sender.add_periodic_task(10, sender.signature("proj.tasks.report", ("late",)), name="added")
"""
TASKS = "from celery import shared_task\n@shared_task(bind=True)\ndef report(self, kind, day=None): ..."


@pytest.mark.slow
def test_celery_import_command_converts_schedules_to_runnable_relet_code(tmp_path: Path):
    (tmp_path / "proj").mkdir()
    for name, text in (("__init__", ""), ("celery", PROJECT), ("tasks", TASKS)):
        (tmp_path / "proj" / f"{name}.py").write_text(text)
    command = [sys.executable, "-m", "relet", "import", "celery", "-A", "proj"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 4, done.stderr
    assert done.stdout.count("# NOT IMPORTED") == 4, done.stdout
    assert "left out: priority" in done.stdout
    assert "cron='30 7 * * 1#1', tz='Europe/Oslo'" in done.stdout
    assert re.search(
        r"every=300, anchor='[^']+', overlap='allow', options={'queue': 'fast', 'expires': 60}", done.stdout
    )
    with App("sqlite:///:memory:") as app:
        exec(done.stdout, {"app": app})
        assert {one.name: (one.queue, one.args) for one in app.schedules.list()} == {
            "added": ("reports", {"kind": "late"}),
            "first monday": ("reports", {"kind": "it's\n", "day": "2026-01-02"}),
            "often": ("fast", {"kind": "it's\n"}),
        }


@pytest.mark.parametrize(
    "fields",
    [
        ("*/15", "9-17", "mon-fri"),
        ("*/7", "22-2", "fri-mon"),
        (0, "*/5,3", "*/2"),
        (0, 0, "*", "*/2", "*/3"),
        (5, 4, "sun,wed", "1-7,15-21"),
        (5, 4, "sat", "29-31"),
        ([1, 2, 59], 0, "0-6", 31),
    ],
)
def test_converted_crontab_has_same_due_times_as_celery(fields: tuple[object, ...]):
    from celery import Celery
    from celery.schedules import crontab

    now = datetime(2026, 1, 1, 0, 0, 30, tzinfo=UTC)
    theirs = crontab(*fields, nowfun=lambda: now, app=Celery(broker="memory://", set_as_current=False, fixups=[]))
    for due in islice(parse(cron_of(theirs)).matches_from(to_at(now, name="now")), 100):
        assert now + theirs.remaining_estimate(now) == from_at(due)
        now = from_at(due) + timedelta(seconds=1)


def test_using_a_celery_method_or_option_raises_an_error_that_names_the_relet_equivalent():
    with App("sqlite:///:memory:") as app:

        @app.task(name="charge")
        def charge() -> None: ...

        for thing, name, hint in (
            (charge, "delay", r"charge\.enqueue"),
            (chain(charge.call()), "delay", r"\.enqueue\(\)"),
            (group(charge.call()), "apply_async", r"\.enqueue\(\)"),
            (app, "send_task", "enqueue_by_name"),
            (charge.enqueue(), "revoke", r"job\.cancel"),
        ):
            with pytest.raises(AttributeError, match=hint):
                getattr(thing, name)
            assert name not in dir(thing)
        assert not hasattr(create_autospec(charge), "delay")
        with pytest.raises(TypeError, match="retry=N"):
            app.task(max_retries=3)
        with pytest.raises(TypeError, match="max_attempts=N"):
            charge.options(max_retries=3)
        with pytest.raises(TypeError, match="write delay="):
            charge.options(countdown=3)


@pytest.mark.parametrize("option", ["retry_jitter", "retry_backoff_max", "retry_kwargs", "base", "track_started"])
def test_error_for_a_celery_task_option_names_the_relet_equivalent(option: str) -> None:
    with pytest.raises(TypeError, match="in Relet, write"):
        App().task(**{option: True})
