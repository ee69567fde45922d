"""Word the notes in a `Ledger`. Python, commands, HTTP and pages all show these sentences, before an action and after it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple, TypeVar

from relet.formats.redact import redact
from relet.formats.textsafe import clip
from relet.records.formatting import plural
from relet.records.record import Record
from relet.rules.why.words import listed
from relet.store.db.ledger import Effect, Ledger

R = TypeVar("R", bound=Record)

MAX_EXAMPLES = 3
"""The most tasks or reasons that one sentence names."""
MAX_REASON_CHARS = 600


class _Wording(NamedTuple):
    text: str
    """The sentence, in which `{}` stands for the number and the noun."""
    noun: str = "job"
    step: str = ""
    """What happens to a flow's `{step}`, which the task `{undo}` reverses."""
    is_omission: bool = False
    """Whether the action leaves out work that its caller may believe to be done."""


_REVERSED = "`{step}` will be reversed by `{undo}`"
_WORDINGS: Mapping[Effect, _Wording] = {
    Effect.DEPENDENT_CANCELLED: _Wording("This also cancels {}.", "dependent job"),
    Effect.DEPENDENT_STARTED: _Wording("This unblocks {}, such as a failure callback.", "dependent job"),
    Effect.DEPENDENT_RESTORED: _Wording("This also restores {}.", "dependent job"),
    Effect.DEPENDENT_LEFT_CANCELLED: _Wording(
        "This leaves {} cancelled. A retry with dependents restores those that can still run.",
        "dependent job",
        is_omission=True,
    ),
    Effect.HANDLER_STARTED: _Wording("This starts the on_cancel handler of {}."),
    Effect.HANDLER_DROPPED: _Wording("This cancels {}.", "unstarted handler"),
    Effect.BATCH_FAILED: _Wording("This makes {} fail.", "batch"),
    Effect.RELATIVE_ENDED: _Wording("This can also end {} of the same flows.", "other job"),
    Effect.CHILD_RETRIED: _Wording("This also retries {}.", "child job"),
    Effect.RUN_CANCELLED: _Wording("This cancels {} of the schedule.", "queued run"),
    Effect.PLACE_LOST: _Wording("This moves {} behind all later jobs with the same order key."),
    Effect.STEPS_UNDONE: _Wording("This can undo the finished steps of {}.", "flow", _REVERSED),
    Effect.STEPS_AT_RISK: _Wording(
        "This wakes {}, whose code then either goes on or undoes the finished steps.",
        "flow",
        "`{step}` would then be reversed by `{undo}`",
    ),
    Effect.STEPS_KEPT: _Wording(
        "This keeps the finished steps of {} for good.", "flow", "`{step}` can no longer be reversed by `{undo}`"
    ),
    Effect.STEPS_REPEATED: _Wording(
        "This repeats the finished steps of {}, under new idempotency keys.", "flow", "`{step}` will run again"
    ),
    Effect.STEPS_RESET: _Wording(
        "This discards finished steps of {}. Each runs again when its flow reaches it, under a new idempotency key.",
        "flow",
        "`{step}` can run a second time",
    ),
    Effect.FLOW_SPARED: _Wording(
        "This spares {} with steps to undo, and the jobs that belong to them.",
        "flow",
        "a cancel would reverse `{step}` by `{undo}`",
    ),
    Effect.FLOWS_ANSWERED: _Wording("This answers {} at once.", "waiting flow"),
    Effect.SUCCESS_REPEATED: _Wording("This does the work of {} a second time.", "succeeded job"),
    Effect.UNFINISHED_REPEATED: _Wording("This copies {}, so the work will be done twice.", "unfinished job"),
    Effect.SUPERSEDED_REPEATED: _Wording("This can overwrite newer data, because a newer job may have superseded {}."),
    Effect.INTERRUPTED_REPEATED: _Wording(
        "This includes {} that will repeat interrupted work that may run only once. That work may already have been done."
    ),
    Effect.INTERRUPTED_SKIPPED: _Wording(
        "This skips {} that would repeat interrupted work that may run only once. Check whether that work was done. To "
        "include such jobs, select them by id.",
        is_omission=True,
    ),
    Effect.LOCKED_SKIPPED: _Wording(
        "This skips {} that another transaction has locked. Purge again when it has ended.", is_omission=True
    ),
    Effect.UNDO_LOSES_PLACE: _Wording("An undo puts {} behind all other jobs with the same order key."),
    Effect.COPY_LEFT: _Wording(
        "This leaves the outcome of {} in unfinished flows, which may still read it.", "child job", is_omission=True
    ),
}

