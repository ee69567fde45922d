"""The harness shows a test the exceptions of its tasks, and a start time from the wrong clock."""

import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from relet import App, AsyncFlow, Cancel, Flow, Reject, RetryLater, Snooze, Task
from relet.errors import UsageError
from relet.testing import relet_test


def bug(_letter: object = None) -> None:
    raise KeyError("planted")


def plain(n: int) -> None:
    bug()


async def coroutine(n: int) -> None:
    bug()


def flow_body(flow: Flow, n: int) -> None:
    bug()


def step(flow: Flow, n: int) -> None:
    flow.step(bug, name="pay")


async def async_step(flow: AsyncFlow, n: int) -> None:
    await flow.step(bug, name="pay")


def chunk(items: list[int]) -> None:
    if len(items) > 1:
        bug()


def chunk_item(items: list[int]) -> list[int | Exception]:
    return [KeyError("planted") for _ in items]


def dead_hook(n: int) -> None:
    raise Reject


def run_hook(n: int) -> None: ...


def failing_hook() -> Iterator[None]:
    yield
    bug()


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


@pytest.fixture(params=[plain, coroutine, flow_body, step, async_step, chunk, chunk_item, dead_hook, run_hook])
def broken(app: App, request: pytest.FixtureRequest) -> Task[..., Any]:
    fn = request.param
    if fn is dead_hook:
        app.on_dead(bug)
    if fn is run_hook:
        app.around_run(failing_hook)
    return app.chunk_task(fn) if fn in (chunk, chunk_item) else app.task(fn)


def test_reported_error_is_logged_once(app: App, broken: Task[..., Any], caplog: pytest.LogCaptureFixture) -> None:
    with relet_test(app) as t:
        app.enqueue_many([broken.call(1)] * (2 if broken.name.endswith("chunk") else 1))
        t.run_until_idle(skip_ahead=True)
    (text,) = [record.exc_text for record in caplog.records if record.exc_text]
    assert "KeyError: 'planted'" in text


def test_error_is_raised_after_the_outcome_is_stored(app: App, broken: Task[..., Any]) -> None:
    with relet_test(app, errors="raise") as t:
        jobs = app.enqueue_many([broken.call(1), broken.call(2)])
        with pytest.raises(KeyError, match="planted"):
            t.run_until_idle()
        assert "running" not in [job.state for job in jobs]


@pytest.mark.parametrize("method", ["zombie", "crash_everywhere"])
def test_simulated_faults_raise_the_error_too(app: App, method: str) -> None:
    task = app.task(step)
    with relet_test(app, errors="raise") as t:
        task.enqueue(1)
        with pytest.raises(KeyError):
            getattr(t, method)(task if method == "zombie" else task.call(1))


def test_simulated_crash_is_not_an_error(app: App) -> None:
    @app.task(name="sound")
    def sound(flow: Flow) -> int:
        return flow.step(lambda: 1, name="one") + flow.step(lambda: 2, name="two")

    with relet_test(app, errors="raise") as t:
        assert t.crash_everywhere(sound) > 1


@pytest.mark.parametrize("verdict", [Snooze("1h"), RetryLater("1h"), Reject(), Cancel()])
def test_verdict_is_not_an_error(app: App, verdict: Exception) -> None:
    @app.task(name="decide")
    def decide() -> None:
        raise verdict

    with relet_test(app, errors="raise") as t:
        decide.enqueue()
        assert t.run_until_idle() == 1


def test_result_that_cannot_be_stored_is_an_error(app: App) -> None:
    task = app.task(name="odd")(lambda: [object()])
    with app.inline(errors="raise"), pytest.raises(AssertionError, match="serialisable"):
        task.enqueue()


def test_inline_job_does_not_fail_the_job_that_enqueued_it(app: App) -> None:
    child = app.task(plain)
    parent = app.task(name="parent")(lambda: child.enqueue(1).created)
    with app.inline(errors="raise") as t:
        with pytest.raises(KeyError):
            parent.enqueue()
        assert t.result(parent).ok


def test_argument_overrides_the_setting(app: App, caplog: pytest.LogCaptureFixture) -> None:
    task = app.task(plain)
    app.settings = app.settings.override({"test_errors": "raise"})
    with app.inline(), pytest.raises(KeyError):
        task.enqueue(1)
    with app.inline(errors="ignore"):
        assert task.enqueue(1).state == "dead"
    assert not caplog.records
    with pytest.raises(UsageError, match="errors=True"):
        relet_test(app, errors=True)


