"""`relet jobs`: list, show, explain, change and remove jobs."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial
from shlex import quote

from relet.cli.admin.selection import (
    JobAction,
    SingleAction,
    add_dependents_flag,
    add_flow_flags,
    add_job_filter,
    add_selection_arguments,
    apply_action,
    flow_choice,
    job_filter_values,
)
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands, add_limit_flag, positive_int
from relet.formats.duration import format_us, to_us
from relet.formats.ids import as_uuid
from relet.job.state import State
from relet.job.steps import StepKind
from relet.operations import jobs, reorder, rerun
from relet.operations.bulk import Changes
from relet.operations.copies import copy_result
from relet.operations.operation import Operation
from relet.operations.selection import require_job
from relet.operations.short_ids import resolve_job_id
from relet.records.formatting import ago, clock, plural
from relet.records.jobs import AttemptInfo, BondInfo, Change, JobInfo, UsageEntry, ValueInfo
from relet.records.record import compact, safe_text, to_output
from relet.rules.costs.costs import spent_text, sum_by_unit, unit_of


def _enqueue_again(host: CommandHost, job_id: str) -> Change:
    row = require_job(host.store, job_id)
    copy = host.perform(rerun.run_again, id=job_id)
    return copy_result(row, copy.id.bytes, created=copy.created)


def _action(name: str, past_tense: str, many: Operation[Changes], one: SingleAction | None) -> JobAction:
    return JobAction(name, past_tense, many, one, resolve_job_id, job_filter_values)


ACTIONS = {
    "cancel": _action("cancel", "cancelled", jobs.cancel_many, jobs.cancel),
    "retry": _action("retry", "retried", rerun.retry_many, None),
    "rm": _action("remove", "deleted", jobs.delete_many, jobs.delete),
    "again": _action("re-enqueue", "re-enqueued", rerun.run_many_again, _enqueue_again),
    "prioritize": _action("prioritize", "given another priority", reorder.prioritize_many, reorder.prioritize),
    "snooze": _action("snooze", "snoozed", reorder.snooze_many, reorder.snooze),
    "release": _action("release", "released", reorder.release_many, reorder.release),
}
"""The actions on jobs, by subcommand name."""
_ACTION_FLAGS = {"reason": "reason", "grace": "grace", "to": "priority", "due": "due", "dependents": "dependents"}
"""Maps flags of `relet jobs` subcommands, such as `--to`, to the names of the action's parameters, such as `priority`.

