"""Celery's worker internals behave as the adapter assumes. `tests/contrib/celery_adapter` runs them in real workers."""

from types import SimpleNamespace
from unittest.mock import MagicMock
from uuid import uuid4

import pytest
from celery import Celery, beat
from celery.concurrency.solo import TaskPool
from celery.contrib.django.task import DjangoTask
from celery.exceptions import TaskRevokedError, TimeLimitExceeded, WorkerLostError, WorkerShutdown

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


def recording(calls, name):
    """Return an `around` that notes its call."""
    return lambda usual, *args, **kwargs: calls.append(name) or usual(*args, **kwargs)


def test_added_base_comes_behind_the_applications_own_class():
    class Own(Celery):
        def gen_task_name(self, name, module):
            return f"own {super().gen_task_name(name, module)}"

    class Added(Celery):
        def gen_task_name(self, name, module):
            return "added"

    app = Own(set_as_current=False)
    internals.add_base(app, Added)

    assert app.task(shared=False)(invert).name == "own added"


def test_connections_for_reading_and_writing_are_redirected(app):
    internals.redirect_connections(app.amqp, lambda url, *_, **__: f"to {url}")

    assert app.connection_for_read() == app.connection_for_write() == "to memory://"


def test_each_send_passes_the_wrapper_once(app):
    calls = []
    for _ in range(2):
        internals.wrap_sending(app, recording(calls, "send"))

    app.task(shared=False)(invert).delay(1)

    assert calls == ["send"]


def test_results_pass_the_wrapped_methods_of_the_backend(app):
    calls = []
    for _ in range(2):
        internals.wrap_backend(app.backend, **{name: recording(calls, name) for name in ("store", "wait", "forget")})

    app.task(shared=False)(invert).update_state("id", "SUCCESS", 2)
    assert app.AsyncResult("id").get() == 2
    assert app.GroupResult("group", [app.AsyncResult("id")]).get() == [2]
    app.AsyncResult("id").forget()

    assert calls == ["store", "wait", "wait", "forget"]


def test_tracer_stores_the_result_of_the_wrapped_function(app):
    request = request_for(app, 2)
    internals.wrap_task_function(request.task, lambda _task, function, args, kwargs: -function(*args, **kwargs))

    internals.trace(request)

    assert app.AsyncResult(request.id).result == request.task(2) == -0.5


def test_tracer_sends_the_replaced_links(app):
    request, sent = request_for(app, 2), []
    link = app.signature("follow", task_id="stable")
    internals.wrap_task_function(request.task, lambda task, *_: internals.replace_links(task, [link]))
    internals.wrap_sending(app, lambda _usual, _producer, _name, message, **_: sent.append(message.headers["id"]))

    internals.trace(request)

    assert sent == ["stable"]


def test_task_calls_the_intercepted_replace(app):
    @app.task(bind=True, shared=False, lazy=False)
    def replacing(self):
        return self.replace("other")

    internals.intercept_replace(replacing, str.upper)

    assert replacing.apply().get() == "OTHER"


def test_sends_on_commit_are_replaced_only_in_djangos_tasks(app):
    plain = app.task(shared=False, lazy=False)(invert)
    django = app.task(name="django", base=DjangoTask, shared=False, lazy=False)(invert)
    for task in (plain, django):
        internals.replace_sends_on_commit(task, lambda _task, *call: call)

    assert (django.delay_on_commit(1), django.apply_async_on_commit([1])) == (("delay", 1), ("apply_async", [1]))
    assert not hasattr(plain, "delay_on_commit")


def test_beat_calls_the_wrapped_tick(app):
    service, calls = beat.Service(app, scheduler_cls=beat.Scheduler), []
    internals.wrap_scheduler(service.scheduler, tick=lambda _usual: calls.append("tick") or service.stop())

    service.start()

    assert calls == ["tick"]


def test_scheduler_that_is_prepared_for_takeover_saves_after_each_task(app):
    saves = []
    scheduler = type("Saving", (beat.Scheduler,), {"sync": lambda _: saves.append(1)})(app)
    internals.prepare_for_takeover(scheduler)

    for _ in range(3):
        scheduler.apply_async(scheduler.add(name="entry", task="invert", schedule=60))

    assert len(saves) == 3


@pytest.mark.parametrize("exit_code", [0, 1])
def test_worker_stops_with_the_exit_code(monkeypatch, exit_code):
    monkeypatch.setattr(internals.worker_state, "should_stop", None)
    internals.stop_worker(exit_code=exit_code)

    with pytest.raises(WorkerShutdown) as stop:
        internals.worker_state.maybe_shutdown()

    assert stop.value.code == exit_code


def test_request_enters_a_watched_pool_through_its_message(app):
    request, entered = request_for(app, 2), []
    request.message.enter_pool = lambda request, *_: entered.append(request.name)
    pool = TaskPool(app=app)
    internals.watch_pool(pool)

    internals.send_to_pool(SimpleNamespace(app=app, pool=pool, hostname="celery@test"), request.task, request.message)

    assert entered == ["invert"]


@pytest.mark.parametrize("is_disabled", [False, True])
def test_strategy_skips_the_rate_limit_if_it_is_disabled(app, is_disabled):
    request, consumer = request_for(app, 2), MagicMock(disable_rate_limits=False)
    if is_disabled:
        internals.disable_rate_limits(consumer)
    handle = request.task.start_strategy(app, consumer, task_reserved=lambda _: None)

    handle(request.message, None, None, None, [])

    assert consumer.on_task_request.called == is_disabled


def test_pool_exists_from_its_first_use_until_the_connections_are_dropped(app):
    assert internals.existing_pool(app) is None
    assert app.pool is internals.existing_pool(app)
    internals.drop_connections(app)
    assert internals.existing_pool(app) is None
