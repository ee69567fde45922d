"""What `relet doctor`, a starting worker and a sender say about the features of a broker that do not carry over."""

import re
import time

import pytest
from celery.beat import ScheduleEntry
from celery.bootsteps import ConsumerStep, StartStopStep
from kombu import Exchange, Queue, binding

from relet.contrib.celery import Celery
from relet.contrib.celery.broker_features import find_broker_features
from relet.errors import SettingsError, UsageError
from relet.operations.doctor.examine import has_fixable_warning
from tests.contrib.celery_adapter.deployment import deployed
from tests.support.waiting import WAIT_SECONDS


@pytest.fixture
def celery(tmp_path):
    with Celery(relet=f"sqlite:///{tmp_path}/jobs.db", set_as_current=False) as app:
        yield app


def findings(celery):
    found = list(find_broker_features(celery))
    assert not has_fixable_warning(found)
    return [f"{each.found}. Instead, {each.next}" for each in found]


def queue(*args, **options):
    return {"task_queues": [Queue("mail", *args, **options)]}


def argument(name, value):
    return queue(queue_arguments={name: value})


REPORTED = {
    "topic": (queue(Exchange("bus", "topic")), "exchange bus .* every sender"),
    "fanout in a binding": (queue([binding(Exchange("all", "fanout"))]), "exchange all .* every sender"),
    "default topic": ({"task_default_exchange_type": "topic"}, "exchange celery .* every sender"),
    "exchange of others": ({"task_routes": {"a.*": {"exchange": "crm", "routing_key": "a"}}}, "exchange crm "),
    "alternate": (queue(Exchange("in", arguments={"alternate-exchange": "rest"})), "alternate-exchange of in.*queue="),
    "dead letters": (argument("x-dead-letter-exchange", ""), "x-dead-letter-exchange .*on_dead"),
    "consumer priority": (queue(consumer_arguments={"x-priority": 5}), "x-priority .*RELET_TIER"),
}
REFUSED = {
    "headers": (queue(Exchange("kinds", "headers")), "kinds has the type headers.*task_routes"),
    "delays": (queue(Exchange("later", "x-delayed-message")), "later .*countdown="),
    "delay queue": (queue(message_ttl=2, queue_arguments={"x-dead-letter-exchange": ""}), "queue mail.*countdown="),
    "length": (queue(max_length=2, max_length_bytes=9), "x-max-length, x-max-length-bytes of .*--max-wait"),
    "one consumer": (argument("x-single-active-consumer", value=True), "mail.*--concurrency 1"),
    "unknown": (argument("x-message-deduplication", value=True), "x-message-deduplication of the queue mail"),
    "queue in a route": ({"task_routes": ([("a", {"queue": Queue("own", max_length=1)})],)}, "queue own"),
    "fifo": ({"broker_transport": "sqs", "task_default_queue": "pay.fifo"}, "pay.fifo .*order="),
}


@pytest.mark.parametrize(("settings", "pattern"), REFUSED.values(), ids=REFUSED)
def test_worker_refuses_a_feature_without_which_it_would_do_harm(celery, settings, pattern):
    celery.conf.update(settings)

    with pytest.raises(SettingsError, match=pattern):
        celery.relet_adapter.prepare_worker(celery.relet.settings)


@pytest.mark.parametrize(("settings", "pattern"), REPORTED.values(), ids=REPORTED)
def test_feature_is_named_with_its_replacement(celery, settings, pattern):
    celery.conf.update(settings)

    (finding,) = findings(celery)

    assert re.search(pattern, finding)


@pytest.mark.parametrize("acknowledges_failures", [False, True])
@pytest.mark.parametrize("broker", ["sqs", "amqp"])
def test_features_of_sqs_are_named_only_for_that_broker(celery, broker, acknowledges_failures):
    celery.conf.broker_url = f"{broker}://unused:unused@127.0.0.1:9"

    @celery.task(acks_late=True, acks_on_failure_or_timeout=acknowledges_failures, shared=False)
    def flaky(): ...

    patterns = ["SQS.*countdown=.*on_dead"]
    if not acknowledges_failures:
        patterns.append("backoff_policy.*autoretry_for=")
    for pattern, finding in zip(patterns if broker == "sqs" else [], findings(celery), strict=True):
        assert re.search(pattern, finding)