Each subcommand has only some of these flags.
"""


def run_action(name: str, host: CommandHost, args: Namespace, out: Output) -> int:
    inputs = {field: getattr(args, flag) for flag, field in _ACTION_FLAGS.items() if flag in args}
    grace = inputs.get("grace")
    grace_us = host.settings.cancel_grace_us if grace is None else to_us(grace, name="--grace")
    action = ACTIONS[name]
    if name == "cancel":
        # With --keep-steps, even a single id can end many jobs, and each is listed.
        one = None if args.keep_steps or args.spare_flows else action.one
        action = replace(action, one=one, bulk_inputs=flow_choice(args))
    status, changes = apply_action(host, args, out, action, **inputs)
    if any(change.did == "asked to cancel" for change in changes):
        out.info(
            f"a running job is notified within a second, and has {format_us(grace_us)} to stop. After that, a job in "
            "its own process is killed. Any other job is abandoned: a thread stops once its library call has returned"
        )
    if name == "snooze":
        _warn_about_sleeping_flow(host, out, changes[:MAX_CHECKED_FOR_SLEEPS])
    return status


def _warn_about_sleeping_flow(host: CommandHost, out: Output, changes: Sequence[Change]) -> None:
    """After `relet jobs snooze`, warn the user if one of the jobs is a flow that is waiting in `flow.sleep`.

    Rescheduling the job does not end that sleep, so the warning suggests `relet flows skip`, which does.
    """
    for job_id in (change.id for change in changes if change.done):
        rows = host.store.insights.steps(as_uuid(job_id).bytes, only_open=True)
        if timed := [row for row in rows if row.kind in (StepKind.SLEEP, StepKind.WAIT) and row.due_at is not None]:
            command = f"relet flows skip {job_id} {quote(timed[0].label)}"
            out.info(f"a snooze does not shorten the sleep or the timeout of a flow; to end it now: {command}")
            return


MAX_CHECKED_FOR_SLEEPS = 20
LOG_LINES = 200


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    ls = subcommands.add("ls", "list jobs, newest first", run_ls)
    add_job_filter(ls)
    ls.add_argument("--limit", type=positive_int, default=50, help="list at most this many (50)")
    ls.add_argument("--before", metavar="ID", help="only jobs older than this one: the next page")
    show = subcommands.add("show", "show one job with its history, log lines and usage", run_show)
    show.add_argument("id", help="job id, or its first or last digits")
    add_limit_flag(show, "log lines", LOG_LINES, flag="--logs")
    why = subcommands.add("why", "explain why a job is not running, or how it ended", run_why)
    why.add_argument("id", help="job id, or its first or last digits")
    cancel = _add_action(subcommands, "cancel", "cancel pending jobs, and ask running jobs to stop")
    cancel.add_argument("--reason", default="", help="a reason, passed to the job and kept in its history")
    cancel.add_argument("--grace", help="how long a running job may take to stop (the cancel_grace setting, 20s)")
    add_flow_flags(cancel)
    prioritize = _add_action(subcommands, "prioritize", "change the priority of pending jobs")
    prioritize.add_argument("--to", required=True, metavar="PRIORITY", help="low, normal, high, critical, or a number")
    snooze = _add_action(subcommands, "snooze", "reschedule pending jobs to a later time or to now")
    snooze.add_argument("--due", required=True, metavar="WHEN", help='"2h" from now on, an ISO 8601 time, or now')
    _add_action(subcommands, "release", "take hanging jobs from their workers, and requeue them")
    add_dependents_flag(_add_action(subcommands, "retry", "run dead jobs again, with their attempts reset"))
    _add_action(subcommands, "again", "enqueue copies of jobs that succeeded or were cancelled")
    _add_action(subcommands, "rm", "permanently delete finished jobs and their history")


def _add_action(subcommands: Subcommands, name: str, summary: str) -> Parser:
    return add_selection_arguments(subcommands.add(name, summary, partial(run_action, name)), add_job_filter)


def run_ls(host: CommandHost, args: Namespace, out: Output) -> None:
    before = resolve_job_id(host.store, args.before) if args.before else None
    rows = host.collect_pages(
        jobs.ls, lambda page: page.jobs, before=before, limit=args.limit, **job_filter_values(args)
    )
    cursor = rows[-1].id if len(rows) == args.limit else None
    out.page("jobs", rows, columns(host.now), "no jobs match", cursor)


def columns(now: int) -> list[Column]:
    return [
        Column("id", lambda job: job.id),
        Column("state", lambda job: job.state, state=True),
        Column("task", lambda job: job.task, flexible=True),
        Column("queue", lambda job: job.queue, flexible=True, optional=True),
        Column("age", lambda job: ago(job.created_at, now), right=True),
        Column("failed", lambda job: job.attempts or "", right=True, optional=True),
        Column("worker", lambda job: job.worker, flexible=True, optional=True),
        Column("note", lambda job: _note(job, now), flexible=True),
    ]


def _note(job: JobInfo, now: int) -> str:
    """Return the most useful detail about a job in its current state, for the "note" column."""
    if job.state is State.WAITING:
        return "waits for other jobs: relet jobs why"
    if job.state is State.SCHEDULED:
        return f"due {ago(job.run_at, now)}" if job.run_at else "waiting flow: relet jobs why"
    if job.state is State.RUNNING:
        return f"{'cancel requested ' if job.cancel_asked is not None else ''}{_progress(job)}".strip()
    return (job.error or "").partition("\n")[0]


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    details = host.perform(jobs.show, id=resolve_job_id(host.store, args.id), logs=args.logs)
    out.record(details, lambda: _detail_lines(out, details, host.now))


def _detail_lines(out: Output, details: jobs.ShownJob, now: int) -> Iterator[str]:
    job = details.job
    usage = details.usage
    yield f"{out.style.bold(str(job.id))}  {out.style.state(job.state)}"
    yield from out.key_values([*_detail_fields(job, now), ("cost", _spent(usage))])
    yield from out.section("after", dependency_lines(details.parents))
    yield from out.section("before", dependency_lines(details.children))
    yield from out.section("values", [_value_line(value, now) for value in details.values])
    yield from out.section("attempts", _attempt_lines(details.attempts, usage))
    yield from out.section("log", [f"{line.level:<7} {line.message}" for line in details.logs])
    yield from out.section("usage", [f"{use.kind} {use.amount:f} {use.unit}" for use in usage])


def _value_line(info: ValueInfo, now: int) -> str:
    name = info.name if info.kind == "published" else f"checkpoint{info.name and ' of '}{info.name}"
    return f"{name} = {compact(to_output(info)['value'])} ({ago(info.saved_at, now)} ago)"


def _detail_fields(job: JobInfo, now: int) -> list[tuple[str, object]]:
    data = to_output(job)  # `to_output` redacts secrets and truncates long values.
    return [
        ("task", job.task),
        ("queue", f"{job.queue}, priority {job.priority}"),
        ("args", compact(data["args"])),
        ("tags", ", ".join(f"{name}={value}" for name, value in data["tags"].items())),
        ("line", job.order or ""),
        ("external id", job.external_id or ""),
        ("needs", ", ".join(job.needs)),
        ("enqueued", f"{clock(job.created_at)} ({ago(job.created_at, now)} ago)"),
        ("due", job.run_at and f"{clock(job.run_at)} ({ago(job.run_at, now)})"),
        ("started", clock(job.started_at)),
        ("ended", clock(job.ended_at)),
        ("worker", job.worker),
        ("counters", _counters(job)),
        ("progress", _progress(job)),
        ("cancel requested", _cancel_request_text(job)),
        ("result", "" if job.result is None else compact(data["result"])),
        ("error", job.error),
    ]


def _cancel_request_text(job: JobInfo) -> str:
    if job.cancel_asked is None or job.state.ended:
        return ""
    return job.cancel_asked or "yes, without a reason"


def _counters(job: JobInfo) -> str:
    words = [plural(job.claims, "attempt"), f"{job.attempts:,} failed"]
    words += [plural(job.crashes, "crash", "crashes")] if job.crashes else []
    words += [plural(job.releases, "release")] if job.releases else []
    return ", ".join(words)


def _progress(job: JobInfo) -> str:
    return job.message or "" if job.progress is None else f"{job.progress:.0f} % {job.message or ''}".strip()


def _spent(usage: Iterable[UsageEntry]) -> str:
    return spent_text(sum_by_unit((unit_of(use.kind, use.unit), use.amount) for use in usage))


def _attempt_lines(attempts: list[AttemptInfo], usage: list[UsageEntry]) -> list[str]:
    lines: list[str] = []
    for attempt in attempts:
        took = format_us(attempt.took // timedelta(microseconds=1))
        head = f"{attempt.claim}: {attempt.outcome} on {attempt.worker or '?'} after {took}"
        spent = _spent(use for use in usage if use.claim == attempt.claim)
        head += f", {spent}" if spent else ""
        # Avoid a colon after an amount. In "5 tokens: KeyError", the error would be redacted as a secret token.
        separator = ";" if spent else ":"
        lines.append(f"{head}{separator} {attempt.error}" if attempt.error else head)
        lines += [f"    {line}" for line in attempt.stack.splitlines()]
    return lines


def dependency_lines(dependencies: list[BondInfo]) -> list[str]:
    """Format a job's parents or children, one per line."""
    return [
        f"{dependency.id}  {dependency.state or 'gone'}  {dependency.name or ''}".rstrip()
        for dependency in dependencies
    ]


def run_why(host: CommandHost, args: Namespace, out: Output) -> None:
    from relet.operations.why import why

    explanation = host.perform(why, id=resolve_job_id(host.store, args.id))
    out.record(explanation, lambda: map(safe_text, explanation.why))
    host.print_store_url()
