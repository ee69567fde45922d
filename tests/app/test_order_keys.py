"""Test order keys through the Python API, the CLI and the web interface."""

import json
from urllib.parse import quote

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.cli import main
from relet.errors import DefinitionError, NotFound, Refused, UsageError
from relet.operations.bulk import BATCH_SIZE
from relet.web.site import make_site
from tests.app.work import work_off
from tests.support.waiting import until

KEY = "doc:a/<b>"

pytestmark = pytest.mark.parametrize("url", ["file"], indirect=True)


@pytest.fixture
def ran(app: App) -> list[int]:
    """Enqueue three ordered changes of one document, of which the first dies.

    Return the list of the changes that ran.
    """
    seen: list[int] = []

    @app.task(name="change", order="doc:{doc}", retry=1)
    def change(doc: str, n: int) -> None:
        seen.append(n)
        if seen == [0]:
            raise ValueError("broken")

    with app.transaction():
        change.enqueue("a/<b>", 0)
    app.enqueue_many([change.call("a/<b>", 1), change.call(n=2, doc="a/<b>")])
    drain(app)
    return seen


def drain(app: App) -> None:
    with app.worker(poll="50ms"):
        until(lambda: not _runnable(app))


def _runnable(app: App) -> bool:
    return any(job.state in ("ready", "running") for job in app.jobs.list())


def test_explanation_of_why_an_ordered_job_is_waiting_names_the_dead_job_ahead_of_it(app: App, ran: list[int]):
    (line,) = app.lines.list(blocked=True)
    assert (ran, line.key, line.waiting, line.head.order) == ([0], KEY, 2, KEY)
    last = app.lines[KEY].waiting()[1]
    assert f"behind job {line.head.id} (change), which is dead, and 1 more" in app.why(last.id)[0]
    assert "with 2 waiting behind it" in app.why(line.head.id)[1]
    with pytest.raises(Refused, match="Nothing was done"):
        app.lines[KEY].skip(head=last.id)


@pytest.mark.parametrize(("interface", "act"), [("python", "retry"), ("command", "skip"), ("request", "release")])
def test_operator_can_unblock_the_jobs_queued_behind_a_dead_job(app: App, ran: list[int], interface: str, act: str):
    """The operator retries, skips or releases the dead job."""
    if interface == "python":
        app.lines[KEY].retry()
    elif interface == "command":
        assert main(["lines", act, KEY, "--url", app.url]) == 0
    else:
        with TestClient(make_site(app, open_to_all=True).asgi, base_url="http://localhost") as client:
            for page in ("lines", f"lines/{quote(KEY, safe='')}"):
                text = client.get(f"/admin/workers/{page}").text
                assert "doc:a/&lt;b&gt;" in text
                assert "do/lines.retry" in text
            assert client.post(f"/api/v1/lines/{quote(KEY, safe='')}/{act}", json={}).status_code == 200
    drain(app)
    assert ran == ([0, 0, 1, 2] if act == "retry" else [0, 1, 2])
    assert [entry.act for entry in app.audit(subject=KEY)] == [f"lines.{act}"]
    assert len(app.dead.list(resolved=False)) == (act == "release")
    with pytest.raises(NotFound):
        app.lines[KEY].status()


def test_cli_shows_the_ordered_jobs_that_are_stuck_behind_a_dead_job(
    app: App, ran: list[int], capsys: pytest.CaptureFixture[str]
):
    for words in (["lines", "ls", "--blocked"], ["lines", "show", KEY], ["doctor"]):
        main([*words, "--url", app.url])
        assert KEY in capsys.readouterr().out
    main(["lines", "show", KEY, "--json", "--url", app.url])
    assert [job["args"]["n"] for job in json.loads(capsys.readouterr().out)["jobs"]] == [1, 2]


def test_order_key_of_a_task_can_be_overridden_or_turned_off_at_enqueue_time(app: App, ran: list[int]):
    app.tasks["change"].options(order=False).enqueue("a/<b>", 7)
    app.enqueue_by_name("change", {"doc": "a/<b>", "n": 8}, order="other")
    drain(app)
    assert sorted(ran) == [0, 7, 8]


def test_invalid_order_key_is_rejected(app: App):
    def change(doc: str | None) -> None: ...

    with pytest.raises(DefinitionError, match="not a parameter"):
        app.task(order="{dok}")(change)
    with pytest.raises(DefinitionError, match="cannot be combined"):
        app.task(order="{doc}", unique="{doc}", debounce="1s")(change)
    with pytest.raises(UsageError, match="would share one key"):
        app.task(order="{doc}")(change).enqueue(None)


@pytest.mark.parametrize("has_code", [True, False])
def test_ordered_jobs_keep_their_order_when_enqueued_again(app: App, has_code: bool):
    @app.task(name="change", order="doc:{doc}")
    def change(doc: str, n: int) -> None: ...

    jobs = app.enqueue_many([change.call("{a}\\", n) for n in range(3)])
    (before,) = app.lines.list()
    for job in jobs:
        job.cancel()
    with App(app.url) as bare:
        operator = app if has_code else bare
        assert operator.jobs.again_all(task="change") == 3
        operator.jobs.again(jobs[0].id, patch={"n": 3})
    line = app.lines[before.key]
    assert [job.args["n"] for job in (line.status().head, *line.waiting())] == [0, 1, 2, 3]
    assert app.jobs.again(jobs[0].id, patch={"doc": "b"}).info().order == "doc:b"


@pytest.mark.slow
@pytest.mark.parametrize("noun", ["dead", "jobs"])
def test_ordered_jobs_keep_their_order_when_a_bulk_retry_needs_several_transactions(app: App, noun: str):
    @app.task(name="change", order="doc", order_on_dead="continue", retry=1)
    def change(n: int) -> None:
        seen.append(n)
        raise ValueError

    seen, numbers = list[int](), list(range(BATCH_SIZE + 2))
    app.enqueue_many(change.call(n) for n in numbers)
    work_off(app)
    assert main([noun, "retry", "--task", "change", "--yes", "--url", app.url]) == 0
    with app.worker(poll="50ms"):
        until(lambda: len(seen) == 2 * len(numbers), 90)
    assert seen == numbers * 2
