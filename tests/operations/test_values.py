"""Published values, checkpoints and streamed text are shown, hidden, encrypted, moved and deleted like results."""

import tracemalloc
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow, Job, Reject
from relet.cli import main
from relet.cli.processes.run_job import prepare_call, require_failed_job
from relet.formats.envelope import PREFIX
from relet.operations import jobs
from relet.operations.python import run_operation
from relet.records.record import to_output
from relet.settings import Settings
from tests.move.conftest import move, new_store
from tests.move.office import run_sql
from tests.support.streams import page_of
from tests.support.waiting import WAIT_SECONDS, until

__all__ = ["new_store"]
pytestmark = pytest.mark.slow

OLD_KEY = "k" * 43
NEW_KEY = "n" * 43
STREAMED = "<i>Bob has password=hunter2"
LONG = ["a book"] * 5_000


def make_app(url: str, keys: str = OLD_KEY, **settings: str) -> App:
    app = App(settings=Settings.load({"url": url, "keys": keys, "poll": "20ms", **settings}))

    @app.task(name="checkout")
    def checkout(flow: Flow) -> None:
        flow.publish("cart/7", {"owner": "<b>Ann</b>", "password": "hunter2"})
        flow.publish("api_token", "s3cret")
        for name in ("password", "api-key", "accessToken", "API_KEY", "oauth2.token", "myS3Secret", "PIN"):
            flow.publish(f"user:7:{name}", "s3cret")
        flow.publish("answer:oj1p4KrKMIh0bgMSXDx9Pw", 1)
        flow.publish("long", LONG)
        flow.wait_for("paid")

    @app.task(name="load")
    def load(ctx: Context) -> int:
        if (done := ctx.last_checkpoint(int)) is None:
            for piece in STREAMED:
                ctx.stream(piece)
            ctx.checkpoint(4711)
            raise Reject("bad line")
        return done

    return app


def start(app: App) -> tuple[Job[Any], Job[Any]]:
    """Return a waiting flow that has published values, and a dead job that has a checkpoint."""
    flow, load = app.tasks["checkout"].enqueue(), app.tasks["load"].enqueue()
    with app.worker():
        until(lambda: (flow.state, load.state) == ("scheduled", "dead"))
    return flow, load


def result_of_retry(app: App, job: Job[Any]) -> int:
    app.dead.retry(job.id)
    with app.worker():
        return app.job(job.id).result(WAIT_SECONDS)


def stored_values(url: str) -> list[str]:
    return [value for (value,) in run_sql(url, "select value from relet.step where round < 0")]


def stored_text(url: str) -> list[str]:
    return [fields for (fields,) in run_sql(url, "select fields from relet.log_line where n < 0")]


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with make_app(shared_url) as made:
        yield made


def test_api_page_and_command_show_values_without_their_secrets(app: App, capsys, monkeypatch):
    flow, load = start(app)
    with TestClient(app.dashboard(open_to_all=True), base_url="http://127.0.0.1") as site:

        def read(name: str) -> dict[str, Any]:
            return site.get(f"/api/v1/jobs/{flow.id}/values/{quote(name, safe='')}").raise_for_status().json()

        assert read("cart/7")["value"] == {"owner": "<b>Ann</b>", "password": "[redacted]"}
        assert (read("api_token")["value"], read("long")["value"]) == ("[redacted]", LONG)
        assert read("answer:oj1p4KrKMIh0bgMSXDx9Pw")["value"] == 1
        assert read("absent") == {"value": None, "published_at": None, "state": "scheduled"}
        (checkpoint,) = site.get(f"/api/v1/jobs/{load.id}").json()["values"]
        assert (checkpoint["kind"], checkpoint["value"]) == ("checkpoint", 4711)
        page = site.get(f"/admin/workers/jobs/{flow.id}").text
        assert "&lt;b&gt;Ann" in page
        assert f"/jobs/{flow.id}/values/long" in page
        assert site.get(f"/admin/workers/jobs/{flow.id}/values/long").json() == LONG
        assert "4711" in site.get(f"/admin/workers/jobs/{load.id}").text
    monkeypatch.setenv("RELET_KEYS", OLD_KEY)
    for job in (flow, load):
        main(["jobs", "show", str(job.id), "--url", app.settings.url])
    printed = capsys.readouterr().out
    assert 'cart/7 = {"owner": "<b>Ann</b>", "password": "[redacted]"}' in printed
    assert "checkpoint = 4711" in printed
    assert not [secret for secret in ("hunter2", "s3cret") if secret in page + printed]
    assert flow.read("api_token") == "s3cret"


