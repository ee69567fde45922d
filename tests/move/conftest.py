"""Fixtures for the tests of `relet move`."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path

import pytest

from relet import App, Job
from relet.store.move.copier import Progress
from relet.store.move.protocol import open_move
from relet.store.postgres.open import migrate_postgres
from tests.cli.conftest import Cli, cli
from tests.move.office import Office, run_sql
from tests.support.receiver import Receiver
from tests.support.sqlite import put_database
from tests.support.time_limits import generous_time_limits

__all__ = ["cli", "generous_time_limits"]

NewStore = Callable[[str], str]
POSTGRES = pytest.param("postgres", marks=pytest.mark.slow)


class Interrupted(BaseException):
    """Ends a move as a kill would."""


def move(source: str, target: str, *, wait_for_history: bool = False) -> None:
    with open_move(source, target) as opened:
        opened.run(lambda _: None, wait_for_history=wait_for_history)


def move_until(stage: str, source: str, target: str, *, wait_for_history: bool = False) -> None:
    def interrupt(progress: Progress) -> None:
        if progress.stage == stage:
            raise Interrupted

    with open_move(source, target) as opened, pytest.raises(Interrupted):
        opened.run(interrupt, wait_for_history=wait_for_history)


@pytest.fixture
def new_store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[NewStore]:
    """Return a function that creates an empty store of an engine, with an identity of its own."""
    numbers = count()

    def create(engine: str) -> str:
        name = f"store{next(numbers)}"
        if engine == "sqlite":
            put_database(tmp_path / f"{name}.db")
            url = f"sqlite:///{tmp_path}/{name}.db"
        else:
            pg = request.getfixturevalue("pg")
            database = pg.create_database(pg.template("migrated", migrate_postgres))
            cleanup.callback(pg.drop_database, database)
            url = pg.url(database)
        run_sql(url, "update relet.origin set name = :name", name=name)
        return url

    with ExitStack() as cleanup:
        yield create


@pytest.fixture
def office(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> Iterator[Office]:
    monkeypatch.setenv("RELET_KEYS", cli("keys", "new").out.strip())
    monkeypatch.setenv("RELET_POLL", "50ms")
    monkeypatch.setenv("RELET_WEBHOOK_ALLOW", "127.0.0.1")
    with Receiver() as receiver:
        yield Office(receiver)


def enqueue(app: App) -> Job[None]:
    mail = app.tasks.get("mail") or app.task(name="mail")(lambda: None)
    return mail.enqueue()


def with_jobs(url: str) -> str:
    """Add a ready job and a finished one, and return the URL."""
    with closing(App(url)) as app:
        enqueue(app)
        enqueue(app).cancel()
    return url
