"""Test that a retry with corrected arguments also corrects the keys that are computed from them."""

import pytest

from relet import App, Limit, Reject
from relet.errors import UniqueConflict
from relet.testing import Harness


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


def declare(app: App, **options):
    """Return a task that fails for the account "typo", and the list of the labels of its successful runs."""
    done = []

    @app.task(name="book", **options)
    def book(account: str, label: str) -> None:
        if account == "typo" and label != "valid":
            raise Reject("no such account")
        done.append(label)

    return book, done


@pytest.mark.parametrize("on_dead", ["hold", "continue"])
def test_retried_job_joins_the_end_of_its_new_line(app: App, t: Harness, on_dead: str):
    book, done = declare(app, order="account:{account}", order_on_dead=on_dead)
    dead = book.enqueue("typo", "corrected")
    book.options(delay="1h").enqueue("b", "earlier")
    t.run_until_idle()

    app.dead.retry(dead.id, patch={"account": "b"})
    t.run_until_idle()
    assert (done, dead.info().order) == ([], "account:b")

    t.advance("1h")
    t.run_until_idle()
    assert done == ["earlier", "corrected"]
    assert app.lines.list() == []


def test_retried_job_stops_blocking_its_old_line(app: App, t: Harness):
    book, done = declare(app, order="account:{account}")
    dead = book.enqueue("typo", "corrected")
    book.enqueue("typo", "valid")
    book.options(delay="1h").enqueue("b", "earlier")
    t.run_until_idle()
    assert done == []

    app.dead.retry(dead.id, patch={"account": "b"})
    t.run_until_idle()
    assert done == ["valid"]


def test_retried_job_keeps_its_place_if_its_order_key_stays_the_same(app: App, t: Harness):
    book, done = declare(app, order="account:{account}")
    dead = book.enqueue("typo", "wrong")
    later = book.enqueue("typo", "valid")
    t.run_until_idle()

    app.dead.retry(dead.id, patch={"label": "valid"})
    assert (dead.info().state, later.info().state) == ("ready", "waiting")
    t.run_until_idle()
    assert done == ["valid", "valid"]


def test_retried_job_keeps_an_order_key_that_the_caller_chose(app: App, t: Harness):
    book, _ = declare(app, order="account:{account}")
    dead = book.options(order="imports").enqueue("typo", "corrected")
    t.run_until_idle()

    app.dead.retry(dead.id, patch={"account": "b"})
    assert dead.info().order == "imports"


def test_retried_job_counts_towards_the_limit_of_its_new_key(app: App, t: Harness):
    book, _ = declare(app, limits=[Limit("accounts", concurrency=1, per="{account}")])
    dead = book.enqueue("typo", "corrected")
    t.run_until_idle()
    book.enqueue("b", "earlier")

    app.dead.retry(dead.id, patch={"account": "b"})
    assert dead.info().state == "waiting"
    t.run_until_idle()
    assert dead.info().state == "succeeded"


def test_retried_job_belongs_to_its_new_tenant(app: App, t: Harness):
    book, done = declare(app, fair_by="{account}")
    dead = book.enqueue("typo", "corrected")
    t.run_until_idle()

    app.dead.retry(dead.id, patch={"account": "b"})
    assert [job.id for job in app.jobs.list(tenant="b")] == [dead.id]
    t.run_until_idle()
    assert done == ["corrected"]


def dead_letter_from_sql(app: App, t: Harness, args: str):
    inbox = "relet.inbox" if app.url.startswith("postgres") else "relet_inbox"
    with app.transaction() as db:
        db.execute(f"insert into {inbox} (task, args) values ('book', '{args}')")
    t.run_until_idle()
    (dead,) = app.jobs.list(state="dead")
    return app.job(dead.id)


@pytest.mark.parametrize("args", ['{"label": "corrected"}', '{"account": null}'])
def test_corrected_sql_row_gets_the_keys_that_its_arguments_lacked(app: App, t: Harness, args: str):
    book, done = declare(app, order="account:{account}", order_on_dead="continue", fair_by="{account}")
    dead = dead_letter_from_sql(app, t, args)
    book.options(delay="1h").enqueue("typo", "valid")
    book.enqueue("b", "other")

    app.dead.retry(dead.id, patch={"account": "typo", "label": "corrected"})
    assert (dead.info().state, dead.info().order) == ("waiting", "account:typo")
    assert dead.id in [job.id for job in app.jobs.list(tenant="typo")]

    book.enqueue("typo", "valid")
    t.play("2h")
    assert (dead.info().state, done) == ("dead", ["other", "valid", "valid"])


def test_corrected_sql_row_is_refused_while_another_job_has_its_unique_key(app: App, t: Harness):
    book, _ = declare(app, unique="{account}")
    dead = dead_letter_from_sql(app, t, '{"label": "corrected"}')
    book.enqueue("b", "earlier")

    with pytest.raises(UniqueConflict):
        app.dead.retry(dead.id, patch={"account": "b"})