def test_job_with_many_large_values_is_shown_in_less_memory_than_they_take(app: App):
    @app.task
    def report(flow: Flow) -> None:
        for n in range(100):
            flow.publish(f"part:{n}", {"password": "hunter2", "text": "a " * 50_000})

    with app.worker():
        job = report.enqueue()
        job.result(WAIT_SECONDS)
    tracemalloc.start()
    try:
        shown = run_operation(app, jobs.show, id=job.id)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 6_000_000
    values = [each["value"] for each in to_output(shown)["values"]]
    assert [value.endswith("… (100,032 characters)") and "hunter2" not in value for value in values] == [True] * 100


def test_decrypt_role_hides_values(shared_url: str):
    with make_app(shared_url, decrypt_role="nobody") as app:
        flow, _ = start(app)
        with TestClient(app.dashboard(open_to_all=True), base_url="http://127.0.0.1") as site:
            paths = ("/api/v1/jobs/{}", "/api/v1/jobs/{}/values/long", "/admin/workers/jobs/{}/values/long")
            texts = [site.get(path.format(flow.id)).raise_for_status().text for path in paths]
    assert not [text for text in texts if "a book" in text or "Ann<" in text]


def test_undo_of_a_bulk_deletion_restores_the_checkpoint_encrypted(app: App, shared_url: str):
    flow, load = start(app)
    flow.cancel()
    app.jobs.delete(flow.id)
    action = app.bulk.start("delete", state="dead")
    assert stored_values(shared_url) == stored_text(shared_url) == []
    app.bulk.undo(action.id)
    assert [value.startswith(PREFIX) for value in stored_values(shared_url)] == [True]
    assert result_of_retry(app, load) == 4711
    assert page_of(load.stream()) == STREAMED


@pytest.mark.parametrize("engines", [("sqlite", "postgres"), ("postgres", "sqlite")], ids="-".join)
def test_values_survive_a_key_rotation_and_a_move(new_store, engines: tuple[str, str], monkeypatch):
    source, target = map(new_store, engines)
    with make_app(source) as app:
        flow, load = start(app)
    assert [value.startswith(PREFIX) for value in stored_values(source)] == [True] * 12
    monkeypatch.setenv("RELET_KEYS", f"{NEW_KEY},{OLD_KEY}")
    assert main(["keys", "rotate", "--url", source]) == 0
    move(source, target)
    with make_app(target, NEW_KEY) as app:
        assert app.job(flow.id).read("long", list[str]) == LONG
        assert result_of_retry(app, load) == 4711
        assert page_of(app.job(load.id).stream()) == STREAMED


def test_debugging_call_of_a_dead_job_continues_from_its_checkpoint(app: App):
    _, load = start(app)
    with app._shared_store.use() as store:
        row = require_failed_job(store, str(load.id))
    assert prepare_call(app, app.tasks["load"], row)().result == 4711


@pytest.mark.parametrize("settings", [{}, {"decrypt_role": "nobody"}], ids=["readable", "hidden"])
def test_api_and_page_show_streamed_text_like_a_result(shared_url: str, settings):
    with make_app(shared_url, **settings) as app:
        _, load = start(app)
        with TestClient(app.dashboard(open_to_all=True), base_url="http://127.0.0.1") as site:
            (part,) = site.get(f"/api/v1/jobs/{load.id}").json()["stream"]
            page = site.get(f"/admin/workers/jobs/{load.id}").raise_for_status().text
    assert {fields.startswith(PREFIX) for fields in stored_text(shared_url)} == {True}
    if settings:
        assert "Bob has" not in page + str(part)
    else:
        assert part == {"name": "", "text": "<i>Bob has password=[redacted]", "cut": False}
        assert "&lt;i&gt;Bob has password=[redacted]" in page
