"""Each engine's `schema.sql` describes exactly the database that the migrations create."""

import difflib
import re
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import psycopg
import pytest

from relet.store.open import open_store
from tests.store.catalogue import Catalogue, postgres_catalogue, sqlite_catalogue

STORE = Path(__file__).parents[2] / "src/relet/store"


def schema_file(engine: str) -> str:
    return (STORE / engine / "schema.sql").read_text("utf-8")


def require_same(engine: str, described: Catalogue, migrated: Catalogue) -> None:
    assert migrated
    edits: list[str] = []
    for name in sorted(described.keys() | migrated.keys()):
        if described.get(name) != migrated.get(name):
            verb = "Add" if name not in described else "Change" if name in migrated else "Remove"
            lines = difflib.ndiff(described.get(name, "").splitlines(), migrated.get(name, "").splitlines())
            edits += [f"\n{verb} the {name}:", *(line for line in lines if line.startswith(("+", "-")))]
    if edits:
        advice = (
            f"src/relet/store/{engine}/schema.sql (-) differs from the result of the migrations (+). Edit that file as "
            "listed below, and put a new column after the table's other columns. To change the database itself, add a "
            "step to src/relet/store/migrations/."
        )
        pytest.fail("\n".join((advice, *edits)), pytrace=False)


@pytest.mark.slow
def test_sqlite_schema_file_matches_the_migrations(tmp_path: Path):
    path = tmp_path / "relet.db"
    open_store(f"sqlite:///{path}").close()
    described: Any = apsw.Connection(":memory:")
    with closing(described), closing(apsw.Connection(str(path))) as migrated:
        described.execute(schema_file("sqlite"))
        require_same("sqlite", sqlite_catalogue(described), sqlite_catalogue(migrated))


@pytest.mark.slow
def test_postgres_schema_file_matches_the_migrations(pg_url: str, new_migrated_pg_url: str):
    with psycopg.connect(pg_url) as connection:
        connection.execute(schema_file("postgres").encode())
    require_same("postgres", postgres_catalogue(pg_url), postgres_catalogue(new_migrated_pg_url))


def test_every_table_has_a_comment():
    for engine in ("sqlite", "postgres"):
        uncommented = re.findall(r"(?m)^(?!--).*\ncreate table (\S+) \(", schema_file(engine))
        assert uncommented == [], f"In {engine}/schema.sql, say above each of these tables what it holds."
