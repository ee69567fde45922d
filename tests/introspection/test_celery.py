"""Celery's worker internals behave as the adapter assumes. `tests/contrib/celery_adapter` runs them in real workers."""

from uuid import uuid4

import pytest
from celery import Celery
from celery.exceptions import TaskRevokedError, TimeLimitExceeded, WorkerLostError

from relet.contrib.celery.messages import plain_message
from relet.introspection import celery as internals


@pytest.fixture
def app():
    return Celery(broker="memory://", backend="cache+memory://", set_as_current=False)


def invert(number):
    return 1 / number


def request_for(app, divisor, **headers):
    task = app.task(name="invert", shared=False, lazy=False)(invert)
    message = plain_message("celery", ([divisor], {}))
    message.headers = {"id": str(uuid4()), "task": "invert", **headers}
    return internals.new_request(task, message.delivered(app), "celery@test")


@pytest.mark.parametrize(("divisor", "state", "kind"), [(2, "SUCCESS", float), (0, "FAILURE", ZeroDivisionError)])
def test_trace_returns_and_stores_the_outcome(app, divisor, state, kind):
    request = request_for(app, divisor)

    traced = internals.trace(request)

    assert (traced.state, type(traced.value), app.AsyncResult(request.id).state) == (state, kind, state)


@pytest.mark.parametrize(
    ("report", "error"),
    [
        (internals.report_if_expired, TaskRevokedError),
        (lambda request: internals.report_revoked(request, terminated=True), TaskRevokedError),
        (lambda request: internals.report_timeout(request, 1), TimeLimitExceeded),
        (lambda request: internals.report_lost(request, WorkerLostError(), may_requeue=False), WorkerLostError),
    ],
)
def test_reports_reach_the_result(app, report, error):
    request = request_for(app, 1, expires="2020-01-01T00:00:00+00:00")

    report(request)

    assert isinstance(app.AsyncResult(request.id).result, error)


def test_lookups_do_not_finalize_the_app(app):
    assert internals.registered_task(app, "missing") is None
    assert internals.backend_class(app).supports_autoexpire
    assert not app.finalized
