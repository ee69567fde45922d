"""Check that the server accepts every named statement, and how the URL's schema and secrets are parsed."""

import psycopg
import pytest

from relet.errors import SettingsError
from relet.store.postgres.address import Address
from relet.store.postgres.db_connection import statements
from tests.store.postgres.conftest import Raw


@pytest.mark.slow
def test_every_statement_can_be_prepared(raw: Raw):
    for name, statement in statements("relet").items():
        raw.execute(f'prepare "{name}" as '.encode() + statement.sql)


def test_every_statement_uses_custom_schema_name(raw: Raw):
    raw.execute("alter schema relet rename to other_jobs")

    for name, statement in statements("other_jobs").items():
        raw.execute(f'prepare "{name}" as '.encode() + statement.sql)
        assert b"relet." not in statement.sql


@pytest.mark.parametrize("schema", ["Jobs", "a-b", "x;drop table y", "", "1a", "é"])
def test_schema_name_that_needs_quoting_is_rejected(schema: str):
    with pytest.raises(SettingsError, match="schema"):
        Address.parse(f"postgresql://h/db?schema={schema}")


def test_url_secrets_are_passed_to_libpq_but_not_displayed():
    address = Address.parse("postgresql://ann:s3cret@one:1,two:2/jobs?sslpassword=s3cret&schema=mine&sslmode=require")

    assert address.shown == "postgresql://ann@one:1,two:2/jobs?schema=mine&sslmode=require"
    given = psycopg.conninfo.conninfo_to_dict(address.conninfo)
    assert (given["password"], given["sslpassword"], given["host"]) == ("s3cret", "s3cret", "one,two")
    assert "schema" not in given


def test_refusal_of_a_url_names_the_options_of_other_clients():
    with pytest.raises(SettingsError, match=r"does not have: connection_limit, supa\.$"):
        Address.parse("postgresql://h/db?sslmode=require&supa=base-pooler.x&pgbouncer=true&connection_limit=1")


def test_invalid_url_is_rejected_without_leaking_password():
    with pytest.raises(SettingsError) as refused:
        Address.parse("postgresql://ann:s3cret@h/db?sslmode=require&passwrd=s3cret")

    assert "s3cret" not in "".join(map(str, (refused.value, refused.value.__cause__, refused.value.__context__)))
