"""A library's next release does no silent harm if it renames something that an `Integration` uses."""

import inspect
import re
from importlib import import_module
from pathlib import Path

import asgiref
import pytest

import relet
from relet.store.external_tx.django import ASYNC_ORM
from tests.contrib.programs import Folder

pytestmark = pytest.mark.slow

SOURCE = Path(relet.__file__).parent
RENAMING = Path(__file__).with_name("renaming.py").read_text()

DJANGO = """
import django, django.conf
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "jobs.db"}})
django.setup()
"""
APP = """
import asyncio, logging
from relet import App, AsyncFlow, Context, current

logging.basicConfig()
app = App("sqlite:///jobs.db")
app.open()
"""
ASYNC_JOB = """
from asgiref.sync import sync_to_async

@app.task(retry=1)
async def job() -> None:
    await sync_to_async(lambda: django.db.connection.cursor().execute("select 1") and None)()
    await app.aemit("done")
"""
ENGINE_JOB = """
import sqlalchemy
from relet.contrib.sqlalchemy.engines import follow_failovers

@app.task(retry=1)
def job() -> None:
    follow_failovers(sqlalchemy.create_engine("postgresql+psycopg://"))
"""
SESSION_JOB = """
import sqlalchemy, sqlalchemy.orm

@app.task(retry=1)
def job(ctx: Context) -> None:
    with sqlalchemy.orm.Session(sqlalchemy.create_engine("sqlite://")) as session:
        session.execute(sqlalchemy.text("select 1"))
    ctx.checkpoint(1)
"""
PRICED_JOB = """
@app.task(retry=1)
def job(ctx: Context) -> None:
    ctx.llm("gpt-4o", input_tokens=1)
"""
SENTRY_JOB = """
from relet.contrib.celery.reporting import send_to_sentry

@app.task(retry=1)
def job() -> None:
    send_to_sentry("shop.add", "1", ValueError())
"""
AGENT_JOB = """
from pydantic_ai import Agent
from relet.contrib.pydantic_ai import ReletDurability

agent = Agent("test", name="support", capabilities=[ReletDurability()])

@agent.tool_plain
def refund() -> str:
    return current().idempotency_key

@app.task(retry=1)
async def job(flow: AsyncFlow) -> None:
    await agent.run("Hello")
"""
RUN_JOB = """
with app.worker():
    print([job.enqueue().result(timeout=60) for _ in range(2)])
"""
JOBS = {
    "relet.context.prices": PRICED_JOB,
    "relet.contrib.celery.reporting": SENTRY_JOB,
    "relet.contrib.pydantic_ai_keys": AGENT_JOB,
    "relet.contrib.sqlalchemy.engines": ENGINE_JOB,
    "relet.store.external_tx.django": DJANGO + ASYNC_JOB,
    "relet.work.cleanup.libraries": SESSION_JOB,
}
"""A job for each module that defines an `Integration`."""


def names_used_by(module_name: str) -> list[str]:
    module = import_module(module_name)
    integrations = re.findall(r"(\w+) = Integration\(", inspect.getsource(module))
    return [name for each in integrations for name in getattr(module, each).uses]


def run_without(name: str, program: str, folder: Path) -> list[str]:
    (folder / "renaming.py").write_text(RENAMING)
    return Folder(folder).python("-c", f"import renaming; renaming.hide_from_relet({name!r})\n{program}").splitlines()


def test_every_integration_has_a_job_in_the_table():
    files = [file for file in SOURCE.rglob("*.py") if "= Integration(" in file.read_text("utf-8")]
    assert {".".join(file.relative_to(SOURCE.parent).with_suffix("").parts) for file in files} == set(JOBS)


def test_every_name_that_relet_reads_from_asgiref_is_checked():
    source = (SOURCE / "introspection/asgiref.py").read_text("utf-8")
    read = set(re.findall(r"(?:_class|(?:ToSync|ToAsync)\))\.(\w+)", source))
    assert read
    assert read <= {name.rpartition(".")[2] for name in ASYNC_ORM.uses}


@pytest.mark.parametrize("module", JOBS)
def test_jobs_succeed_with_one_warning_that_names_what_is_missing(tmp_path: Path, module: str):
    for name in names_used_by(module):
        *warnings, results = sorted(
            run_without(name, APP + JOBS[module] + RUN_JOB, tmp_path), key="[None, None]".__eq__
        )

        assert results == "[None, None]", name
        assert [re.split("[:.]", name)[-1] in warning for warning in warnings] == [True], name
        assert "or newer" not in warnings[0], "the installed version is not too old"


TRANSACTIONS = """
from asgiref.sync import async_to_sync, sync_to_async
from django.db import transaction
from relet.errors import UsageError

note = app.task(name="note")(lambda text: None)
async_to_sync(note.aenqueue)("outside")
with transaction.atomic():
    for call in (note.aenqueue, app.aemit):
        try:
            async_to_sync(call)("inside")
        except UsageError as error:
            print("refused:", error)

    async def as_advised():
        await sync_to_async(lambda: note.enqueue("rolled back"))()

    async_to_sync(as_advised)()
    transaction.set_rollback(True)
print(sorted(job.args["text"] for job in app.jobs.list()))
"""


@pytest.mark.parametrize("name", ASYNC_ORM.uses)
def test_async_enqueue_is_refused_only_inside_a_transaction(tmp_path: Path, name: str):
    lines = run_without(name, DJANGO + APP + TRANSACTIONS, tmp_path)

    refusals = [line for line in lines if line.startswith("refused:")]
    assert [f"no longer has {name.replace(':', '.')}. Nothing was written" in each for each in refusals] == [True] * 2
    assert "['outside']" in lines


BLOCKED_THREAD = """
from asgiref.sync import ThreadSensitiveContext, sync_to_async

async def view():
    loop = asyncio.get_running_loop()
    async with ThreadSensitiveContext():
        await sync_to_async(lambda: asyncio.run_coroutine_threadsafe(app.aemit("go"), loop).result(60))()

asyncio.run(view())
"""
NAME = "asgiref.sync:AsyncToSync.loop_thread_executors"


def test_async_enqueue_warns_instead_of_waiting_for_a_thread_that_waits_for_it(tmp_path: Path):
    _skipped, gave_up = run_without(NAME, DJANGO + APP + BLOCKED_THREAD, tmp_path)

    assert "without the transaction or the tenant" in gave_up
    assert f"asgiref {asgiref.__version__} no longer has" in gave_up


def test_old_asgiref_only_warns_even_inside_a_transaction(tmp_path: Path):
    old = "import asgiref; asgiref.__version__ = '3.4.1'"
    lines = run_without(NAME, old + DJANGO + APP + TRANSACTIONS, tmp_path)

    assert not any(line.startswith("refused:") for line in lines)
    assert sum("needs Django 3.2 and asgiref 3.5.2 or newer" in line for line in lines) == 1
    assert "['inside', 'outside']" in lines
