"""An old version of a library breaks no job. Each test removes from the installed version what an old one lacks."""

from pathlib import Path

import pytest

from tests.contrib.programs import Folder

PROGRAM = """
import logging
from relet import App, AsyncFlow, Context
from relet.testing import relet_test

app = App("sqlite:///jobs.db")

@app.task(retry=1)
def plain() -> None:
    use_library()

@app.task(retry=1, executor="process")
def apart() -> None: ...

@app.task(retry=1)
async def coroutine() -> None:
    await apart.aenqueue()

@app.task(retry=1)
async def steps(flow: AsyncFlow) -> None:
    await flow.step(plain)
    await flow.step(coroutine)

if __name__ == "__main__":
    logging.basicConfig()
    tasks = (plain, apart, coroutine, steps)
    with app.worker():
        print([job.result(timeout=60) for job in [task.enqueue() for task in tasks]])
    with relet_test(app) as t:
        jobs = [task.enqueue() for task in tasks]
        t.run_until_idle()
        print([job.result() for job in jobs])
"""
SQLALCHEMY_1_4 = """
import sqlalchemy, sqlalchemy.orm
del sqlalchemy.Connection
engine = sqlalchemy.create_engine("sqlite:///own.db")
def use_library():
    with engine.connect(), engine.connect(): ...
"""
SQLALCHEMY_1_3 = f"""{SQLALCHEMY_1_4}
del sqlalchemy.orm.Session.get_transaction
"""
DJANGO_3_2 = """
import django, django.conf
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "own.db"}})
django.setup()
from django.db import connection, connections
django.VERSION = (3, 2, 0, "final", 0)
connections.all = lambda: [connections["default"]]
def use_library():
    connection.cursor().execute("select 1")
"""
DJANGO_WITHOUT_ASGIREF = f"""{DJANGO_3_2}
import sys
sys.modules["asgiref.sync"] = None
"""
UNUSABLE_PRICES = """
import pathlib, relet
pathlib.Path("genai_prices.py").write_text("raise AttributeError('pydantic has no Tag')")
def use_library():
    assert relet.current().llm("gpt-4o", input_tokens=1) is None
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("library", "needs"),
    [
        pytest.param(SQLALCHEMY_1_4, [], id="sqlalchemy-1.4"),
        pytest.param(SQLALCHEMY_1_3, ["SQLAlchemy 1.4"], id="sqlalchemy-1.3"),
        pytest.param(DJANGO_3_2, [], id="django-3.2"),
        pytest.param(DJANGO_WITHOUT_ASGIREF, ["asgiref"], id="django-2"),
        pytest.param(UNUSABLE_PRICES, ["genai-prices"], id="genai-prices"),
    ],
)
def test_jobs_succeed_with_one_warning_for_a_skipped_feature(tmp_path: Path, library: str, needs: list[str]):
    (tmp_path / "program.py").write_text(library + PROGRAM)

    *warnings, by_worker, by_harness = sorted(Folder(tmp_path).python("program.py").splitlines())

    assert by_worker == by_harness == "[None, None, None, None]"
    assert all(need in warning for need, warning in zip(needs, warnings, strict=True))
