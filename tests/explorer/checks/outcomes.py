"""Check, when all jobs have ended, that no work was lost or repeated."""

import re
from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from uuid import UUID

from relet import App
from tests.explorer.actions import DISCARDING
from tests.explorer.history import UNFINISHED, Enqueued, History, Job
from tests.explorer.tasks import ATOMIC_TASKS, LAST_PIECE, PIECES, SAGAS

Violations = Iterator[tuple[str, object]]
"""What went wrong, and with which job or message."""

_EXPECTED_DEATH = re.compile("on purpose|JobCancelled|JobFailed|would wait|have the unique key|deadline")
_DELETING = ("prune", "delete", "delete dead", "bulk delete")
_MAY_PREVENT_A_RUN = {"idempotency_key", "expires", "deadline"}
_LEDGER = "select job_id, name, piece from ledger"


def check_outcomes(history: History, app: App) -> None:
    for violations in (
        _check_enqueues(history),
        _check_reruns(history),
        _check_handlers(history),
        _check_errors(history),
        _check_sagas(history, app),
        _check_messages(history),
        _check_ledger(history),
    ):
        for kind, subject in violations:
            history.report.add_finding(f"safety: {kind}", subject)


def _is_undisturbed(history: History) -> bool:
    """Return whether every accepted call has had its chance to run."""
    return not history.has_attempted(*DISCARDING) and not history.jobs_in(*UNFINISHED)


def _check_enqueues(history: History) -> Violations:
    """Check that a job exists if and only if its call was committed."""
    idempotent_jobs = set()
    for name, enqueued in history.calls.items():
        is_idempotent = "idempotency_key" in enqueued.call.options
        may_be_alias = enqueued.uses_outbox and (is_idempotent or enqueued.call.unique_key)
        exists = enqueued.job_id in history.jobs
        if enqueued.is_committed and not exists and not may_be_alias:
            yield "an accepted job does not exist", name
        if is_idempotent and enqueued.is_created and exists:
            idempotent_jobs.add((enqueued.call.task, enqueued.job_id))
    for task, jobs in Counter(task for task, _ in idempotent_jobs).items():
        if jobs > 1 and not history.has_attempted(*_DELETING):
            yield "one idempotency key made two jobs", task
    for start in history.starts:
        if start.enqueued.job_id and not start.enqueued.is_committed:
            yield "a call ran although it was rolled back", start.enqueued.call.name


def _check_reruns(history: History) -> Violations:
    """Check that a run follows each call with `rerun` or `debounce`, and that the newest arguments run last."""
    if not _is_undisturbed(history):
        return
    accepted = [each for each in history.calls.values() if each.is_committed and each.call.unique_key]
    may_repeat_old_run = history.failed or history.has_attempted("reclaim", "release", "again")
    for enqueued in accepted:
        key = enqueued.call.unique_key
        if not all(_promises_a_run(each) for each in accepted if each.call.unique_key == key):
            continue
        last = max((start for start in history.starts if start.enqueued.call.unique_key == key), default=None)
        if last is None or last.moment < enqueued.committing:
            yield "no run followed a rerun or debounce", enqueued.call.name
        elif last.enqueued.is_older_than(enqueued) and not may_repeat_old_run:
            yield "the last run had outdated arguments", f"{last.enqueued.call.name} after {enqueued.call.name}"


def _promises_a_run(enqueued: Enqueued) -> bool:
    options = enqueued.call.options.keys()
    return bool(options & {"rerun", "debounce"}) and not (enqueued.call.after or options & _MAY_PREVENT_A_RUN)


def _check_handlers(history: History) -> Violations:
    """Check that no end has started two handlers, and that the last end of a job has started one."""
    for job in history.jobs.values():
        handlers = [other for other in history.jobs.values() if other.handles == job.id]
        if len(handlers) > len(job.bad_ends):
            yield "one end has started two handlers", job.label
        due = job.options.get("handlers", {}).get(job.state)
        if due and not any(other.task == due and other.first_seen > job.bad_ends[-1] for other in handlers):
            yield "a bad end has started no handler", job.label


