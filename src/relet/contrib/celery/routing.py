"""Decide which queues get a message, as a broker's exchanges would."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from relet.contrib.celery.messages import Call
from relet.errors import UsageError
from relet.introspection.celery import kombu_common, registered_task


def bound_queues(celery: Any, exchange: str, routing_key: str) -> list[str]:
    """Return the queues to which a broker would route a message. Raises UsageError if there are none."""
    if not exchange:
        return [routing_key]
    names = [
        queue.name
        for queue in celery.amqp.queues.values()
        if any(_is_bound(binding, exchange, routing_key) for binding in (queue, *queue.bindings))
    ]
    if not names:
        raise UsageError(
            f"No queue of task_queues takes the routing key {routing_key!r} from the exchange {exchange!r}. Nothing was "
            "enqueued. Declare such a queue, or pass queue=."
        )
    return names


def _is_bound(binding: Any, exchange: str, routing_key: str) -> bool:
    if binding.exchange is None or binding.exchange.name != exchange:
        return False
    if is_broadcast(binding):
        raise UsageError(
            f"{exchange!r} is a broadcast queue, which Relet does not support. Nothing was enqueued. Give each worker a "
            "queue of its own, and send the task to each."
        )
    if binding.exchange.type != "topic":
        return binding.exchange.type == "fanout" or binding.routing_key == routing_key
    wildcards = {"*": r"\.[^.]*", "#": r"(\.[^.]*)*"}
    pattern = "".join(wildcards.get(word, re.escape(f".{word}")) for word in binding.routing_key.split("."))
    return re.fullmatch(pattern, f".{routing_key}") is not None


def is_broadcast(queue: object) -> bool:
    """Return whether each worker would get its own copy of this queue's messages."""
    return isinstance(queue, kombu_common.Broadcast)


def routed_queue(celery: Any, name: str, call: Call, options: Mapping[str, Any]) -> str:
    """Return the queue to which Celery's routes send this call."""
    task = registered_task(celery, name)
    queue = options.get("queue") or getattr(task, "queue", None)
    route = celery.amqp.router.route({"queue": queue} if queue else {}, name, *call, task)
    return route["queue"].name if "queue" in route else celery.conf.task_default_queue
