"""Apply an action, such as cancel or retry, to the jobs that a command selects by id or by filter.

A change by filter needs the user's confirmation first. The outcome is printed for each job.
"""

from __future__ import annotations

from argparse import Namespace
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from relet.cli.exits import CommandError, Exit
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.table import Column
from relet.errors import NotFound, PayloadError, Refused
from relet.formats.ids import as_uuid
from relet.operations.bulk import Changes
from relet.operations.operation import Operation
from relet.operations.retries import (
    count_cancelled,
    still_cancelled_text,
)
from relet.records.formatting import plural
from relet.records.jobs import Change
from relet.store.port.store import Store

_COPY_ID = " as "
"""The separator in a result text such as "re-enqueued as ID". It is followed by the id of the job's new copy."""

MAX_IDS_PER_CALL = 500
"""The most job ids that are sent in one bulk request."""

JSON_OUTCOMES = {"deleted": "removed", "given another priority": "prioritized"}
"""Translates result words of the HTTP API, such as "deleted", to the words that the CLI prints with `--json`.

The API and the CLI cannot switch to the same words, because users' scripts depend on both.
"""
TEXT_OUTCOMES = {"enqueued anew": "re-enqueued", "put off": "snoozed", "taken back": "released"}
"""Clearer words for what an action did to a job. They are used only in text output, not in JSON."""
_SUMMARIES = {"dependents restored": "restored the dependents of"}

SingleAction = Operation[Change] | Callable[[CommandHost, str], Change]
"""The type of an action that the CLI applies to one job, such as cancelling it.

The action must return a `Change`. An API operation that does so is used directly. Any other operation is wrapped in a
function that converts its result.
"""


@dataclass(frozen=True)
class JobAction:
    """An action that a command can apply to one job or to many."""

    name: str
    """The action's name in the confirmation prompt. The user must type it to confirm a large change."""
    past_tense: str
    many: Operation[Changes]
    one: SingleAction | None
    resolve_id: Callable[[Store, str], str]
    """A function that resolves an id prefix to the full id."""
    read_filter: Callable[[Namespace], Mapping[str, Any]]
    """A function that converts the command's filter flags to the arguments of the bulk action. It returns {} if none is
    set.
    """
    noun: str = "job"
    single_inputs: Mapping[str, Any] = field(default_factory=dict[str, Any])
    """Extra arguments for the single-job form of the command, which runs when the user gives exactly one job id."""
    bulk_inputs: Mapping[str, Any] = field(default_factory=dict[str, Any])


def apply_action(
    host: CommandHost, args: Namespace, out: Output, action: JobAction, /, **inputs: Any
) -> tuple[int, list[Change]]:
    """Run a command such as cancel or retry on the selected jobs or dead letters.

    Return the command's exit status, and what happened to each job.
    """
    conditions = {**action.read_filter(args), **({"all": True} if args.all else {})}
    ids = list(dict.fromkeys(action.resolve_id(host.store, text) for text in args.ids))
    if action.one is not None and len(ids) == 1 and not conditions and not args.dry_run:
        return _report(out, action, [_apply_to_one(host, action.one, ids[0], {**inputs, **action.single_inputs})])
    inputs |= {**conditions, **action.bulk_inputs}
    confirmed_ids: frozenset[str] | None = None
    if args.dry_run or not (ids or args.yes):
        preview = _apply_to_many(host, action, ids, None, {**inputs, "dry_run": True})
        eligible = [item for item in preview if not item.why]
        if not eligible or not out.confirm(args, action.name, plural(len(eligible), action.noun), len(eligible)):
            _print_preview(out, action, preview)
            return Exit.OK, preview
        confirmed_ids = frozenset(item.id for item in eligible)
    return _report(out, action, _apply_to_many(host, action, ids, confirmed_ids, inputs))


