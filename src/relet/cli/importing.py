"""`relet import`: definitions of other job queues, printed as Python."""

from __future__ import annotations

import sys
from argparse import Namespace
from contextlib import redirect_stdout
from importlib.util import find_spec
from typing import Any

from relet.cli.celery_beat import entries, load
from relet.cli.exits import Exit, Problem
from relet.cli.output import Output
from relet.cli.parser import Parser, Verbs, add_talk_flags
from relet.cli.safe import safe
from relet.job.textsafe import describe


def configure(parser: Parser) -> None:
    celery = Verbs(parser).add("celery", "print Celery's beat_schedule as schedules; changes nothing").runs(run_celery)
    celery.add_argument("-A", "--app", required=True, metavar="MODULE[:ATTR]", help="the Celery app, as for celery -A")
    add_talk_flags(celery.add_argument_group("output"))


def run_celery(args: Namespace, out: Output) -> None:
    with redirect_stdout(sys.stderr):  # what the project prints is no part of the source
        celery = _loaded(args.app)
        found = list(entries(celery))
    for entry in found:
        if entry.note:
            out.line(safe(f"# {'' if entry.source else 'NOT IMPORTED '}{entry.name!r}: {entry.note}"))
        if entry.source:
            out.line(entry.source)
    out.flush()
    refused = [repr(entry.name) for entry in found if not entry.source]
    out.say(f"translated {len(found) - len(refused)} of {len(found)} entries of beat_schedule")
    out.say("schedules that are kept in a database (django-celery-beat, RedBeat) are not read")
    if refused:
        raise Problem(Exit.REFUSED, f"not imported: {', '.join(refused)}", "Next: the comments in the output say why.")


def _loaded(name: str) -> Any:
    if find_spec("celery") is None:
        raise Problem(Exit.USAGE, "Celery is not installed here", "Next: run this in the environment of your project.")
    try:
        return load(name)
    except (Exception, SystemExit) as error:  # the project's code may raise anything
        raise Problem(
            Exit.USAGE,
            f"the Celery app {name!r} cannot be loaded: {describe(error, 500)}",
            "Next: run this where you run celery, with the same -A and environment.",
        ) from error
