"""The setting `password_function` supplies the password of each new connection."""

import traceback
from contextlib import closing

import psycopg
import pytest

from relet import App
from relet.errors import SettingsError, StoreUnavailable
from relet.formats.redact import Redactor
from relet.settings import Settings
from relet.store.open import open_store
from relet.store.postgres.address import Address
from relet.store.postgres.open import migrate_postgres
from tests.support.postgres import PostgresServer
from tests.support.waiting import until

PASSWORDS: list[str] = []


def current() -> str:
    return PASSWORDS[-1]


def broken() -> str:
    raise RuntimeError("the vault replied: " + "hunter" + "2")


def empty() -> None:
    pass


def url_with(url: str, function: str) -> str:
    return Settings.load(env={"RELET_URL": url, "RELET_PASSWORD_FUNCTION": function}).url


@pytest.mark.slow
def test_jobs_run_on_while_the_password_rotates(own_pg: PostgresServer, caplog: pytest.LogCaptureFixture):
    admin_url = own_pg.url(own_pg.create_database())
    with psycopg.connect(admin_url, autocommit=True) as admin:

        def rotate() -> None:
            PASSWORDS.append(f"s3cret '{len(PASSWORDS)}' &=")
            admin.execute(psycopg.sql.SQL("alter role app password {}").format(current()))
            admin.execute("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'")

        admin.execute("create role app login superuser")
        rotate()
        rules = own_pg.home / "data" / "pg_hba.conf"
        rules.write_text("host all app all scram-sha-256\n" + rules.read_text())
        admin.execute("select pg_reload_conf()")
        url = f"{admin_url}?user=app"
        until_password_is_required(url)
        migrate_postgres(url_with(url, f"{__name__}:current"))
        with App(settings=Settings.load({"url": url, "password_function": f"{__name__}:current"})) as app:
            double = app.task(name="double")(lambda n: 2 * n)
            with app.worker():
                for n in range(3):
                    assert double.enqueue(n).result("60s") == 2 * n
                    rotate()

    assert "s3cret" not in caplog.text + app.url + repr(app.settings)


def until_password_is_required(url: str) -> None:
    def is_required() -> bool:
        try:
            psycopg.connect(url).close()
        except psycopg.OperationalError:
            return True
        return False

    until(is_required)


@pytest.mark.parametrize(
    ("function", "kind", "message"),
    [
        ("broken", StoreUnavailable, "broken raised RuntimeError"),
        ("empty", SettingsError, "must return a string"),
        ("missing", SettingsError, "cannot be imported"),
    ],
)
def test_failing_function_is_named_without_its_secrets(migrated_pg_url: str, function: str, kind: type, message: str):
    with (
        pytest.raises(kind, match=message) as raised,
        closing(open_store(url_with(migrated_pg_url, f"{__name__}:{function}"))),
    ):
        pass

    assert "hunter2" not in "".join(traceback.format_exception(raised.value))


def test_password_that_is_given_instead_of_a_function_is_not_shown():
    with pytest.raises(SettingsError, match="does not name a function") as raised:
        url_with("postgresql://db/shop", "hunter2")

    assert "hunter2" not in str(raised.value)
    assert "RELET_PASSWORD_FUNCTION=module:function" in Redactor().text(str(raised.value))


def test_setting_reaches_both_urls_once_and_leaves_sqlite_alone():
    env = {"RELET_URL": "postgresql://db/shop?schema=s", "RELET_LISTEN_URL": "postgresql://direct/shop"}
    settings = Settings.load(env=env | {"RELET_PASSWORD_FUNCTION": "a:b"})
    address = Address.parse(settings.url, settings.listen_url)

    assert (address.schema, address.password_function, address.listen.password_function) == ("s", "a:b", "a:b")
    assert settings.override({"url": settings.url}).url == settings.url
    assert url_with("sqlite:///jobs.db", "a:b") == "sqlite:///jobs.db"


@pytest.mark.parametrize(("query", "pooler"), [("pgbouncer=true", True), ("pgbouncer=false", None)])
def test_url_for_prisma_is_understood(query: str, pooler: bool | None):
    assert Address.parse(f"postgresql://db/shop?{query}").pooler is pooler