def _check_errors(history: History) -> Violations:
    for job in history.jobs.values():
        if found := re.match(r"skipped: its dependency (\S+) .*no longer exists", job.error):
            parent = history.jobs.get(UUID(found[1]))
            if parent and parent.has_succeeded:
                yield f"a job was skipped for {_describe_deleted_parent(history, job, parent)}", job.label
        if job.state == "dead" and not (_EXPECTED_DEATH.search(job.error) or _was_rightly_refused(history, job)):
            yield "a job died of an error that its task did not raise", f"{job.label}: {job.error}"


def _describe_deleted_parent(history: History, job: Job, parent: Job) -> str:
    calls = [each for each in history.calls.values() if each.job_id == job.id]
    if any(call.began < parent.succeeded for call in calls):
        return "a deleted parent that had succeeded during its enqueue"
    if any(call.began < parent.last_moved < call.returned for call in calls):
        return "a parent that was deleted in the middle of its enqueue call"
    return "a deleted parent that had succeeded before its enqueue"


def _was_rightly_refused(history: History, job: Job) -> bool:
    """Return whether the relay has refused a job whose parent is gone, as a direct enqueue would have."""
    found = re.search(r"relayed from the outbox: .* no job or batch (\S+)", job.error)
    if found is None:
        return False
    parent = history.jobs.get(UUID(found[1]))
    return parent.state == "deleted" if parent else history.has_attempted(*_DELETING)  # A batch or an alias.


def _check_sagas(history: History, app: App) -> Violations:
    """Check that a flow has paid once if it succeeded, and has refunded everything unless it keeps its steps."""
    if history.jobs_in(*UNFINISHED) or any(job.is_undo for job in history.jobs_in("cancelled")):
        return
    for job in history.jobs_in("succeeded", "cancelled"):
        if job.task not in SAGAS:
            continue
        if job.id in history.kept:
            # Only a flow that was undone and then retried has earlier payments, which it may have refunded.
            if not history.has_attempted("retry") and history.payments[job.id] & history.refunds:
                yield "a flow that keeps its steps was undone", job.label
        elif len(history.payments[job.id] - history.refunds) != (1 if job.has_succeeded else 0):
            yield f"a {job.state} flow has the wrong payments", job.label
        if job.has_succeeded and job.label in history.cancelled_children:
            yield "flow.cancel returned True for a child that succeeded", job.label
        if job.has_succeeded and app.job(job.id).read("status") != "done":
            yield "a published value is outdated", job.label


def _check_messages(history: History) -> Violations:
    """Check that the mailbox has handled each committed message once, and in order."""
    for name, message in history.messages.items():
        times = len(history.handled.get(name, ()))
        if times > 1:
            yield "a message was handled twice", name
        if times and not message.is_committed:
            yield "a message was handled although it was rolled back", name
        if not times and message.is_committed and _is_undisturbed(history):
            yield "a message was lost", name
    for first, second in pairwise(history.handled):
        if history.messages[second].arrives_before(history.messages[first]):
            yield "messages were handled out of order", f"{first} before {second}"


def _check_ledger(history: History) -> Violations:
    """Check that the writes and enqueues in a task's transactions were committed exactly once."""
    rows = Counter(history.server.rows(_LEDGER) + history.server.outbox_rows(_LEDGER))
    completions = [(job_id, name) for job_id, name, piece in rows if piece == LAST_PIECE]
    for (_, name, piece), times in rows.items():
        if times > 1:
            yield "a task's write was committed twice", f"the {piece} piece of {name}"
    for job in history.jobs.values():
        names = [name for job_id, name in completions if job_id == job.id]
        if job.task in PIECES and job.has_succeeded and not names:
            yield "a job succeeded without its writes", job.label
        # An atomic job can still be cancelled after its commit.
        if names and not job.has_succeeded and job.task not in ATOMIC_TASKS:
            yield "a job's writes were committed without its success", job.label
        if any((job.id, name, piece) not in rows for name in names for piece in PIECES[job.task]):
            yield "a checkpoint made a job skip work", job.label
    commits = Counter(name for _, name in completions)
    for name, enqueued in history.calls.items():
        for child in enqueued.call.children if enqueued.call.task in PIECES else ():
            if not child.unique_key and len(history.jobs_named(child.name)) != commits[name]:
                yield "a task's enqueue was not committed with its writes", child.name
