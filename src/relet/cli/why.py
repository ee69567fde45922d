"""`relet why`: explain why a job, a schedule or a routine (a scheduled task declared in code) is not running."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Mapping
from typing import Any

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, closest_match
from relet.errors import NotFound
from relet.job.why.schedule import explain_schedule
from relet.operations.short_ids import resolve_batch_id, resolve_job_id
from relet.operations.why import why
from relet.records.jobs import WhyJob
from relet.records.output import to_output
from relet.records.schedules import WhySchedule
from relet.store.port.store import Store


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument(
        "id", metavar="NAME|ID", help="name of a routine or schedule; or a job's id, or its first or last digits"
    )


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    schedule = _explain_schedule(host.store, args.id)
    if schedule is None and not _may_be_id(args.id):
        raise NotFound(_not_found_message(host.store, args.id))
    explanation = schedule or _explain_job(host, args.id)
    out.record(
        explanation,
        lambda: map(out.safe_line, explanation.why if isinstance(explanation, WhyJob) else explanation["why"]),
    )
    host.print_store_url()


def _explain_schedule(store: Store, name: str) -> Mapping[str, Any] | None:
    row = store.insights.schedule(name)
    facts = store.insights.why_schedule(name)
    if row is None or facts is None:
        return None
    explanation = to_output(WhySchedule(name, row.state, explain_schedule(facts)))
    return {facts.schedule.kind.value: name, "state": explanation["state"], "why": explanation["why"]}


def _explain_job(host: CommandHost, text: str) -> WhyJob:
    try:
        return host.perform(why, id=resolve_job_id(host.store, text))
    except NotFound as missing:
        try:
            batch = resolve_batch_id(host.store, text)
        except NotFound:
            raise missing from None
        raise NotFound(f"{batch} is a batch, not a job. To see its progress: relet batches show {batch}") from None


def _may_be_id(text: str) -> bool:
    return len(text) >= 4 and not set(text.lower()) - set("0123456789abcdef-")


def _not_found_message(store: Store, text: str) -> str:
    suggestion = closest_match(text, [row.definition.name for row in store.insights.schedules()])
    hint = (
        f"Did you mean {suggestion!r}?" if suggestion else "See: relet routines ls; relet schedules ls; relet jobs ls"
    )
    return f"There is no routine, schedule or job {text!r}. {hint}"
