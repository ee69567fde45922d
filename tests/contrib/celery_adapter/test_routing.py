"""The queues that a message reaches, and the exchange and routing key that its task sees."""

from collections import Counter
from types import SimpleNamespace

import pytest
from celery import chord, group
from kombu import Queue, binding

from relet.contrib.celery import Celery
from relet.contrib.celery.hosted.pool import PoolCall, PoolJob
from relet.contrib.celery.messages import Route
from relet.contrib.celery.run import CURRENT_RUN
from relet.errors import UsageError
from relet.store.schema import bring_up_to_date
from tests.contrib.celery_adapter.deployment import deployed, value
from tests.contrib.celery_adapter.routing_cases import BUS, CASES, send_to_relet, settings, stored_messages, to
from tests.support.waiting import until

PAID = to(BUS, "order.paid")


@pytest.fixture
def celery(tmp_path):
    with Celery(relet=f"sqlite:///{tmp_path}/jobs.db", set_as_current=False) as app:
        app.conf.update(settings())
        yield app


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_message_reaches_the_queues_that_it_would_on_rabbitmq(celery, case):
    celery.conf.update(case.settings)

    assert [queue for queue, *_ in send_to_relet(celery, case.options)] == case.queues.split()


def test_only_a_routed_job_stores_its_route(celery):
    sent = [celery.send_task("work", **options) for options in ({}, {"queue": "scans"}, to(BUS, "word"))]

    stored = [celery.relet_adapter.bridge.jobs_of(each.id)[0].args for each in sent]
    assert ["sent_to" in each for each in stored] == [False, False, True]


def test_call_that_names_a_queue_with_bindings_is_not_dropped(celery):
    celery.conf.update(task_default_exchange_type="topic", task_queues=[Queue(name, [binding(BUS)]) for name in "ab"])
    celery.conf.task_default_queue = "b"

    assert send_to_relet(celery, {"queue": "a"}) == [("a", "b", "b")]


def test_message_is_stored_in_all_its_queues_or_none(celery):
    celery.conf.task_queues = [Queue("orders", BUS, "#"), Queue("x" * 1000, BUS, "#")]

    with pytest.raises(UsageError):
        celery.send_task("work", **PAID)

    assert celery.relet.jobs.list() == []


def test_repeated_run_sends_a_step_to_all_its_queues_once(celery):
    job = PoolJob(SimpleNamespace(created_at=0), "parent", Route("", "celery"), may_have_sent=True)
    token = CURRENT_RUN.set(PoolCall(celery.relet_adapter.bridge, job))
    try:
        for _ in range(2):
            celery.send_task("work", task_id="step", **PAID)
    finally:
        CURRENT_RUN.reset(token)

    assert sorted(each.queue for each in stored_messages(celery, "step")) == ["audit", "orders"]


APPLICATION = """
from kombu import binding

bus = Exchange("bus", "topic")
app.conf.task_default_exchange_type = "topic"
app.conf.task_queues = [
    Queue("celery"),
    Queue("orders", bus, "order.*"),
    Queue("audit", [binding(bus, "order.#"), binding(bus, "login")]),
    Queue("east", Exchange("everyone", "fanout")),
]
app.conf.task_routes = {"shop.tick": {"exchange": "bus", "routing_key": "login"}}
app.conf.beat_schedule = {"tick": {"task": "shop.tick", "schedule": 365 * 86400}}

def note(task):
    from relet.contrib.celery.run import CURRENT_RUN
    info = task.request.delivery_info
    record(task.request.id, CURRENT_RUN.get().claim.queue, f"{info['exchange']}/{info['routing_key']}")

@task(bind=True, acks_late=True)
def handle(self, then=None, **options):
    note(self)
    if then == "retry" and self.request.retries < 2:
        raise self.retry(countdown=0, **options)
    if then == "requeue" and not self.request.delivery_info["redelivered"]:
        raise Reject(requeue=True)
    if then == "replace":
        raise self.replace(handle.si().set(**options))
    return 1

@task(bind=True)
def die_in_audit(self):
    from relet.contrib.celery.run import CURRENT_RUN
    if CURRENT_RUN.get().claim.queue == "audit":
        while not self.AsyncResult(self.request.id).successful():
            time.sleep(0.02)
        os.kill(os.getpid(), signal.SIGKILL)

@task(bind=True)
def tick(self):
    note(self)
"""


