"""Test that jobs inherit no context variables, and that a worker warns if this changes how `decimal` computes."""

import decimal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from relet import App
from relet.work.style import ProcessingWorker
from tests.contrib.programs import Folder
from tests.support.sqlite import put_database
from tests.support.waiting import WAIT_SECONDS

WARNING = "getcontext() and DefaultContext differ in"
CELERY_APP = """
import decimal
from relet.contrib.celery import Celery

decimal.getcontext().rounding = decimal.ROUND_HALF_UP
app = Celery("shop", broker="memory://", backend="relet")

@app.task
def cents():
    print("rounded to", decimal.Decimal("2.665").quantize(decimal.Decimal("0.01")))
"""


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        yield app


def cents() -> str:
    return str(decimal.Decimal("2.665").quantize(decimal.Decimal("0.01")))


@pytest.mark.parametrize(
    ("change", "names"),
    [
        ({"rounding": decimal.ROUND_HALF_UP}, "rounding"),
        ({"prec": 6, "traps": [decimal.FloatOperation]}, "prec and traps"),
    ],
)
def test_worker_warns_of_a_context_that_jobs_lack(
    app: App, caplog: pytest.LogCaptureFixture, change: dict[str, Any], names: str
) -> None:
    task = app.task(cents)
    with decimal.localcontext(**change), app.worker():
        assert task.enqueue().result(WAIT_SECONDS) == "2.66"
    assert caplog.text.count(f"{WARNING} {names}.") == 1


def test_following_the_advice_ends_the_warning_and_reaches_the_jobs(
    app: App, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = app.task(cents)
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        monkeypatch.setattr(decimal.DefaultContext, "rounding", decimal.ROUND_HALF_UP)
        assert cents() == "2.67"  # This also sets flags in the context, which must not count as a change.
        with app.worker():
            assert task.enqueue().result(WAIT_SECONDS) == "2.67"
    assert WARNING not in caplog.text


def test_class_based_worker_warns_too(app: App, caplog: pytest.LogCaptureFixture) -> None:
    class Orders(ProcessingWorker):
        def process_job(self, job: object) -> None: ...

    with decimal.localcontext(prec=6):
        Orders(app)
    assert WARNING in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("native_task", ["", "@app.relet.task\ndef native(): ..."], ids=["only Celery", "mixed"])
def test_celery_task_keeps_the_context_and_only_a_native_task_warns(app: App, tmp_path: Path, native_task: str) -> None:
    (tmp_path / "shop.py").write_text(CELERY_APP + native_task)
    folder = Folder(tmp_path, RELET_URL=app.url)
    folder.python("-c", "import shop; shop.cents.delay()")

    output = folder.python("-m", "relet", "worker", "-A", "shop", "--burst")

    assert "rounded to 2.67" in output
    assert (WARNING in output) == bool(native_task)
