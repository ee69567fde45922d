"""`relet why`: explain why a job, a schedule, a routine, or the jobs of a queue or a task are not running."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Mapping
from shlex import quote
from typing import Any

from msgspec.structs import replace

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.errors import NotFound
from relet.formats.ids import SHOWN_DIGITS, ShortId
from relet.formats.suggest import nearest
from relet.job.state import State
from relet.operations import jobs
from relet.operations.not_found import UnregisteredRoutine, look_up
from relet.operations.schedules import routine_of_function
from relet.operations.short_ids import resolve_batch_id, resolve_job_id
from relet.operations.stored_names import stored_names
from relet.operations.why import why
from relet.records.jobs import WhyJob
from relet.records.record import to_output
from relet.records.schedules import WhySchedule
from relet.records.workers import WorkerAdvice
from relet.rules.why.schedule import explain_schedule
from relet.store.port.store import Store


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument(
        "id",
        metavar="NAME|ID",
        help="name of a routine, schedule, queue or task; or a job's id, or its first or last digits",
    )


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    name = args.id.strip()
    explanation = look_up(
        host.store,
        lambda: _explain_schedule(host, name) or _explain_name(host, name) or _explain_job(host, args.id),
    )
    out.record(
        explanation,
        lambda: map(out.safe_line, explanation.why if isinstance(explanation, WhyJob) else explanation["why"]),
    )
    host.print_store_url()


def _explain_schedule(host: CommandHost, name: str) -> Mapping[str, Any] | None:
    store = host.store
    row = store.insights.schedule(name)
    if row is None and "." not in name and (routine := routine_of_function(store, name)):
        if name in stored_names(store)["queue"]:
            return None
        row = routine
        name = routine.definition.name
    facts = store.insights.why_schedule(name)
    if row is None or facts is None:
        return None
    facts = replace(
        facts, worker_kind=WorkerAdvice(store.insights).kind_for(facts.schedule.task), store=host.settings.whole_url
    )
    explanation = to_output(WhySchedule(name, row.state, explain_schedule(facts)))
    return {facts.schedule.kind.value: name, "state": explanation["state"], "why": explanation["why"]}


def _explain_name(host: CommandHost, name: str) -> Mapping[str, Any] | None:
    """Explain why the jobs of a queue or task are not running. Returns None if no queue or task has this name.

    The explanation uses examples: the newest ready, waiting, scheduled and running job.
    """
    if (short := ShortId.parse(name)) and len(short.digits) >= SHOWN_DIGITS:
        return None
    known = stored_names(host.store)
    tasks = [task for task in known["task"] if task.endswith(f".{name}")]
    noun = "queue" if name in known["queue"] else "task"
    name = tasks[0] if name not in known[noun] and len(tasks) == 1 else name
    lines: list[str] = []
    for state in (State.READY, State.WAITING, State.SCHEDULED, State.RUNNING):
        for job in host.collect_pages(jobs.ls, lambda page: page.jobs, **{noun: name}, state=state.value, limit=1):
            lines.append(f"The newest {state} job of {noun} {name} is {job.id}.")
            lines += (f"  {line}" for line in to_output(host.perform(why, id=str(job.id)))["why"])
    if not lines and name in known[noun]:
        lines = [f"No job of {noun} {name} is pending or running. See its jobs: relet jobs ls --{noun} {quote(name)}"]
    return {noun: name, "why": lines} if lines else None


def _explain_job(host: CommandHost, text: str) -> WhyJob:
    if ShortId.parse(text) is None:
        if text in host._declared_schedules:
            raise UnregisteredRoutine(text)
        raise NotFound(_not_found_message(host.store, text))
    try:
        return host.perform(why, id=resolve_job_id(host.store, text))
    except NotFound as missing:
        try:
            batch = resolve_batch_id(host.store, text)
        except NotFound:
            raise missing from None
        raise NotFound(f"{batch} is a batch, not a job. To see its progress: relet batches show {batch}") from None


def _not_found_message(store: Store, text: str) -> str:
    schedules = {row.definition.name for row in store.insights.schedules()}
    suggestion = nearest(text, sorted(schedules.union(*stored_names(store).values())))
    hint = (
        f"Did you mean {suggestion!r}?" if suggestion else "See: relet routines ls; relet schedules ls; relet jobs ls"
    )
    return f"There is no routine, schedule, queue, task or job {text!r}. {hint}"
