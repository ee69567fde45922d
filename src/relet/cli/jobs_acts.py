"""`relet jobs cancel`, `retry`, `rm`, `again`, `prioritize`, `snooze` and `release`."""

from __future__ import annotations

from argparse import Namespace
from typing import Any

from relet.cli.acts import Act, One, change
from relet.cli.flags import JOB_FILTERS, said
from relet.cli.host import CommandHost, host
from relet.cli.named import job_named
from relet.cli.output import Output
from relet.job.duration import format_us, to_us
from relet.job.ids import id_text
from relet.operations import again, jobs, reorder
from relet.operations.bulk import Changes
from relet.operations.operation import Operation
from relet.records.jobs import Change
from relet.store.port.store import Store


def _id_of(store: Store, text: str) -> str:
    return id_text(job_named(store, text).id)


def _again(at: CommandHost, job_id: str) -> Change:
    return again.copied(job_named(at.store, job_id), at.do(again.run_again, id=job_id))


def _act(verb: str, verbed: str, many: Operation[Changes], one: One | None) -> Act:
    return Act(verb, verbed, many, one, _id_of, lambda args: said(args, JOB_FILTERS))


CANCEL = _act("cancel", "cancelled", jobs.cancel_many, jobs.cancel)
RETRY = _act("retry", "retried", again.retry_many, None)
REMOVE = _act("remove", "deleted", jobs.delete_many, jobs.delete)
AGAIN = _act("enqueue anew", "enqueued anew", again.run_many_again, _again)
PRIORITIZE = _act("prioritize", "given another priority", reorder.prioritize_many, reorder.prioritize)
SNOOZE = _act("snooze", "snoozed", reorder.snooze_many, reorder.snooze)
RELEASE = _act("take back", "taken back", reorder.release_many, reorder.release)


def _run(args: Namespace, out: Output, act: Act, **given: Any) -> int:
    with host(args, out) as at:
        return change(at, args, out, act, **given)[0]


def cancel(args: Namespace, out: Output) -> int:
    with host(args, out) as at:
        grace_us = at.settings.cancel_grace_us if args.grace is None else to_us(args.grace, name="--grace")
        status, changes = change(at, args, out, CANCEL, reason=args.reason, grace=args.grace)
    if any(one.did == "asked to cancel" for one in changes):
        out.say(
            f"a running job is told within a second, and has {format_us(grace_us)} to end; then a process is killed, "
            "and anything else abandoned: a thread runs on, and what it returns is refused"
        )
    return status


def retry(args: Namespace, out: Output) -> int:
    return _run(args, out, RETRY)


def rm(args: Namespace, out: Output) -> int:
    return _run(args, out, REMOVE)


def prioritize(args: Namespace, out: Output) -> int:
    return _run(args, out, PRIORITIZE, priority=args.to)


def snooze(args: Namespace, out: Output) -> int:
    return _run(args, out, SNOOZE, due=args.due)


def release(args: Namespace, out: Output) -> int:
    return _run(args, out, RELEASE)


def run_again(args: Namespace, out: Output) -> int:
    return _run(args, out, AGAIN)


ACTS = {
    "cancel": cancel,
    "retry": retry,
    "rm": rm,
    "again": run_again,
    "prioritize": prioritize,
    "snooze": snooze,
    "release": release,
}
"""By the word of the command."""
