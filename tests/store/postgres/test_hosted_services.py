"""Test that the errors which hosted databases cause name their cause, and that their advice works."""

import socket
import ssl
import traceback
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from threading import Thread

import psycopg
import pytest

from relet.cli import main
from relet.errors import SettingsError, StoreUnavailable
from relet.store.postgres.address import Address
from relet.store.postgres.open import open_postgres
from tests.problems.services import self_signed
from tests.store.postgres.conftest import Raw


def failure_to_open(url: str) -> StoreUnavailable:
    with pytest.raises(StoreUnavailable) as raised:
        open_postgres(url)
    return raised.value


def set_for_database(raw: Raw, setting: str) -> None:
    raw.execute(f'alter database "{raw.info.dbname}" {setting}'.encode())


@pytest.fixture
def database(url: str, raw: Raw) -> Iterator[Raw]:
    """Provide a connection for changing the database's settings, which are reset afterwards."""
    yield raw
    set_for_database(raw, "reset all")


def with_option(url: str, option: str) -> str:
    return f"{url}{'&' if '?' in url else '?'}{option}"


@pytest.mark.parametrize("wanted", ["read-write", "any"])
def test_read_only_database_is_named_and_can_be_opened_with_pgoptions(
    url: str, database: Raw, wanted: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    set_for_database(database, "set default_transaction_read_only = on")
    url = with_option(url, f"target_session_attrs={wanted}")

    assert "The database is read-only" in str(failure_to_open(url))
    assert main(["doctor", "--url", url]) == 5
    assert "Connect to the primary" in capsys.readouterr().out

    monkeypatch.setenv("PGOPTIONS", "-c default_transaction_read_only=off")
    open_postgres(url).close()


@pytest.mark.parametrize("pooler", ["0", "1"])
@pytest.mark.parametrize(("default", "level"), [("off", "on"), ("remote_apply", "remote_apply")])
def test_connections_do_not_inherit_commits_that_a_crash_loses(url: str, database: Raw, pooler, default, level):
    set_for_database(database, f"set synchronous_commit = {default}")
    with closing(open_postgres(with_option(url, f"pooler={pooler}"))) as store:
        for transaction in (store._db.write, store._db.single_write):
            with transaction() as tx:
                assert tx.all("engine_facts")[0][1] == level


def answer_with_tls(server: socket.socket, context: ssl.SSLContext) -> None:
    """Accept each client's request for TLS, and hang up after the handshake."""
    with suppress(OSError):
        while True:
            with server.accept()[0] as client, suppress(OSError):
                client.recv(8)
                client.sendall(b"S")
                context.wrap_socket(client, server_side=True).close()


@pytest.mark.parametrize(("file", "is_certificate"), [("missing", True), ("other.pem", True), ("server.pem", False)])
def test_certificate_that_cannot_be_verified_is_named(tmp_path: Path, file: str, is_certificate: bool):
    context = self_signed(tmp_path / "server.pem")
    self_signed(tmp_path / "other.pem")
    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = Thread(target=answer_with_tls, args=(server, context))
        thread.start()
        options = f"sslmode=verify-ca&sslrootcert={tmp_path / file}&gssencmode=disable"
        try:
            error = failure_to_open(f"postgresql://app@127.0.0.1:{server.getsockname()[1]}/shop?{options}")
        finally:
            server.shutdown(socket.SHUT_RDWR)
            thread.join()
    assert ("Set sslrootcert in the URL" in str(error)) is is_certificate


@pytest.mark.parametrize("password", ["hunter%ec2", "hunter%zz"])
def test_unencoded_percent_sign_is_explained_without_the_password(password: str):
    url = f"postgresql://app:{password}@127.0.0.1/shop"
    with pytest.raises(SettingsError, match="must be written as %25") as raised:
        Address.parse(url)
    assert "hunter" not in "".join(traceback.format_exception(raised.value))
    conninfo = Address.parse(url.replace("%", "%25")).conninfo
    assert psycopg.conninfo.conninfo_to_dict(conninfo)["password"] == password
