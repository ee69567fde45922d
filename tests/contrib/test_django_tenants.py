"""Test a worker of a Django project that has one PostgreSQL schema for each customer."""

from pathlib import Path

import pytest

from tests.contrib.programs import Folder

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