def test_harmless_configuration_is_quiet(celery):
    harmless = {
        "x-queue-type": "quorum",
        "x-queue-mode": "lazy",
        "x-ha-policy": "all",
        "x-single-active-consumer": False,
    }
    celery.conf.update(
        task_queues=[Queue("mail", Exchange("mail"), "mail", queue_arguments=harmless, max_priority=9, expires=60)],
        task_queue_max_priority=10,
        beat_schedule={"often": ScheduleEntry(task="ping", schedule=5, app=celery)},
        task_routes=[
            {"a": "mail", "b": {"exchange": "mail", "expires": 5}, "c": {"exchange": "C.dq2", "routing_key": "a@b"}},
            lambda *_args, **_options: pytest.fail("A router needs a real call."),
        ],
    )
    celery.steps["consumer"].add(StartStopStep)

    assert findings(celery) == []


class Listener(ConsumerStep):
    pass


@pytest.mark.parametrize("step", [Listener, f"{__name__}:Listener"])
def test_consumer_step_is_named(celery, step):
    celery.steps["consumer"].add(step)

    (finding,) = findings(celery)

    assert re.search("Listener .*kombu.Connection", finding)


@pytest.mark.parametrize(
    ("settings", "options", "pattern"),
    [
        ({}, {"MessageGroupId": "7"}, "MessageGroupId.*order="),
        ({}, {"MessageDeduplicationId": "order-7"}, "MessageDeduplicationId.*idempotency_key="),
        (argument("x-dead-letter-exchange", ""), {"queue": "mail", "expiration": 60}, "countdown="),
        (queue(Exchange("later", "x-delayed-message")), {"queue": "mail"}, "x-delayed-message.*countdown="),
    ],
)
def test_call_that_relet_cannot_honour_is_refused(celery, settings, options, pattern):
    celery.conf.update(settings)

    with pytest.raises(UsageError, match=pattern):
        celery.send_task("pay", **options)

    assert celery.relet.jobs.list() == []


@pytest.mark.slow
@pytest.mark.parametrize("has_loader", [False, True], ids=["relet worker", "celery worker"])
def test_delay_and_time_to_live_apply(tmp_path, shared_url, has_loader):
    with deployed(tmp_path, shared_url, has_loader=has_loader) as shop:
        send = shop.tasks.process.apply_async
        expired = [send(expiration=1), send(queue=Queue("celery", message_ttl=1))]
        in_time = [send(expiration=600), send(expires=600)]
        delayed = send(DelaySeconds=900, expiration=1)
        time.sleep(1.1)
        with shop.worker():
            for result in expired:
                shop.job(result, "cancelled")
            for result in in_time:
                shop.job(result, "succeeded")
            assert shop.job(delayed).state == "scheduled"


FEATURES = """
import kombu
from celery.bootsteps import ConsumerStep

class Listener(ConsumerStep):
    def get_consumers(self, channel):
        return [kombu.Consumer(channel, [Queue("sensors")], callbacks=[print])]

app.steps["consumer"].add(Listener)
app.conf.task_queues.append(Queue("fresh", consumer_arguments={"x-priority": 5}))
"""


@pytest.mark.slow
@pytest.mark.parametrize("has_loader", [False, True], ids=["relet worker", "celery worker"])
def test_doctor_and_worker_name_the_features(tmp_path, has_loader):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=has_loader) as shop:
        shop.extend(FEATURES)
        with shop.worker(*(("-P", "solo") if has_loader else ("--burst",))) as worker:
            worker.wait(WAIT_SECONDS)
        doctor = shop.command("doctor", "-A", "shop", *["--strict"] * has_loader)

    for output in (shop.log(), " ".join(doctor.split())):
        for text in ("exchange news", "x-priority of the queue fresh", "consumer step Listener"):
            assert text in output


@pytest.mark.slow
@pytest.mark.parametrize("has_loader", [False, True], ids=["relet worker", "celery worker"])
def test_worker_exits_at_a_refused_feature(tmp_path, has_loader):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=has_loader) as shop:
        shop.extend('app.conf.task_queues.append(Queue("short", max_length=5))')
        with shop.worker() as worker:
            assert worker.wait(WAIT_SECONDS) != 0

    assert "x-max-length of the queue short" in shop.log()
