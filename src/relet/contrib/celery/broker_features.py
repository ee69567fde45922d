"""Find what RabbitMQ or SQS does for an application besides routing within it. Relet imitates none of that."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, cast

from relet.contrib.celery.routing import bindings_of, is_broadcast
from relet.introspection.celery import bootsteps, kombu, nodenames, step_classes
from relet.logs import get_logger
from relet.operations.doctor.findings import CELERY_ADVICE_CHECK, Findings, warning

Options = Mapping[str, Any]

_USE_EXPIRES = "pass expires=, or countdown= where the message expires only to be delayed"
_USE_DEAD_LETTERS = "handle Relet's dead letters with `relet dead ls` or @app.relet.on_dead, or use link_error="
_WATCH_BACKLOG = (
    "check queue_declare().message_count before you send, or get an alert with `relet queues limit QUEUE --max-wait 5m`"
)
_REPLACEMENTS = {
    "x-message-ttl": _USE_EXPIRES,
    "x-max-length": _WATCH_BACKLOG,
    "x-max-length-bytes": _WATCH_BACKLOG,
    "x-overflow": _WATCH_BACKLOG,
    "x-dead-letter-exchange": _USE_DEAD_LETTERS,
    "x-dead-letter-routing-key": _USE_DEAD_LETTERS,
    "x-dead-letter-strategy": _USE_DEAD_LETTERS,
    "x-delivery-limit": "call retry() with max_retries in place of Reject(requeue=True)",
    "x-single-active-consumer": "run one task at a time with `relet queues limit QUEUE --concurrency 1`",
    "x-priority": "start the workers that should only help out with RELET_TIER=1",
}
_FOR_UNKNOWN_ARGUMENT = "do in the tasks what the broker did with it, or remove it"
_HARMLESS_ARGUMENTS = (
    "x-cancel-on-ha-failover",
    "x-consumer-timeout",
    "x-expires",
    "x-ha-",
    "x-max-in-memory-",
    "x-max-priority",
    "x-queue-",
    "x-quorum-",
)
"""The prefixes of arguments that Relet needs no replacement for. Most only say how RabbitMQ keeps a queue."""
_ARGUMENTS_OF_OPTIONS = {
    "message_ttl": "x-message-ttl",
    "max_length": "x-max-length",
    "max_length_bytes": "x-max-length-bytes",
}
_SQS_FEATURES = (
    (
        "Relet ignores the MessageDeduplicationId of SQS, so a repeated call runs again",
        "enqueue a native task with idempotency_key=",
    ),
    (
        "Relet ignores the MessageGroupId of SQS, and runs the tasks of a .fifo queue side by side",
        "use a native task with order=, or with fair_by= in place of a fair queue",
    ),
    ("Relet ignores the DelaySeconds of SQS, in a call or on a queue, so the task runs at once", "pass countdown="),
    ("no failed task reaches a dead-letter queue of SQS", _USE_DEAD_LETTERS),
)
"""These are set in single calls or at AWS, so the application's settings do not show whether it uses them."""


def find_broker_features(celery: Any) -> Findings:
    """Report each feature that will not carry over, with its replacement."""
    calls = list(known_calls(celery))
    named = [options["queue"] for _, options in calls if isinstance(options.get("queue"), kombu.Queue)]
    queues = [queue for queue in (*celery.amqp.queues.values(), *named) if not is_broadcast(queue)]
    exchanges = [binding.exchange for queue in queues for binding in bindings_of(queue) if binding.exchange]
    for found, instead in (
        *_shared_exchanges(exchanges, [options for _, options in calls]),
        *_special_exchanges(exchanges),
        *_ignored_arguments(queues),
        *_expirations(calls),
        *_consumer_steps(celery),
        *_sqs_features(celery),
    ):
        yield warning(CELERY_ADVICE_CHECK, found, instead)


@cache
def warn_of_expiration(task: str) -> None:
    """Log once that a call of this task has passed `expiration=`, which no setting shows."""
    get_logger("relet.celery").warning("%s. Instead, %s", *_ignored_expiration(task))


def known_calls(celery: Any) -> Iterator[tuple[str, Options]]:
    """Yield the options that routes, tasks and Beat's entries give to calls, each with a task's name or a pattern."""
    given: Any = celery.conf.task_routes
    for table in cast("list[Any]", given) if isinstance(given, list | tuple) else [given]:
        if isinstance(table, Mapping | list | tuple):  # A router function would need a real call.
            for name, route in dict[Any, Any](cast("Any", table)).items():
                options = cast("Options", route) if isinstance(route, Mapping) else {"queue": route}
                yield getattr(name, "pattern", name), options
    for name, task in celery.tasks.items():
        yield name, {option: getattr(task, option, None) for option in ("queue", "exchange", "routing_key")}
    entries: Options = celery.conf.beat_schedule or {}
    for name, entry in entries.items():
        fields = cast("Options", entry if isinstance(entry, Mapping) else vars(entry))
        yield fields.get("task", name), fields.get("options") or {}