PLUGINS = ["--disable-plugin-autoload", "-p", "xdist", "-p", "relet.contrib.pytest_plugin"]
PYTEST = [sys.executable, "-m", "pytest", "-q", "-W", "error", *PLUGINS]
THEIR_TEST = """
from datetime import UTC, datetime
from relet import App
app = App()

@app.task
def connect(password: str) -> None:
    raise OSError("postgresql://ann:" + password + "@db/shop")

def test_connect(relet_test):
    t = relet_test(app, now=datetime.now(UTC))
    connect.enqueue("hunter2")
    t.run_until_idle(skip_ahead=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("processes", ["0", "1"])
def test_error_fails_a_test_unless_it_is_only_reported(tmp_path: Path, processes: str, monkeypatch) -> None:
    (tmp_path / "test_theirs.py").write_text(THEIR_TEST)
    command = [*PYTEST, "-n", processes]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.count("test_theirs.py::test_connect\ntask test_theirs.connect failed:\nTraceback") == 1
    assert "hunter2" not in done.stdout
    monkeypatch.delenv("RELET_TEST_ERRORS")
    assert b"1 failed" in subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).stdout


def test_error_names_the_worker_hooks_that_the_harness_has_not_run() -> None:
    app = App()

    @app.around_worker
    def open_client() -> Iterator[None]:
        yield

    with relet_test(app, errors="raise") as t:
        app.task(bug).enqueue()
        with pytest.raises(KeyError, match=r"around_worker hooks.*open_client"):
            t.run_until_idle()


THEIR_SCRIPT_TEST = """
import os, subprocess, sys
SCRIPT = "import relet; relet.App({}).enqueue_by_name('mail', dict())"

def run(url="", **how):
    return subprocess.run([sys.executable, "-c", SCRIPT.format(url)], capture_output=True, text=True, **how).stderr

def test_script(tmp_path):
    assert "real store" in run()
    assert "real store" in run(cwd=tmp_path)
    assert "real store" in run("'sqlite:///relative.db'")
    command = subprocess.run([sys.executable, "-m", "relet", "enqueue", "mail"], capture_output=True, text=True)
    assert "real store" in command.stderr
    assert run(env=os.environ | {"RELET_URL": f"sqlite:///{tmp_path}/own.db"}) == ""
"""


@pytest.mark.slow
def test_subprocess_of_a_test_does_not_open_the_store_that_it_inherits(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "test_theirs.py").write_text(THEIR_SCRIPT_TEST)
    monkeypatch.setenv("RELET_URL", f"sqlite:///{tmp_path}/production.db")
    done = subprocess.run(PYTEST, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout
    assert not list(tmp_path.glob("*.db"))


THEIR_FLOW_TEST = """
import pytest
from relet import App, Flow
app = App()

@app.task
def welcome(flow: Flow) -> None:
    try:
        flow.sleep("1d")
    except KeyError:
        pass

@pytest.mark.parametrize("errors", ["raise", "ignore"])
def test_welcome(relet_test, errors, caplog):
    t = relet_test(app, errors=errors)
    welcome.enqueue(), welcome.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert caplog.messages == []
"""


@pytest.mark.slow
@pytest.mark.parametrize("processes", ["0", "1"])
def test_pytest_lists_a_warning_about_a_flow_and_the_test_passes(tmp_path: Path, processes: str) -> None:
    (tmp_path / "test_theirs.py").write_text(THEIR_FLOW_TEST)
    done = subprocess.run([*PYTEST, "-n", processes], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.partition("warnings about Relet tasks")[2].splitlines()[1:3] == [
        "test_theirs.py::test_welcome[raise]",
        "test_theirs.py::test_welcome[ignore]",
    ]
    assert done.stdout.count("in test_theirs.welcome, KeyError is never raised here") == 1
    assert "errors in Relet tasks" not in done.stdout


@pytest.mark.parametrize("starts_now", [False, True])
def test_real_start_time_runs_or_gets_a_hint(app: App, caplog: pytest.LogCaptureFixture, starts_now: bool) -> None:
    task = app.task(run_hook)
    now = datetime.now(UTC)
    with relet_test(app, now=now if starts_now else None) as t:
        task.options(at=datetime(2023, 11, 15, tzinfo=UTC)).enqueue(0)
        task.options(at=datetime(2200, 1, 1, tzinfo=UTC)).enqueue(0)
        assert not caplog.records
        jobs = [task.options(at=now + timedelta(days=1)).enqueue(n) for n in (1, 2)]
        t.play("25h")
        assert jobs[0].state == ("succeeded" if starts_now else "scheduled")
    assert caplog.text.count("now=datetime.now(UTC)") == (not starts_now)
