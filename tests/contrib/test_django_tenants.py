"""Test a worker of a Django project that has one PostgreSQL schema for each customer."""

import json
import shutil
from pathlib import Path

import pytest

from tests.contrib.programs import Folder
from tests.docs.pages import ROOT, blocks_of

PROGRAM = """
import sys, django, django.conf
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(sys.argv[1])
database = {"ENGINE": "django_tenants.postgresql_backend", "NAME": options.pop("dbname"), "OPTIONS": options}
django.conf.settings.configure(
    DATABASES={"default": database | {"CONN_MAX_AGE": 600}},
    INSTALLED_APPS=["django.contrib.contenttypes", "relet.contrib.django"],
)
django.setup()
from django.db import connection
from relet.contrib.django import app

def search_path():
    with connection.cursor() as cursor:
        cursor.execute("show search_path")
        return cursor.fetchone()[0]

@app.task
def visit(schema):
    before = search_path()
    connection.set_schema(schema)
    return f"{before} -> {search_path()}"

with app, app.worker(slots=1):
    print([visit.enqueue(schema).result("60s") for schema in "ab"])
"""


@pytest.mark.slow
def test_job_does_not_inherit_the_django_tenants_schema_of_the_previous_job(
    tmp_path: Path, migrated_pg_url: str
) -> None:
    output = Folder(tmp_path).python("-c", PROGRAM, migrated_pg_url)
    assert "['public -> a, public', 'public -> b, public']" in output


TWO_TENANTS = """
import sys, threading, django, django.conf
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(sys.argv[1])
database = {"ENGINE": "django_tenants.postgresql_backend", "NAME": options.pop("dbname"), "OPTIONS": options}
django.conf.settings.configure(
    DATABASES={"default": database}, INSTALLED_APPS=["django.contrib.contenttypes", "relet.contrib.django"]
)
django.setup()
from django.contrib.contenttypes.models import ContentType
from django.db import connection
from django_tenants.utils import schema_context
from relet.contrib.django import app
from relet.errors import JobFailed

for number, schema in enumerate("ab"):
    connection.cursor().execute(
        f"create schema {schema}; create table {schema}.django_content_type as "
        f"select {number} as id, 'contenttypes' as app_label, 'contenttype' as model"
    )
both = threading.Barrier(2, timeout=30)

@app.task
def look_up():
    both.wait()
    ContentType.objects.get_for_model(ContentType)
    both.wait()
    return ContentType.objects.db_manager("default").get_for_model(ContentType).pk

@app.task
def plain():
    print("called")

@app.task
async def awaiting():
    print("called")

def enqueue(task, schema):
    with schema_context(schema):
        return task.enqueue()

jobs = [enqueue(look_up, "a"), enqueue(look_up, "b"), enqueue(plain, "gone"), enqueue(awaiting, "gone")]
with app, app.worker():
    print([job.result("60s") for job in jobs[:2]])
    for job in jobs[2:]:
        try:
            job.result("60s")
        except JobFailed as error:
            print("dead", job.info().attempts <= 1, "'gone', which does not exist" in str(error))
"""


@pytest.mark.slow
def test_job_gets_neither_the_public_tables_nor_the_content_types_of_another_tenant(
    tmp_path: Path, new_migrated_pg_url: str
) -> None:
    lines = Folder(tmp_path).python("-c", TWO_TENANTS, new_migrated_pg_url).splitlines()
    assert ("[0, 1]" in lines, lines.count("dead True True"), "called" in lines) == (True, 2, False), lines


# ── The tenant of a job ──

MANUAL = {block.file: block.text for block in blocks_of(ROOT / "docs/reference/frameworks.md")}
OWN_HOOKS = """
from django.db import connection
from django_tenants.utils import schema_context
from relet.contrib.django import app

@app.around_enqueue
def send_tenant(enqueue):
    enqueue.headers["schema"] = connection.schema_name
    yield

@app.around_run
def restore_tenant(ctx):
    with schema_context(ctx.headers.get("schema", "public")):
        yield
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("store", "hooks", "renamed"),
    [
        ("separate file", "", ""),
        pytest.param("same database", OWN_HOOKS, "", id="own hooks"),
        ("same database", "", "asgiref.sync:SyncToAsync.context_to_thread_executor"),
    ],
)
def test_async_code_enqueues_for_its_own_tenant(
    tmp_path: Path, new_migrated_pg_url: str, store: str, hooks: str, renamed: str
) -> None:
    store_url = f"sqlite:///{tmp_path}/jobs.db" if store == "separate file" else new_migrated_pg_url
    (tmp_path / "customers").mkdir()
    (tmp_path / "customers/tasks.py").write_text(MANUAL["customers/tasks.py"])
    (tmp_path / "customers/hooks.py").write_text(hooks)
    program = (Path(__file__).parent / "django_tenants_site.py").read_text()
    if renamed:
        shutil.copy(Path(__file__).parent / "renaming.py", tmp_path)
        program = f"import renaming; renaming.hide_from_relet({renamed!r})\n{program}"

    output = Folder(tmp_path).python("-c", program, new_migrated_pg_url, store_url)

    seen = json.loads(next(line for line in output.splitlines() if line.startswith("{")))
    ways = ("aenqueue", "aenqueue_many", "chain", "batch", "app.transaction", "job of a job", "step")
    for tenant in ("acme", "beta"):
        assert seen[tenant] == dict.fromkeys(ways, tenant) | {"schema_context": "other"}
    assert seen["chosen in a job"] == ["other", "other"]
    assert seen["side by side"] == ["acme", "beta"], "async jobs must not share a connection"
    assert seen["groups"] == {"acme": ["for acme"], "beta": ["for beta"], "other": [], "public": []}
    assert seen["blocked"] == "public", "the hooks cannot wait for a thread that waits for the enqueue"
    assert seen["hooks"] == ["ended", "saw UniqueConflict"]
    for option in ("unique", "idempotency_key"):
        assert seen["keys"][option] == [True, False, True, False]
        assert seen["earlier keys"][option] == [False, True]
    assert seen["keys"]["cancelled"] == [1, 0]
    assert seen["lines"] == ["@acme/7", "@beta/7", "earlier"]
    assert "Traceback" not in output
