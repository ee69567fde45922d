"""`relet scale-hint`: how many workers are needed."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, count
from relet.job.duration import format_us, to_us
from relet.records.health import ScaleHint
from relet.records.words import plural
from relet.runtime.clock import SECOND


def configure(parser: Parser) -> None:
    parser.uses_store(run)
    parser.add_argument("-q", "--queue", metavar="QUEUE", default="", help="only for this queue")
    parser.add_argument("--within", metavar="DURATION", default="30s", help="how long a job should wait at most (30s)")
    parser.add_argument(
        "--slots",
        metavar="N",
        type=count,
        default=0,
        help="slots of each worker (default: as the current workers have)",
    )


def run(at: CommandHost, args: Namespace, out: Output) -> None:
    from relet.operations import health

    to_us(args.within, name="--within")
    found = at.do(health.scale, queue=args.queue, within=args.within, slots=args.slots)
    out.record(found, lambda: _lines(found, out))


def _lines(found: ScaleHint, out: Output) -> Iterator[str]:
    took, waited = (round(getattr(found, key) * SECOND) for key in ("run_seconds", "oldest_seconds"))
    yield from out.facts(
        [
            ("wanted", f"{plural(found.wanted, 'worker')} of {plural(found.slots, 'slot')}"),
            ("there", found.workers),
            ("ready", f"{found.ready:,}" + (f", the oldest for {format_us(waited)}" if found.ready else "")),
            ("running", f"{found.running:,}" + (f"; a run takes {format_us(took)}" if took else "")),
        ]
    )