def _shared_exchanges(exchanges: list[Any], calls: list[Options]) -> Iterator[tuple[str, str]]:
    """Report the exchanges that are made for many receivers, and those to which only others can have bound a queue."""
    sent_to = [each.get("exchange") or "" for each in calls if each.get("routing_key") or each.get("exchange_type")]
    known = {"", nodenames.WORKER_DIRECT_EXCHANGE.name, *(each.name for each in exchanges)}
    unbound = {str(getattr(each, "name", each)) for each in sent_to} - known
    if names := ", ".join(sorted(unbound | {each.name for each in exchanges if each.type in ("topic", "fanout")})):
        yield (
            f"the exchange {names} reaches only the sender's own task_queues, not the queues of other services or hosts",
            "list those queues in the task_queues of every sender, and give each worker its own with -Q",
        )


def _special_exchanges(exchanges: list[Any]) -> Iterator[tuple[str, str]]:
    for name, exchange in sorted({each.name: each for each in exchanges}.items()):
        if exchange.type not in ("direct", "topic", "fanout"):
            yield (
                f"the exchange {name} has the type {exchange.type}, but Relet routes it as a direct one",
                "pass countdown=" if exchange.type == "x-delayed-message" else "choose the queue in task_routes",
            )
        if "alternate-exchange" in (exchange.arguments or ()):
            yield (
                f"Relet ignores the alternate-exchange of {name}, so a call that no queue takes raises UsageError",
                "catch that error, and send the task with queue=",
            )


def _ignored_arguments(queues: list[Any]) -> Iterator[tuple[str, str]]:
    """Report every argument that is not known to be harmless. Those with the same replacement share a finding."""
    uses: defaultdict[str, set[tuple[str, str]]] = defaultdict(set)
    for queue in queues:
        arguments = {argument: getattr(queue, option) for option, argument in _ARGUMENTS_OF_OPTIONS.items()}
        arguments |= {**(queue.queue_arguments or {}), **(queue.consumer_arguments or {})}
        for name, value in arguments.items():
            if value is not None and value is not False and not name.startswith(_HARMLESS_ARGUMENTS):
                uses[_REPLACEMENTS.get(name, _FOR_UNKNOWN_ARGUMENT)].add((name, queue.name))
    for instead, pairs in uses.items():
        names, owners = (", ".join(sorted(set(column))) for column in zip(*pairs, strict=True))
        yield f"Relet ignores {names} of the queue {owners}", instead


def _expirations(calls: list[tuple[str, Options]]) -> Iterator[tuple[str, str]]:
    if names := sorted(
        {name for name, each in calls if each.get("expiration") is not None and not each.get("expires")}
    ):
        yield _ignored_expiration(", ".join(names))


def _ignored_expiration(tasks: str) -> tuple[str, str]:
    return f"Relet ignores expiration= in calls of {tasks}, so they run however late", _USE_EXPIRES


def _consumer_steps(celery: Any) -> Iterator[tuple[str, str]]:
    steps = step_classes(celery, "consumer")
    if names := sorted(step.__name__ for step in steps if issubclass(step, bootsteps.ConsumerStep)):
        yield (
            f"the consumer step {', '.join(names)} gets no messages from Relet, and ends Celery's worker at its start",
            "read those messages in a process of its own, with a kombu.Connection to your broker",
        )


def _sqs_features(celery: Any) -> Iterator[tuple[str, str]]:
    conf = celery.conf
    if not str(conf.broker_transport or conf.broker_write_url).lower().startswith("sqs"):
        return
    yield from _SQS_FEATURES
    if any(map(_leaves_failures_unacknowledged, celery.tasks.values())):
        yield (
            "unlike SQS, Relet does not deliver a failed task again for acks_on_failure_or_timeout=False or a backoff_policy",
            "give the task autoretry_for=, retry_backoff= and max_retries=",
        )


def _leaves_failures_unacknowledged(task: Any) -> bool:
    # Newer versions of Celery split the option in two.
    options = (getattr(task, name, task.acks_on_failure_or_timeout) for name in ("acks_on_failure", "acks_on_timeout"))
    return bool(task.acks_late) and not all(options)
