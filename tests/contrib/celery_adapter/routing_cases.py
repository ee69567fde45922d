"""Calls, and the queues that they reach. `test_routing.py` checks them on Relet, and `test_routing_rabbitmq.py` on RabbitMQ."""

from typing import NamedTuple

from celery.utils.nodenames import worker_direct
from kombu import Exchange, Queue, binding

from relet.contrib.celery.messages import unpack
from relet.errors import UsageError

BUS = Exchange("bus", "topic")
EVERYONE = Exchange("everyone", "fanout")
FILES = Exchange("files")
NODE = "one@box"


class Case(NamedTuple):
    options: dict
    """The options of `send_task`."""
    queues: str
    """The names of the queues that get the task, in order."""
    settings: dict


def settings():
    """Return the usual settings. Celery changes the queues that it is given, so each application needs its own."""
    return {
        "task_queues": [
            Queue("celery"),
            Queue("orders", BUS, "order.*"),
            Queue("audit", [binding(BUS, "#.paid"), binding(BUS, "order.#"), binding(FILES, "scan")]),
            Queue("scans", FILES, "scan"),
            Queue("words", [binding(BUS, "*"), binding(BUS, "a.*.c")]),
            Queue("east", EVERYONE),
            Queue("west", EVERYONE, "ignored"),
        ]
    }


def to(exchange, routing_key):
    return {"exchange": exchange.name, "exchange_type": exchange.type, "routing_key": routing_key}


TOPIC_DEFAULT = {"task_default_exchange_type": "topic"}
CASES = {
    "default queue": Case({}, "celery", {}),
    "default exchange by name": Case({"exchange": "celery", "routing_key": "celery"}, "celery", {}),
    "default topic exchange": Case({}, "celery", TOPIC_DEFAULT),
    "queue by name": Case({"queue": "scans"}, "scans", {}),
    "missing queue": Case({"queue": "new"}, "new", {}),
    "queue with bindings by name": Case({"queue": "audit"}, "audit", {}),
    "queue with bindings, through a default topic exchange": Case({"queue": "audit"}, "celery", TOPIC_DEFAULT),
    "queue by name, through its topic exchange": Case({"queue": "orders"}, "audit orders", {}),
    "nameless exchange": Case({"exchange": "", "routing_key": "orders", "exchange_type": "topic"}, "orders", {}),
    "direct": Case(to(FILES, "scan"), "audit scans", {}),
    "direct without a match": Case(to(FILES, "photo"), "", {}),
    "fanout": Case(to(EVERYONE, "any"), "east west", {}),
    "fanout without a key": Case(to(EVERYONE, None), "east west", {}),
    "two bindings of one queue": Case(to(BUS, "order.paid"), "audit orders", {}),
    "# takes no word": Case(to(BUS, "order"), "audit words", {}),
    "* takes only one word": Case(to(BUS, "order.a.b"), "audit", {}),
    "* takes an empty word": Case(to(BUS, "a..c"), "words", {}),
    "key ends in an empty word": Case(to(BUS, "order."), "audit orders", {}),
    "empty key has no word": Case(to(BUS, ""), "", {}),
    "words match whole": Case(to(BUS, "orders.unpaid"), "", {}),
    "route": Case({}, "audit orders", {"task_routes": {"work": {"exchange": "bus", "routing_key": "order.new"}}}),
    "queue object": Case({"queue": Queue("extra", BUS, "order.extra")}, "audit extra orders", {}),
    "queue object in a route": Case({}, "extra", {"task_routes": {"work": {"queue": Queue("extra", BUS, "x.y")}}}),
    "worker_direct": Case({"queue": worker_direct(NODE)}, f"{NODE}.dq2", {}),
    "worker_direct route": Case({"exchange": "C.dq2", "routing_key": NODE}, f"{NODE}.dq2", {}),
}


def stored_messages(celery, task_id):
    return [unpack(job.args, job.queue) for job in celery.relet_adapter.bridge.jobs_of(task_id)]


def send_to_relet(celery, options):
    """Send a task, and return the queue, the exchange and the routing key of each of its jobs."""
    try:
        result = celery.send_task("work", **options)
    except UsageError as error:
        assert "No queue of task_queues takes" in str(error)  # noqa: PT017  most calls do not raise
        return []
    seen = [(each.queue, each.delivered(celery).delivery_info) for each in stored_messages(celery, result.id)]
    return sorted((queue, info["exchange"], info["routing_key"]) for queue, info in seen)
