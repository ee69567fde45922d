"""Test the real sentry-sdk in a real worker, with a transport that writes events to a file."""

from __future__ import annotations

import json
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest
import sentry_sdk

from relet import App
from relet.contrib.sentry import _sends_arguments, instrument
from relet.errors import UsageError
from relet.settings import Settings
from tests.contrib.programs import TIMEOUT_S, Folder
from tests.support.waiting import until

SET_UP = """
import asyncio, json, logging, os, signal, threading
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from relet import App, Cancel, Context, Reject, Retry, Snooze
from relet.contrib.sentry import instrument

class IntoFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            with open("events.jsonl", "ab", buffering=0) as out:
                out.write(json.dumps(event).encode() + b"\\n")

when = os.environ["WHEN"]
wanted = when == "failed"
privacy = {"send_default_pii": wanted} if sentry_sdk.VERSION < "3" else {"data_collection": {"queues": wanted}}
logs = LoggingIntegration(event_level=logging.ERROR)
sentry_sdk.init(transport=IntoFile(), integrations=[logs], auto_enabling_integrations=False, **privacy)
"""
TASKS = """
app = App("sqlite:///jobs.db")
instrument(app)
instrument(app, when=when)

def fail(password: str = ""): raise ValueError("no")
def block(): threading.Event().wait()
app.task(name="raises", retry=Retry(2, first=0))(fail)
app.task(name="misfit")(fail)
app.task(name="child_raises", retry=1, executor="process")(fail)
app.task(name="thread_hangs", retry=1, timeout="50ms")(block)
app.task(name="child_hangs", retry=1, timeout="50ms", executor="process")(block)

@app.task(name="times_out", retry=1, timeout="50ms")
async def wait(): await asyncio.Event().wait()
@app.task(name="child_killed", retry=1, executor="process")
def die(): os.kill(os.getpid(), signal.SIGKILL)
@app.task(name="child_logs", executor="process")
def log(): logging.getLogger("shop").error("look")
@app.task(name="rejects")
def reject(): raise Reject("never")
@app.task(name="no_error")
def snooze(ctx: Context): raise Snooze(0) if ctx.epoch == 1 else Cancel()
"""


def events_of(folder: Path, when: str, **jobs: dict[str, Any]) -> dict[str, list[Any]]:
    (folder / "tasks.py").write_text(SET_UP + TASKS)
    with App(f"sqlite:///{folder}/jobs.db") as app:
        made = [app.enqueue_by_name(name, arguments) for name, arguments in jobs.items()]
        with Folder(folder, WHEN=when).running("-m", "relet", "worker", "--cancel-grace", "100ms") as worker:
            until(lambda: worker.poll() or all(job.state.ended for job in made), TIMEOUT_S, 0.1)
    return events_in(folder)


def events_in(folder: Path) -> dict[str, list[Any]]:
    found = defaultdict(list)
    for event in map(json.loads, (folder / "events.jsonl").read_text().splitlines()):
        # A loaded machine may make the worker log errors of its own, which name no task.
        task = event.get("tags", {}).get("relet.task") or event.get("extra", {}).get("relet", {}).get("task")
        if task or not event.get("logger", "").startswith("relet"):
            found[task].append(event)
    return found


@pytest.mark.slow
def test_each_kind_of_permanent_failure_is_reported_to_sentry_once(tmp_path: Path) -> None:
    kinds = ("raises", "child_raises", "thread_hangs", "child_hangs", "times_out", "child_killed", "rejects")
    deaths = {kind: {} for kind in kinds} | {"misfit": {"password": 1}}
    found = events_of(tmp_path, "dead", **deaths, no_error={}, child_logs={})
    assert len(found.pop("child_logs")) == 1
    assert {task: len(events) for task, events in found.items()} == dict.fromkeys(deaths, 1)
    assert {task for task, (event,) in found.items() if "exception" in event} == {"raises", "child_raises"}
    assert len({str(event["fingerprint"]) for (event,) in found.values() if "message" in event}) == 6
    assert not any("arguments" in event["contexts"].get("relet", {}) for (event,) in found.values())


@pytest.mark.slow
def test_sentry_can_be_set_to_receive_every_failed_attempt_with_secret_arguments_redacted(tmp_path: Path) -> None:
    ((task, events),) = events_of(tmp_path, "failed", raises={"password": "hunter2"}, no_error={}).items()
    assert [(event["transaction"], event["tags"]["relet.attempt"]) for event in events] == [(task, "1"), (task, "2")]
    assert events[0]["contexts"]["relet"]["arguments"]["password"] != "hunter2"
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        assert events[1]["event_id"] in app.dead.list()[0].stack


def test_job_arguments_are_sent_by_default_only_with_sentry_sdk_3_or_later(tmp_path: Path) -> None:
    with App(f"sqlite:///{tmp_path}/jobs.db") as app, sentry_sdk.new_scope() as scope:
        scope.set_client(sentry_sdk.Client(dsn="", default_integrations=False))
        assert _sends_arguments(app) is (sentry_sdk.VERSION >= "3")


@pytest.mark.parametrize("encrypted", [False, True])
def test_encrypted_arguments_are_not_sent_even_if_sentry_may_collect_personal_data(encrypted: bool) -> None:
    privacy = {"send_default_pii": True} if sentry_sdk.VERSION < "3" else {"data_collection": {"queues": True}}
    settings = Settings.load(env={"RELET_URL": "sqlite:///:memory:", "RELET_KEYS": "k" * 43 if encrypted else ""})
    with App(settings=settings) as app, sentry_sdk.new_scope() as scope:
        scope.set_client(sentry_sdk.Client(dsn="", default_integrations=False, **privacy))
        assert _sends_arguments(app) is not encrypted


def test_unknown_choice_of_errors_to_report_is_refused() -> None:
    with App("sqlite:///:memory:") as app, pytest.raises(UsageError, match="when='always'"):
        instrument(app, when="always")
