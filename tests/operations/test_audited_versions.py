"""The audit log keeps the earlier version of whatever an operator changes or removes, so that it can be restored."""

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from relet import App
from tests.operations.shop import make_shop

pytestmark = pytest.mark.usefixtures("t")


class Subject(NamedTuple):
    """Something that an operator can save and remove, with two values for one of its fields."""

    save: Callable[[App, Any], object]
    remove: Callable[[App], object]
    field: str
    old: object
    new: object


SUBJECTS = {
    "limit": Subject(
        lambda app, count: app.limits["api"].set(concurrency=count),
        lambda app: app.limits["api"].forget(),
        "concurrency",
        3,
        5,
    ),
    "throttle": Subject(
        lambda app, rate: app.customers.hold("acme", rate=rate),
        lambda app: app.customers.resume("acme"),
        "rate",
        "3/min",
        "5/min",
    ),
    "view": Subject(
        lambda app, query: app.views.save("mine", query),
        lambda app: app.views.delete("mine"),
        "query",
        "state:dead",
        "state:ready",
    ),
    "schedule": Subject(
        lambda app, every: app.schedules.upsert("fee", app.tasks["charge"].call("acme"), every=every),
        lambda app: app.schedules["fee"].delete(),
        "rule",
        "2 hours",
        "3 hours",
    ),
}
each_subject = pytest.mark.parametrize("subject", SUBJECTS.values(), ids=list(SUBJECTS))


@pytest.fixture
def app() -> App:
    return make_shop("sqlite:///:memory:")


def latest_versions(app: App, field: str) -> list[str | None]:
    """Return the field's value before and after the latest audited action. None means that the object did not exist."""
    entry = app.audit()[0]
    versions: list[Any] = [entry.was, entry.became]
    return [version and str(version[field]).removeprefix("every ") for version in versions]


@each_subject
def test_audit_log_records_what_was_removed(app: App, subject: Subject) -> None:
    subject.save(app, subject.old)
    subject.remove(app)
    assert latest_versions(app, subject.field) == [str(subject.old), None]
    assert app.audit()[0].done == 1


@each_subject
def test_audit_log_records_the_versions_before_and_after_a_change(app: App, subject: Subject) -> None:
    subject.save(app, subject.old)
    assert latest_versions(app, subject.field) == [None, str(subject.old)]
    subject.save(app, subject.new)
    assert latest_versions(app, subject.field) == [str(subject.old), str(subject.new)]


def test_audit_log_records_the_state_before_and_after_a_pause(app: App) -> None:
    app.limits["api"].set(concurrency=3)
    app.limits["api"].pause()
    assert latest_versions(app, "paused") == ["False", "True"]