def apply_retry(host: CommandHost, args: Namespace, out: Output, action: JobAction, /, **inputs: Any) -> int:
    """Retry the selected jobs, say how many of their dependents stay cancelled, and return the exit status."""
    status, changes = apply_action(host, args, out, action, dependents=args.dependents, **inputs)
    if not (args.dry_run and args.dependents):
        job_ids = [as_uuid(change.id).bytes for change in changes if not change.why]
        print_still_cancelled(args, out, count_cancelled(host.store, job_ids))
    return status


def print_still_cancelled(args: Namespace, out: Output, count: int) -> None:
    """Say how many dependent jobs a retry leaves cancelled, if there are any."""
    if count:
        advice = " without --dependents; to restore the dependents of a job: relet dead retry ID --dependents"
        reason = ", for example because another dependency has failed" if args.dependents else advice
        out.info(still_cancelled_text(count) + reason)


def _apply_to_one(host: CommandHost, operation: SingleAction, item_id: str, inputs: dict[str, Any]) -> Change:
    """Run an operation such as cancel or retry on one job. A refusal is reported in the result, and is not raised."""
    try:
        return operation(host, item_id) if callable(operation) else host.perform(operation, id=item_id, **inputs)
    except (NotFound, PayloadError, Refused) as error:
        return Change(id=item_id, done=False, did="", state=None, why=str(error))


def _apply_to_many(
    host: CommandHost, action: JobAction, ids: list[str], confirmed_ids: frozenset[str] | None, inputs: dict[str, Any]
) -> list[Change]:
    if not ids:
        return host.perform_bulk(action.many, confirmed_ids, **inputs)
    chunks = (ids[first : first + MAX_IDS_PER_CALL] for first in range(0, len(ids), MAX_IDS_PER_CALL))
    return [result for chunk in chunks for result in host.perform_bulk(action.many, confirmed_ids, ids=chunk, **inputs)]


def _print_preview(out: Output, action: JobAction, preview: Sequence[Change]) -> None:
    """Print the changes that a dry run would make."""
    if not preview:
        raise nothing_matches(action.noun)
    columns = [
        Column("would " + action.name, lambda item: item.id),
        Column("refused because", lambda item: item.why, flexible=True),
    ]
    out.records("changes", preview, columns if any(item.why for item in preview) else columns[:1], dry_run=True)


def _report(out: Output, action: JobAction, changes: list[Change]) -> tuple[int, list[Change]]:
    """Print what happened to each job, and a summary.

    Returns the exit status and the changes. The status is REFUSED if the action was refused for any job.
    """
    if not changes:
        raise nothing_matches(action.noun)
    changes = [replace(change, did=JSON_OUTCOMES.get(change.did, change.did)) for change in changes]
    columns = [
        Column("id", lambda change: change.id),
        Column("done", lambda change: _outcome_text(change) or "refused"),
        Column("was", lambda change: change.state, state=True),
        Column("why", lambda change: change.why, flexible=True),
    ]
    out.records("changes", changes, columns)
    counts = Counter(_outcome_text(change).partition(_COPY_ID)[0] for change in changes)
    refused = counts.pop("", 0)
    summaries = [
        f"{_SUMMARIES.get(outcome, outcome)} {plural(count, action.noun)}" for outcome, count in counts.items()
    ]
    summaries = summaries or [f"{action.past_tense} {plural(0, action.noun)}"]
    out.info("; ".join([*summaries, f"{refused:,} refused"] if refused else summaries))
    return Exit.REFUSED if refused else Exit.OK, changes


def _outcome_text(change: Change) -> str:
    did, separator, copy_id = change.did.partition(_COPY_ID)
    return TEXT_OUTCOMES.get(did, did) + separator + copy_id


def nothing_matches(noun: str) -> CommandError:
    """Return the error for a filter that matches nothing.

    The command fails, so that a calling shell script can notice.
    """
    return CommandError(Exit.NOT_FOUND, f"no {noun} matches", "Nothing was changed.")