@pytest.fixture(scope="module", params=["relet", "celery"])
def shop(request, tmp_path_factory):
    path = tmp_path_factory.mktemp("shop")
    bring_up_to_date(url := f"sqlite:///{path}/jobs.db")
    with deployed(path, url, has_loader=request.param == "celery") as deployment:
        deployment.extend(APPLICATION)
        exec(APPLICATION, vars(deployment.tasks))
        with deployment.worker():
            yield deployment


def runs(shop, task_id):
    """Wait for all jobs, and count a task's runs by their queue and route."""
    until(lambda: all(job.state in ("succeeded", "cancelled", "dead") for job in shop.relet.jobs.list()))
    return Counter(line.partition(" ")[2] for line in shop.events() if line.startswith(str(task_id)))


LOGIN = to(BUS, "login")
RUNS = {
    "retry in each queue": (PAID, "retry", {}, {"orders bus/order.paid": 3, "audit bus/order.paid": 3}),
    "retry with other arguments": (LOGIN, "retry", {"kwargs": {}}, {"audit bus/login": 2}),
    "retry of a job without a route": (
        {"exchange": "", "routing_key": "audit", "exchange_type": "topic"},
        "retry",
        {},
        {"audit /audit": 3},
    ),
    "retry without a key": ({"exchange": "everyone", "routing_key": ""}, "retry", {}, {"east everyone/": 3}),
    "retry in another queue": (LOGIN, "retry", {"queue": "celery"}, {"audit bus/login": 1, "celery celery/celery": 2}),
    "retry with another key": (
        LOGIN,
        "retry",
        {"routing_key": "order.a.b"},
        {"audit bus/login": 1, "audit bus/order.a.b": 2},
    ),
    "requeue": (PAID, "requeue", {}, {"orders bus/order.paid": 2, "audit bus/order.paid": 2}),
    "replace": (LOGIN, "replace", PAID, {"audit bus/login": 1, "audit bus/order.paid": 1, "orders bus/order.paid": 1}),
}


@pytest.mark.slow
@pytest.mark.parametrize(("sent_to", "then", "options", "expected"), RUNS.values(), ids=RUNS)
def test_task_sees_its_route_and_a_retry_stays_in_its_queue(shop, sent_to, then, options, expected):
    result = shop.tasks.handle.apply_async((), {"then": then, **options}, **sent_to)

    assert runs(shop, result.id) == expected


@pytest.mark.slow
def test_revoke_of_an_unsent_step_holds_in_all_its_queues(shop):
    step = shop.tasks.handle.si().set(**PAID)
    result = step.freeze()
    result.revoke()

    step.delay()

    assert runs(shop, result.id) == {}
    assert [job.state for job in shop.jobs(result)] == ["cancelled"] * 2


@pytest.mark.slow
def test_success_in_one_queue_does_not_hide_a_death_in_another(shop):
    result = shop.tasks.die_in_audit.apply_async(**PAID)

    runs(shop, result.id)

    assert {job.info().queue: job.state for job in shop.jobs(result)} == {"orders": "succeeded", "audit": "dead"}


@pytest.mark.slow
def test_canvas_follows_the_exchanges(shop):
    handle = shop.tasks.handle
    member, link = handle.si().set(**PAID), handle.si().set(**LOGIN)
    member_id, link_id = member.freeze().id, link.freeze().id

    result = chord(group(member, handle.si()), shop.tasks.total.s().set(link=link)).delay()

    assert value(result) == 2
    assert runs(shop, member_id) == {"orders bus/order.paid": 1, "audit bus/order.paid": 1}
    assert runs(shop, link_id) == {"audit bus/login": 1}
    assert shop.events().count("total 1 1") == 1


@pytest.mark.slow
@pytest.mark.parametrize("shop", ["relet"], indirect=True)  # Celery's Beat sends a task as any caller does.
def test_periodic_task_follows_its_route(shop):
    until(shop.relet.routines.list)

    job_id = shop.relet.routines["tick"].trigger()

    assert runs(shop, job_id) == {"audit bus/login": 1}


@pytest.mark.slow
def test_first_send_under_the_loader_binds_its_queue_object(tmp_path):
    code = "import celery, kombu; celery.Celery().send_task('x', queue=kombu.Queue('q', kombu.Exchange('e', 'topic'), '#'))"
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as shop:
        shop.folder().python("-c", code)

        assert [job.queue for job in shop.relet.jobs.list()] == ["q"]
