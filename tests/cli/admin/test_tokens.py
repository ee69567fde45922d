"""`relet tokens` manages the access tokens of the HTTP API."""

from __future__ import annotations

from relet.cli import main
from relet.operations.tokens import hash_of
from relet.records import TokenInfo
from relet.runtime.clock import secret
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms


def test_token_is_printed_once_and_stored_as_hash(cli: Cli, shop: SampleStore) -> None:
    assert "relet tokens add" in cli("tokens", "ls").err
    made = cli("tokens", "add", "ci", "--role", "operator", "--scope", "jobs.*", "--json").json
    found = shop.store.find_token(hash_of(made["token"]))
    assert found is not None
    assert (found.name, found.role, found.scopes) == ("ci", "operator", ("jobs.*",))

    listed = cli("tokens", "ls", "--json")
    assert made["token"] not in listed.out
    (row,) = listed.json["tokens"]
    assert conforms(row, TokenInfo)
    assert (row["id"], row["expires_at"] is not None) == (made["id"], True)
    assert "jobs.*" in cli("tokens", "ls").out


def test_adding_a_token_prints_the_secret_to_stdout_and_the_notice_to_stderr(cli: Cli) -> None:
    made = cli("tokens", "add", "ci", "--lasts", "forever")
    assert made.out.strip().startswith("relet_")
    assert "not shown again" in made.err
    assert "forever" in cli("tokens", "ls").out


def test_token_can_be_revoked_even_if_its_id_starts_with_a_hyphen(cli: Cli, shop: SampleStore) -> None:
    assert not any(secret(6).startswith("-") for _ in range(2_000))
    shop.store.add_token("-EKTr1VI", "ci", "token", hash_of("old"), "viewer", ("*",), "ann", None)
    assert main(["tokens", "revoke", "--url", shop.url, "--", "-EKTr1VI"]) == 0
    assert shop.store.find_token(hash_of("old")) is None


def test_revoked_token_is_no_longer_valid(cli: Cli, shop: SampleStore) -> None:
    made = cli("tokens", "add", "ci", "--json").json
    assert cli("tokens", "revoke", made["id"]).status == 0
    assert shop.store.find_token(hash_of(made["token"])) is None
    again = cli("tokens", "revoke", made["id"])
    assert (again.status, "relet tokens ls" in again.err) == (3, True)
    assert cli("tokens", "add", "ci", "--lasts", "soon").status == 2
    assert cli("tokens", "add", "ci", "--scope", "").status == 2


def test_scope_with_invisible_or_lookalike_characters_is_rejected(cli: Cli, shop: SampleStore) -> None:
    for scope in ("jobs.*\n", "j\N{CYRILLIC SMALL LETTER O}bs.*"):
        assert cli("tokens", "add", "ci", "--scope", scope, "--url", shop.url).status == 2
    assert cli("tokens", "ls", "--json").json["tokens"] == []
