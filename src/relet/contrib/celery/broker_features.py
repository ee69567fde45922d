"""Translate, refuse or report what RabbitMQ or SQS does for an application besides routing within it.

A delay and a time to live have an equivalent. A feature without one is refused if tasks would otherwise run too early,
too often or side by side, and only reported if nothing is lost without it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Any, cast

from msgspec.structs import replace

from relet.contrib.celery.routing import bindings_of, is_broadcast
from relet.errors import SettingsError, UsageError
from relet.introspection.celery import bootsteps, kombu, nodenames, step_classes
from relet.job.job import NewJob
from relet.operations.doctor.findings import CELERY_ADVICE_CHECK, Findings, bad, warning
from relet.runtime.clock import MS, SECOND

Options = Mapping[str, Any]

_DELAY_OPTIONS = ("delay_seconds", "DelaySeconds")
_REFUSED_OPTIONS = {
    "MessageDeduplicationId": "enqueue a native task with idempotency_key=",
    "MessageGroupId": "use a native task with order=, or with customer= in place of a fair queue",
}
BROKER_OPTIONS = frozenset(("expiration", *_DELAY_OPTIONS, *_REFUSED_OPTIONS))
"""The options of a call that Celery only passes on to a broker."""

_USE_EXPIRES = "pass countdown= where the message expires only to be delayed, or else remove the dead-letter exchange"
_USE_DEAD_LETTERS = "handle Relet's dead letters with `relet dead ls` or @app.relet.on_dead, or use link_error="
_WATCH_BACKLOG = (
    "check queue_declare().message_count before you send, or get an alert with `relet queues limit QUEUE --max-wait 5m`"
)
_REPLACEMENTS = {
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
_ONLY_REPORTED = ("x-dead-letter-", "x-delivery-limit", "x-priority")
"""The prefixes of arguments without which each task still runs as often, and no earlier."""
_FOR_UNKNOWN_ARGUMENT = "do in the tasks what the broker did with it, or remove it"
_HARMLESS_ARGUMENTS = (
    "x-cancel-on-ha-failover",
    "x-consumer-timeout",
    "x-expires",
    "x-ha-",
    "x-max-in-memory-",
    "x-max-priority",
    "x-message-ttl",
    "x-queue-",
    "x-quorum-",
)
"""The prefixes of arguments that Relet needs no replacement for. Most only say how RabbitMQ keeps a queue."""
_ARGUMENTS_OF_OPTIONS = {
    "max_length": "x-max-length",
    "max_length_bytes": "x-max-length-bytes",
}


# ── Calls ─────────────────────────────────────────────────────────────────────────────────────────────────────────────
def with_broker_options(job: NewJob, properties: Options, queue: Any, now: int) -> NewJob:
    """Give a job the delay and the time to live that its call and its queue ask of a broker.

    `properties` must lack `expiration` if Celery has derived it from `expires`. Raises UsageError for an option that has
    no equivalent.
    """
    for name, instead in _REFUSED_OPTIONS.items():
        if properties.get(name) is not None:
            raise UsageError(f"Relet cannot honour {name} of SQS. Nothing was enqueued. Instead, {instead}.")
    if seconds := next(filter(None, map(properties.get, _DELAY_OPTIONS)), None):
        job = replace(job, run_at=max(job.run_at or 0, now + round(float(seconds) * SECOND)))
    arguments = arguments_of(queue)
    ttls_ms = [float(ttl) for ttl in (properties.get("expiration"), arguments.get("x-message-ttl")) if ttl is not None]
    if not ttls_ms:
        return job
    if "x-dead-letter-exchange" in arguments:
        raise UsageError(f"{_forwards_expired(job.queue)}. Nothing was enqueued. Instead, {_USE_EXPIRES}.")
    # On a broker, a worker takes a message with a countdown at once. With a TTL of 0, an idle worker still gets it.
    expires_us = max(0, (job.run_at or 0) - now) + max(SECOND, round(min(ttls_ms) * MS))
    return replace(job, options=replace(job.options, expires_us=expires_us))


def arguments_of(queue: Any) -> Options:
    """Return the arguments that are set for a `kombu.Queue`, which may be None, as RabbitMQ would get them."""
    if queue is None:
        return {}
    arguments = {argument: getattr(queue, option) for option, argument in _ARGUMENTS_OF_OPTIONS.items()}
    if queue.message_ttl is not None:
        arguments["x-message-ttl"] = queue.message_ttl * 1000
    arguments |= {**(queue.queue_arguments or {}), **(queue.consumer_arguments or {})}
    return {name: value for name, value in arguments.items() if value is not None and value is not False}


def _forwards_expired(queue: str) -> str:
    return f"Relet cannot pass an expired task of the queue {queue} on to a dead-letter exchange"


# ── Settings ──────────────────────────────────────────────────────────────────────────────────────────────────────────
def refuse_broker_features(celery: Any) -> None:
    """Raise SettingsError if the application relies on a feature without which a worker would do harm."""
    if refused := [
        f"{each.found}. Instead, {each.next}." for each in find_broker_features(celery) if each.level == "bad"
    ]:
        raise SettingsError(
            "\n".join((*refused, "The worker has not started. Remove these features from Celery's settings."))
        )


def find_broker_features(celery: Any) -> Findings:
    """Report each feature that will not carry over, with its replacement. A worker refuses those that are `bad`."""
    calls = list(known_calls(celery))
    named = [options["queue"] for _, options in calls if isinstance(options.get("queue"), kombu.Queue)]
    queues = [queue for queue in (*celery.amqp.queues.values(), *named) if not is_broadcast(queue)]
    exchanges = [binding.exchange for queue in queues for binding in bindings_of(queue) if binding.exchange]
    for found, instead in (
        *_special_exchanges(exchanges),
        *_ignored_arguments(queues, lambda name: not name.startswith(_ONLY_REPORTED)),
        *_delay_queues(queues),
        *_fifo_queues(celery, queues),
    ):
        yield bad("celery", found, instead)
    for found, instead in (
        *_shared_exchanges(exchanges, [options for _, options in calls]),
        *_alternate_exchanges(exchanges),
        *_ignored_arguments(queues, lambda name: name.startswith(_ONLY_REPORTED)),
        *_consumer_steps(celery),
        *_sqs_features(celery),
    ):
        yield warning(CELERY_ADVICE_CHECK, found, instead)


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
                f"the exchange {name} has the type {exchange.type}, which Relet does not support",
                "pass countdown=" if exchange.type == "x-delayed-message" else "choose the queue in task_routes",
            )


def _alternate_exchanges(exchanges: list[Any]) -> Iterator[tuple[str, str]]:
    for name, exchange in sorted({each.name: each for each in exchanges}.items()):
        if "alternate-exchange" in (exchange.arguments or ()):
            yield (
                f"Relet ignores the alternate-exchange of {name}, so a call that no queue takes raises UsageError",
                "catch that error, and send the task with queue=",
            )


def _ignored_arguments(queues: list[Any], is_wanted: Callable[[str], bool]) -> Iterator[tuple[str, str]]:
    """Report the wanted arguments that are not known to be harmless. Those with the same replacement share a finding."""
    uses: defaultdict[str, set[tuple[str, str]]] = defaultdict(set)
    for queue in queues:
        for name in arguments_of(queue):
            if is_wanted(name) and not name.startswith(_HARMLESS_ARGUMENTS):
                uses[_REPLACEMENTS.get(name, _FOR_UNKNOWN_ARGUMENT)].add((name, queue.name))
    for instead, pairs in uses.items():
        names, owners = (", ".join(sorted(set(column))) for column in zip(*pairs, strict=True))
        yield f"Relet does not support {names} of the queue {owners}", instead


def _delay_queues(queues: list[Any]) -> Iterator[tuple[str, str]]:
    for queue in queues:
        if arguments_of(queue).keys() >= {"x-message-ttl", "x-dead-letter-exchange"}:
            yield _forwards_expired(queue.name), _USE_EXPIRES


def _fifo_queues(celery: Any, queues: list[Any]) -> Iterator[tuple[str, str]]:
    if _was_sqs(celery) and (names := sorted({queue.name for queue in queues if queue.name.endswith(".fifo")})):
        yield (
            f"Relet would run the tasks of the FIFO queue {', '.join(names)} side by side",
            _REFUSED_OPTIONS["MessageGroupId"],
        )


def _was_sqs(celery: Any) -> bool:
    return str(celery.conf.broker_transport or celery.conf.broker_write_url).lower().startswith("sqs")


def _consumer_steps(celery: Any) -> Iterator[tuple[str, str]]:
    steps = step_classes(celery, "consumer")
    if names := sorted(step.__name__ for step in steps if issubclass(step, bootsteps.ConsumerStep)):
        yield (
            f"the consumer step {', '.join(names)} gets no messages from Relet, and ends Celery's worker at its start",
            "read those messages in a process of its own, with a kombu.Connection to your broker",
        )


def _sqs_features(celery: Any) -> Iterator[tuple[str, str]]:
    if not _was_sqs(celery):
        return
    # These are set at AWS, so the application's settings do not show whether it uses them.
    yield (
        "the delay and the dead-letter queue of a queue in SQS do not apply",
        f"pass countdown=, and {_USE_DEAD_LETTERS}",
    )
    if any(map(_leaves_failures_unacknowledged, celery.tasks.values())):
        yield (
            "unlike SQS, Relet does not deliver a failed task again for acks_on_failure_or_timeout=False or a backoff_policy",
            "give the task autoretry_for=, retry_backoff= and max_retries=",
        )


def _leaves_failures_unacknowledged(task: Any) -> bool:
    # Newer versions of Celery split the option in two.
    options = (getattr(task, name, task.acks_on_failure_or_timeout) for name in ("acks_on_failure", "acks_on_timeout"))
    return bool(task.acks_late) and not all(options)
