"""`relet import broker`: move the waiting tasks of a Celery application from RabbitMQ or Redis into the store."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from relet.cli.exits import CommandError, Exit
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output, format_table
from relet.cli.parser import Parser, add_confirmation_flags
from relet.cli.target import load_app_or_empty
from relet.errors import Refused, StoreError
from relet.records.formatting import plural
from relet.runtime.clock import SECOND, SystemClock

if TYPE_CHECKING:
    from relet.contrib.celery.bridge import Bridge
    from relet.contrib.celery.broker_move import OldBroker, QueueMove, Remainder

_PROGRESS_INTERVAL_US = 2 * SECOND
_REPEAT = "No task was lost. Next: remove the cause, and run the same command again."
_COLUMNS = (
    Column("QUEUE", lambda move: move.queue),
    Column("FOUND", lambda move: f"{move.found:,}", right=True),
    Column("MOVED", lambda move: f"{move.moved:,}", right=True),
    Column("REPEATS", lambda move: f"{move.repeats:,}", right=True),
    Column("LEFT", lambda move: f"{move.left:,}", right=True),
)


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument(
        "-Q", "--queues", metavar="NAME,…", help="move only these queues (default: all that the application names)"
    )
    add_confirmation_flags(parser)


def run(_host: CommandHost, args: Namespace, out: Output) -> None:
    bridge = _load_bridge(args, out)
    from relet.contrib.celery.broker_move import BrokerFailed, open_old_broker

    try:
        with open_old_broker(bridge.celery) as (broker, url):
            out.info(f"broker {url}")
            moves = _plan(bridge, broker, args, out)
            queues = [move.queue for move in moves if not move.is_foreign]
            remainder = broker.remainder(queues)
            if _confirm(moves, remainder, args, out):
                _move(bridge, broker, moves, out)
                remainder = broker.remainder(queues)
    except BrokerFailed as error:
        raise CommandError(Exit.UNREACHABLE, str(error), _REPEAT) from error
    except KeyboardInterrupt:
        raise CommandError(Exit.FORCED, "the move was interrupted", _REPEAT) from None
    _report(moves, remainder, args, out, url)


def _load_bridge(args: Namespace, out: Output) -> Bridge:
    """Load the application, and check that its store is named and answers."""
    bridge: Bridge | None = getattr(load_app_or_empty(args, out)._adapter, "bridge", None)
    if bridge is None:
        raise CommandError(
            Exit.USAGE, "no Celery application was named", "Next: give the -A that you give to celery worker."
        )
    bridge.celery.connection_for_write().close()  # Under the loader, this refuses the default store.
    bridge.read(lambda store: store.now())
    return bridge


def _plan(bridge: Bridge, broker: OldBroker, args: Namespace, out: Output) -> list[QueueMove]:
    """Choose the queues, and count their messages."""
    from relet.contrib.celery.broker_move import QueueMove, has_router_function, named_queues, own_queues

    given = sorted({name.strip() for name in (args.queues or "").split(",")} - {""})
    if not given and has_router_function(bridge.celery):
        out.info("warning: if the function in task_routes chooses further queues by the arguments, move them with -Q")
    own = given or own_queues(bridge.celery)
    counts = {queue: broker.count(queue) for queue in given or named_queues(bridge.celery)}
    return [
        QueueMove(queue, count, left=count, is_foreign=queue not in own and bool(count and broker.consumers([queue])))
        for queue, count in counts.items()
    ]


def _confirm(moves: Sequence[QueueMove], remainder: Remainder, args: Namespace, out: Output) -> bool:
    if not (total := sum(move.found for move in moves if not move.is_foreign)):
        return False
    if remainder.consumers and not args.dry_run:
        out.info(f"warning: the broker still has {plural(remainder.consumers, 'consumer')}; stop the old workers first")
    return out.confirm(args, "move", f"{plural(total, 'message')} from the broker into the store", total)


def _move(bridge: Bridge, broker: OldBroker, moves: Sequence[QueueMove], out: Output) -> None:
    from relet.contrib.celery.broker_move import move_queue

    clock = SystemClock()
    printed_at = clock.steady()

    def print_progress() -> None:
        nonlocal printed_at
        if clock.steady() - printed_at >= _PROGRESS_INTERVAL_US:
            done = sum(move.moved + move.repeats for move in moves)
            out.info(f"moved {done:,} of {plural(sum(move.found for move in moves), 'message')}")
            printed_at = clock.steady()

    for move in moves:
        try:
            move_queue(bridge, broker, move, print_progress)
        except (StoreError, Refused) as error:
            status = Exit.REFUSED if isinstance(error, Refused) else Exit.UNREACHABLE
            raise CommandError(status, f"the move has stopped in queue {move.queue}", str(error), _REPEAT) from error


def _report(moves: Sequence[QueueMove], remainder: Remainder, args: Namespace, out: Output, url: str) -> None:
    facts = {"broker": url, "dry_run": args.dry_run, "queues": moves, **remainder._asdict()}
    out.record(facts, lambda: format_table(moves, _COLUMNS, out.style, out.width))
    out.flush()
    if remainder.other_queues is None:
        out.info(
            "RabbitMQ does not tell its clients about other queues, or about the messages that a stopping worker still "
            "holds. Check both with: rabbitmqctl list_queues name messages"
        )
    for move in moves:
        if (gone := move.found - move.moved - move.repeats - move.left) > 0:
            out.info(f"{plural(gone, 'message')} of queue {move.queue} had expired, or went to a consumer")
    tried = [move for move in moves if move.is_foreign or not args.dry_run]
    findings = [*_left_in_queues(tried), *_out_of_reach(remainder, {move.queue for move in moves})]
    if findings and not args.dry_run:
        raise CommandError(Exit.REFUSED, "the broker is still needed", *findings)
    for finding in findings:
        out.info(finding)


def _left_in_queues(moves: Sequence[QueueMove]) -> Iterator[str]:
    for move in moves:
        for reason, count in move.refused.items():
            yield f"{plural(count, 'message')} of queue {move.queue} cannot be moved. {reason}."
        if move.is_foreign:
            yield (
                f"Queue {move.queue} was left alone, because it may be another service's and the broker has a consumer. "
                f"When its workers have switched to this store, pass -Q {move.queue}."
            )
        elif rest := move.left - move.refused.total():
            yield (
                f"Queue {move.queue} still has {plural(rest, 'waiting message')}. Check that every sender has "
                "CELERY_LOADER, and run this again."
            )


def _out_of_reach(remainder: Remainder, listed: set[str]) -> Iterator[str]:
    if remainder.consumers:
        yield (
            f"It has {plural(remainder.consumers, 'live consumer')}, which may hold countdowns. Stop the old workers, "
            "and run this again."
        )
    if remainder.unacknowledged:
        yield (
            f"It has {plural(remainder.unacknowledged, 'unacknowledged message')}. A worker returns its own when it "
            "stops. Those of a killed worker return only to a worker without CELERY_LOADER, after the visibility timeout."
        )
    if remainder.delayed:
        yield (
            f"Its delay queues hold {plural(remainder.delayed, 'countdown')}, which reach their own queues only when "
            "they are due. Run this again until they have passed."
        )
    for queue, count in (remainder.other_queues or {}).items():
        if queue not in listed:
            yield f"Its queue {queue} has {plural(count, 'message')}. If they are this application's, pass -Q {queue}."
