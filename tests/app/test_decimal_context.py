"""Jobs compute with `decimal` as the application has set it up at import."""

from pathlib import Path

import pytest

from tests.contrib.programs import Folder
from tests.support.sqlite import put_database

pytestmark = pytest.mark.slow

COMPUTE = """
def compute(where):
    cents = decimal.Decimal("2.665").quantize(decimal.Decimal("0.01"))
    print(f"{where} {cents} {1 / decimal.Decimal(3)}\\n", end="", flush=True)  # A log line cannot split one write.
    decimal.getcontext().prec = 4
"""
APP = """
from relet import App

app = App()

@app.task
def in_thread():
    compute("thread")

@app.task
async def on_loop():
    compute("loop")

@app.task(executor="process")
def in_child():
    compute("child")

def enqueue():
    app.enqueue_many(task.call() for task in (in_thread, on_loop, in_child) for _ in range(2))
"""
CELERY_APP = """
from relet.contrib.celery import Celery

app = Celery("shop", broker="memory://", backend="relet")

@app.task
def cents():
    compute("celery")

enqueue = cents.delay
"""


def run_jobs(path: Path, setup: str, app: str) -> str:
    put_database(path / "jobs.db")
    (path / "shop.py").write_text(f"import decimal\n{setup}\n{COMPUTE}{app}")
    folder = Folder(path, RELET_URL=f"sqlite:///{path}/jobs.db")
    folder.python("-c", "import shop; shop.enqueue()")
    return folder.python("-m", "relet", "worker", "-A", "shop", "--burst", "--slots", "1")


@pytest.mark.parametrize(
    "setup",
    [
        "decimal.getcontext().rounding = decimal.ROUND_HALF_UP; decimal.getcontext().prec = 6",
        "decimal.getcontext().prec = 6; decimal.DefaultContext.rounding = decimal.ROUND_HALF_UP",
    ],
    ids=["own context", "default context"],
)
def test_every_job_starts_with_the_settings_of_the_import(tmp_path: Path, setup: str) -> None:
    output = run_jobs(tmp_path, setup, APP)
    assert [output.count(f"{where} 2.67 0.333333\n") for where in ("thread", "loop", "child")] == [2, 2, 2]


def test_celery_task_keeps_the_context_of_its_import(tmp_path: Path) -> None:
    assert "celery 2.67 " in run_jobs(tmp_path, "decimal.getcontext().rounding = decimal.ROUND_HALF_UP", CELERY_APP)
