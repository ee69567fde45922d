"""A job that a SQLAlchemy session discards by accident causes a warning, and one that it discards on purpose does not."""

from contextlib import closing, suppress

import pytest
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import Session

from relet import App
from tests.atomic.orms import AsyncShop, FlaskShop, RolledBack, SqlalchemyShop, with_driver

AFTER_COMMIT = "Enqueue before the commit"
WITHOUT_COMMIT = "closed without a commit"


@pytest.fixture(params=[SqlalchemyShop, AsyncShop], ids=["blocking", "async"])
def shop(request, app, tmp_path):
    with closing(request.param(app, f"sqlite:///{tmp_path}/shop.db")) as shop:
        yield shop


def play(shop, session, steps):
    for step in steps.split():
        match step:
            case "enqueue":
                shop.enqueue(shop.ship)
            case "write" | "read":
                shop.wait(session.execute(text("select 1" if step == "read" else "insert into entry values ('row')")))
            case "raise":
                raise RolledBack
            case "savepoint":
                savepoint = shop.wait(session.begin_nested())
            case "release" | "undo":
                shop.wait(savepoint.commit() if step == "release" else savepoint.rollback())
            case _:
                shop.wait(getattr(session, step)())


def check_warning(caplog, remedy):
    warnings = [record.getMessage() for record in caplog.records if record.name == "relet.enqueue"]
    assert [line.startswith("a job of ship") and remedy in line for line in warnings] == ([True] if remedy else [])


@pytest.mark.parametrize(
    ("steps", "remedy"),
    [
        ("read enqueue", WITHOUT_COMMIT),
        ("write enqueue", WITHOUT_COMMIT),
        ("write savepoint enqueue release", WITHOUT_COMMIT),
        ("write commit read enqueue enqueue", AFTER_COMMIT),
        ("write commit enqueue write rollback", AFTER_COMMIT),
        ("write commit enqueue raise", AFTER_COMMIT),
        ("write commit enqueue savepoint write undo commit", ""),
        ("write commit write enqueue rollback", ""),
        ("write savepoint enqueue undo", ""),
        ("enqueue write rollback", ""),
        ("write enqueue raise", ""),
    ],
)
def test_request_is_warned_only_of_an_accident(shop, caplog, steps, remedy):
    def handle():
        session = shop.sessions()
        with suppress(RolledBack), shop.app.bind(session):
            play(shop, session, steps)
        shop.wait(session.close())

    shop._run(handle)

    check_warning(caplog, remedy)


@pytest.mark.parametrize(
    ("steps", "remedy"),
    [
        ("write commit enqueue write rollback", AFTER_COMMIT),
        ("enqueue write rollback", AFTER_COMMIT),
        ("write commit write enqueue rollback", ""),
        ("write commit enqueue close", ""),
        ("write commit enqueue rollback raise", ""),
    ],
)
def test_atomic_task_is_warned_only_if_it_succeeds_after_an_accident(shop, t, caplog, steps, remedy):
    job = shop.task(retry=1)(lambda: play(shop, shop.db.session, steps)).enqueue()
    t.run_until_idle()

    assert job.state == ("dead" if "raise" in steps else "succeeded")
    check_warning(caplog, remedy)


@pytest.mark.parametrize(("status", "remedy"), [(200, WITHOUT_COMMIT), (400, "")])
@pytest.mark.parametrize("steps", ["read", "write", "write commit write"])
def test_flask_request_is_warned_only_if_it_succeeds(app, tmp_path, caplog, steps, status, remedy):
    with closing(FlaskShop(app, f"sqlite:///{tmp_path}/shop.db")) as shop:

        @shop.site.post("/")
        def order():
            play(shop, shop.scoped, steps)
            shop.ship.options(tx=shop.scoped).enqueue()
            return "", status

        assert shop.site.test_client().post("/").status_code == status

    check_warning(caplog, remedy)


def test_session_of_no_database_gets_the_plainer_warning(shared_url, caplog):
    engine = create_engine(with_driver(shared_url), poolclass=NullPool)
    with App(shared_url) as app, Session(engine) as session, app.bind(session):
        session.commit()
        app.task(name="ship")(lambda: None).enqueue()

    check_warning(caplog, WITHOUT_COMMIT)
