"""`relet import celery`: convert Celery's `beat_schedule` to Python source that creates the same schedules in Relet.

An entry is rejected if Relet would run something else, or at other times.
"""

from __future__ import annotations

import inspect
import sys
from argparse import Namespace
from collections.abc import Iterator, Mapping
from contextlib import redirect_stdout
from importlib import import_module
from importlib.util import find_spec
from typing import Any, NamedTuple

import msgspec

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.cli.parser import Parser, Subcommands, add_message_flags
from relet.cli.setup import celery_broker
from relet.codec import encode_by_name
from relet.errors import UsageError
from relet.formats.names import queue_name, task_name
from relet.formats.textsafe import describe
from relet.records.record import safe_text
from relet.rules.schedules.celery_beat import convert_schedule, duration_seconds
from relet.rules.schedules.recurrence import Recurrence

_SUPPORTED_OPTIONS = ("queue", "expires", "time_limit")
_HARMLESS_OPTIONS = (
    "compression",
    "delivery_mode",
    "ignore_result",
    "priority",
    "retry",
    "retry_policy",
    "serializer",
    "shadow",
    "soft_time_limit",
)
"""The options that are left out with a note, because the same task still runs at the same times."""
_LONG_INTERVAL_SECONDS = 3600


def configure(parser: Parser) -> None:
    commands = Subcommands(parser)
    celery_broker.configure(commands.add("broker", "move a Celery app's waiting tasks from RabbitMQ or Redis"))
    celery = commands.add("celery", "print Celery's beat_schedule as schedules; changes nothing").set_handler(
        run_celery
    )
    celery.add_argument("-A", "--app", required=True, metavar="MODULE[:ATTR]", help="the Celery app, as for celery -A")
    add_message_flags(celery.add_argument_group("output"))


def run_celery(args: Namespace, out: Output) -> None:
    with redirect_stdout(sys.stderr):  # Keep the project's own output out of the generated source.
        celery = _load_or_fail(args.app)
        converted = list(entries(celery))
    for entry in converted:
        if entry.note:
            out.line(safe_text(f"# {'' if entry.source else 'NOT IMPORTED '}{entry.name!r}: {entry.note}"))
        if entry.source:
            out.line(entry.source)
    out.flush()
    refused = [repr(entry.name) for entry in converted if not entry.source]
    out.info(f"translated {len(converted) - len(refused)} of {len(converted)} entries of beat_schedule")
    out.info("schedules that are kept in a database (django-celery-beat, RedBeat) are not read")
    if refused:
        raise CommandError(
            Exit.REFUSED, f"not imported: {', '.join(refused)}", "Next: see the comments in the output for the reasons."
        )


def _load_or_fail(name: str) -> Any:
    if find_spec("celery") is None:
        raise CommandError(
            Exit.USAGE, "Celery is not installed here", "Next: run this in the environment of your project."
        )
    try:
        return load(name)
    except (Exception, SystemExit) as error:  # The project's code may raise anything.
        raise CommandError(
            Exit.USAGE,
            f"the Celery app {name!r} cannot be loaded: {describe(error, 500)}",
            "Next: run this where you run celery, with the same -A and environment.",
        ) from error


class BeatEntry(NamedTuple):
    """The result of converting one `beat_schedule` entry."""

    name: str
    source: str
    """The generated statement, or "" if the entry cannot be converted. In that case `note` gives the reason."""
    note: str


def load(name: str) -> Any:
    """Load the app as `celery -A name` does, with its tasks and periodic tasks. Exceptions from its code propagate."""
    celery = import_module("celery.app.utils").find_app(name)
    if not isinstance(celery, import_module("celery").Celery):
        raise TypeError(f"expected a celery.Celery app, but found a {type(celery).__module__}.{type(celery).__name__}")
    celery.loader.import_default_modules()
    celery.finalize()
    return celery


def entries(celery: Any) -> Iterator[BeatEntry]:
    """Convert each entry of the app's `beat_schedule`, without connecting to a broker."""
    for name, entry in celery.conf.beat_schedule.items():
        try:
            yield _convert_entry(celery, name, entry)
        except UsageError as unsupported:
            yield BeatEntry(name, "", str(unsupported))
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            yield BeatEntry(name, "", describe(error))


def _convert_entry(celery: Any, name: str, entry: Mapping[str, Any]) -> BeatEntry:
    when = convert_schedule(celery, entry["schedule"], relative=entry.get("relative", False))
    Recurrence.of(**when)
    dropped = set(entry.get("options") or ()).difference(_SUPPORTED_OPTIONS)
    if essential := sorted(dropped.difference(_HARMLESS_OPTIONS)):
        raise UsageError(f"these options have no equivalent in a schedule: {', '.join(essential)}")
    notes = [f"options that were left out: {', '.join(sorted(dropped))}"] if dropped else []
    if "every" in when:  # Like a new Beat, wait for one interval. Without an anchor, the first run would be at once.
        when["anchor"] = (entry.get("last_run_at") or celery.now()).replace(microsecond=0).isoformat()
        if when["every"] >= _LONG_INTERVAL_SECONDS and not entry.get("last_run_at"):
            notes.append("the interval counts from now; to keep its rhythm, set anchor to the time of its last run")
    options = _options(celery, entry)
    parts = [*map(repr, (task_name(name), task_name(entry["task"]), _arguments(celery, entry)))]
    parts += [f"{key}={value!r}" for key, value in {**when, "overlap": "allow", "options": options}.items() if value]
    return BeatEntry(name, f"app.schedules.upsert_by_name({', '.join(parts)})", "; ".join(notes))


def _arguments(celery: Any, entry: Mapping[str, Any]) -> Any:
    """Return the entry's arguments by name, as JSON-compatible values."""
    name = entry["task"]
    args = entry.get("args") or ()
    named = dict[str, Any](entry.get("kwargs") or ())
    if name in celery.tasks:
        named = inspect.signature(celery.tasks[name].run).bind(*args, **named).arguments
    elif args:
        raise UsageError(
            f"task {name!r} is not registered in the Celery app, so its positional args cannot be matched to parameter "
            "names; give them as kwargs"
        )
    # The size is checked against `max_payload` when the schedule is built.
    return msgspec.json.decode(encode_by_name(named, task=name, max_bytes=sys.maxsize))


def _options(celery: Any, entry: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the options of a Celery beat schedule entry to Relet job options.

    The entry's own options override those of the Celery task and of `task_routes`.
    """
    task = celery.tasks.get(entry["task"])
    celery_options = {key: getattr(task, key, None) for key in _SUPPORTED_OPTIONS} | dict[str, Any](
        entry.get("options") or ()
    )
    route = {"queue": celery_options["queue"]} if celery_options["queue"] else {}
    queue = celery.amqp.router.route(route, entry["task"], entry.get("args") or (), entry.get("kwargs") or {})[
        "queue"
    ].name
    options = {} if queue == celery.conf.task_default_queue else {"queue": queue_name(queue)}
    limits = {"expires": celery_options["expires"], "timeout": celery_options["time_limit"]}
    return options | {key: duration_seconds(value) for key, value in limits.items() if value}
