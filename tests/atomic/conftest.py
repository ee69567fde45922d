import os
from base64 import urlsafe_b64encode
from contextlib import closing

import pytest

from examples.mariadb import mariadb_server, new_database
from relet import App
from relet.app.tasks import atomic
from relet.store.external_tx import run_session
from relet.testing import relet_test
from tests.atomic.orms import ORMS
from tests.support.programs import require_program
from tests.support.sqlite import put_database
from tests.support.units import SECOND


@pytest.fixture(scope="session")
def mariadb(tmp_path_factory):
    if url := os.environ.get("RELET_TEST_MYSQL_URL"):
        yield url
        return
    require_program("mariadbd")
    with mariadb_server(tmp_path_factory.mktemp("mariadb")) as url:
        yield url


@pytest.fixture
def mariadb_url(mariadb):
    with new_database(mariadb) as url:
        yield url


@pytest.fixture(params=["sqlite", "postgres", pytest.param("mariadb", marks=pytest.mark.system)])
def database_url(request, tmp_path):
    """The application's database, which has none of Relet's tables."""
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/shop.db"
    return request.getfixturevalue("pg_url" if request.param == "postgres" else "mariadb_url")


@pytest.fixture(params=ORMS)
def orm(request):
    return ORMS[request.param]


@pytest.fixture
def app(tmp_path):
    put_database(tmp_path / "jobs.db")
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        yield app


@pytest.fixture
def shop(orm, app, database_url):
    """An application on each ORM and each database, with a separate store."""
    with closing(orm(app, database_url)) as shop:
        yield shop


@pytest.fixture
def one_shop(app, tmp_path):
    """One such application, for behaviour that depends on neither."""
    with closing(ORMS["sqlalchemy"](app, f"sqlite:///{tmp_path}/shop.db")) as shop:
        yield shop


@pytest.fixture
def t(app):
    with relet_test(app) as harness:
        yield harness


@pytest.fixture
def key():
    return urlsafe_b64encode(bytes(range(32))).decode()


@pytest.fixture
def quick_checks(monkeypatch):
    """Let a new watcher look for silent connections four times a second."""
    monkeypatch.setattr(run_session, "CHECK_US", SECOND // 4)
    watcher = run_session.SessionWatcher()
    for module in (atomic, run_session):
        monkeypatch.setattr(module, "SESSION_WATCHER", watcher)