_COUNTED_FIELDS = {
    "flows_to_undo": Effect.STEPS_UNDONE,
    "still_cancelled": Effect.DEPENDENT_LEFT_CANCELLED,
    "interrupted_skipped": Effect.INTERRUPTED_SKIPPED,
    "interrupted_included": Effect.INTERRUPTED_REPEATED,
}
"""The fields of results that count the jobs of one effect."""
_SKIPS = (Effect.INTERRUPTED_SKIPPED, Effect.LOCKED_SKIPPED, Effect.JOB_SPARED)
_ON_UNSELECTED_JOBS = (Effect.DEPENDENT_CANCELLED, Effect.DEPENDENT_STARTED, Effect.RELATIVE_ENDED)


def count(ledger: Ledger, effect: Effect) -> int:
    """Return the number of jobs with this effect."""
    if effect is Effect.DEPENDENT_LEFT_CANCELLED:  # The retry of its last dead parent may come in a later batch.
        return len(ledger.jobs[effect] - ledger.jobs[Effect.DEPENDENT_RESTORED])
    # A rehearsal rolls each batch back, so a later batch can reach a selected job again through its parent.
    return len(ledger.jobs[effect] - ledger.previewed if effect in _ON_UNSELECTED_JOBS else ledger.jobs[effect])


def with_effects(result_type: type[R], ledger: Ledger, /, **fields: Any) -> R:
    """Build the result of an action. Its field `effects`, and any that counts an effect, come from the ledger."""
    counts = {
        name: count(ledger, _COUNTED_FIELDS[name]) for name in result_type.__struct_fields__ & _COUNTED_FIELDS.keys()
    }
    return result_type(**fields | counts | {"effects": tuple(describe(ledger))})


def describe(ledger: Ledger, *, only_omissions: bool = False, with_refusals: bool = True) -> list[str]:
    """Return a sentence for each thing that an action does, or would do, besides its plain change."""
    sentences = [
        _sentence(ledger, effect, wording)
        for effect, wording in _WORDINGS.items()
        if ledger.jobs.get(effect) and count(ledger, effect) and (wording.is_omission or not only_omissions)
    ]
    explained = {job_id for effect in _SKIPS for job_id in ledger.jobs[effect]}
    if with_refusals and (reasons := [why for job_id, why in ledger.refusals.items() if job_id not in explained]):
        sentences.append(f"This leaves {_amount(ledger, len(reasons), 'job')} unchanged. {_reasons(reasons)}")
    if reasons := list(ledger.irreversible.values()):
        sentences.append(f"An undo cannot bring back {_amount(ledger, len(reasons), 'job')}. {_reasons(reasons)}")
    if ledger.is_partial:
        sentences.append("The preview had to stop, because of a lock or the number of jobs. There may be more effects.")
    return [redact(sentence) for sentence in sentences]


def _sentence(ledger: Ledger, effect: Effect, wording: _Wording) -> str:
    is_lower_bound = ledger.has_more_dependents and effect in _ON_UNSELECTED_JOBS
    text = wording.text.format(_amount(ledger, count(ledger, effect), wording.noun, is_lower_bound=is_lower_bound))
    return " ".join([text, *_steps(ledger, effect, wording.step)])


def _steps(ledger: Ledger, effect: Effect, text: str) -> Iterator[str]:
    by_task = [(task, list(steps)) for task, steps in groupby(sorted(ledger.steps[effect]), itemgetter(0))]
    for task, steps in by_task[:MAX_EXAMPLES]:
        clauses = [text.format(step=step, undo=undo.rpartition(".")[2]) for _, step, undo in steps]
        yield f"In {task}, {listed(list(dict.fromkeys(clauses)))}."
    if more := by_task[MAX_EXAMPLES:]:
        yield f"The same goes for {listed([task for task, _ in more])}."


def _amount(ledger: Ledger, number: int, noun: str, *, is_lower_bound: bool = False) -> str:
    amount = plural(number, noun, "batches") if noun == "batch" else plural(number, noun)
    return f"at least {amount}" if ledger.is_partial or is_lower_bound else amount


def _reasons(reasons: list[str]) -> str:
    common = Counter(reasons).most_common(MAX_EXAMPLES)
    lead = "Reason" if len(set(reasons)) == 1 else "For example"
    return f"{lead}: {'; '.join(clip(reason.rstrip('.'), MAX_REASON_CHARS) for reason, _ in common)}."
