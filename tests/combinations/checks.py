"""Check the invariants that concern all jobs together, and the explanations of `why`."""

import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator
from uuid import UUID

from relet import App, State
from relet.job.outcome import Outcome
from tests.combinations.calls import FLOWS, unique_key_of
from tests.combinations.model import KnownJob, Model, Violation

_LIMITED_TASKS = ("limited", "rated", "limited_flow", "limited_once")
_NOT_BLOCKED = re.compile(
    "Nothing is in its way|no unfinished dependencies|the limit has capacity|any live worker starts|has finished. A live"
    "|It was due|jobs? (is|are) ahead of it in queue|No (live )?worker|not defined yet"
)
_NAMED_JOB = re.compile(r"([0-9a-f-]{36}) \((waiting|scheduled|ready|running|dead|succeeded|cancelled)[,)]")
_NAMED_HEAD = re.compile(r"behind job ([0-9a-f-]{36}) \(.*?\), which is (\w+)")


def check_exclusion(model: Model) -> None:
    """Check that order keys, unique keys and concurrency limits admit no more jobs than they may."""
    admitted = [job for job in model.unfinished() if job.info.state is not State.WAITING]
    _check_at_most(1, "an order key", admitted, lambda job: None if job.left_line else job.info.order)
    _check_at_most(1, "a unique key", admitted, lambda job: unique_key_of(job.spec))
    with_slot = [job for job in admitted if job.info.state is not State.SCHEDULED and job.info.task in _LIMITED_TASKS]
    _check_at_most(model.slots, "a limit's key", with_slot, lambda job: job.info.args["customer"])


def _check_at_most(most: int, what: str, jobs: list[KnownJob], key_of: Callable[[KnownJob], Hashable]) -> None:
    groups: dict[Hashable, list[KnownJob]] = defaultdict(list)
    for job in jobs:
        groups[key_of(job)].append(job)
    for key, group in groups.items():
        if key is not None and len(group) > most:
            raise Violation(f"too many jobs with {what} have been admitted: {', '.join(map(str, group))}")


def check_queue_limit(model: Model, queue: str) -> None:
    """Check, just after a claim, that a queue with a concurrency of 1 has no other running job."""
    running = [job for job in model.unfinished() if job.info.state is State.RUNNING and job.info.queue == queue]
    if queue in model.queue_limits:
        _check_at_most(1, "a limited queue", running, lambda _job: queue)


def check_cancellations(model: Model) -> None:
    """Check that each cancelled job had a reason to be cancelled."""
    for job in model.known_jobs():
        if job.info.state is State.CANCELLED and not job.may_be_cancelled:
            if not _has_reason_for_cancellation(model, job):
                raise Violation(f"{job.name} was cancelled without a reason: {job.info.error}")
            job.may_be_cancelled = True


def _has_reason_for_cancellation(model: Model, job: KnownJob) -> bool:
    error = job.info.error or ""
    if "expired" in error:
        return not job.has_started and (job.may_be_merged or model.clock.now() > job.expires_at)
    if error.startswith("superseded by job"):
        newer = model.jobs.get(UUID(error.split()[3]))
        return "unique" in job.spec and (newer is None or unique_key_of(newer.spec) == unique_key_of(job.spec))
    if "has been retried" in error:
        return job.is_handler and not job.has_started
    if "unique key" in error or "deadline" in error:
        return "unique" in job.spec
    if error.startswith("skipped: its dependency"):
        parent_id = UUID(error.split()[3])
        parent = model.jobs.get(parent_id)
        has_failed = parent is None or parent.was_dead or parent.info.state is State.CANCELLED
        needs_success = job.spec.get("on_dep_failure") != "run" or job.name in model.callbacks
        return has_failed and (needs_success or parent is None or job.may_be_merged)
    return job.is_nested  # A flow that is undone cancels its child jobs.


def check_kept_steps(app: App, model: Model) -> None:
    """Check that a flow that was cancelled with `keep_steps` has no undo job, and no child job that may still start."""
    for job in model.known_jobs():
        job.keeps_steps &= not job.was_dead or job.info.state is State.CANCELLED  # It may be retried.
        if job.keeps_steps and job.info.state is State.CANCELLED and job.info.task in FLOWS and job.has_started:
            shown = app.flows.show(job.info.id)
            if shown.flow and shown.flow.undo_state not in (None, State.CANCELLED):
                raise Violation(f"{job} was to keep its steps, but its undo job is {shown.flow.undo_state}")
            for child in filter(None, (model.jobs.get(step.child_id) for step in shown.steps if step.child_id)):
                if child.is_unfinished and not child.was_dead and child.info.cancel_asked is None:
                    raise Violation(f"{child} goes on without its flow {job}")


def check_trees(app: App, model: Model) -> None:
    """Check that no child job of a cancelled flow may still start, except to finish work that will then be undone."""
    for job in model.known_jobs():
        if job.info.state is State.CANCELLED and job.info.task in FLOWS and job.has_started:
            for step in app.flows.show(job.info.id).steps:
                child = model.jobs.get(step.child_id)
                if child and child.is_unfinished and child.info.cancel_asked is None and not step.undo:
                    raise Violation(f"{child} goes on without its flow {job}")


def check_explanations(app: App, model: Model) -> None:
    """Check that `why` names a real obstacle for each job that an idle worker has left."""
    for job in model.unfinished():
        if job.info.state is not State.RUNNING:
            text = " ".join(app.why(job.info.id))
            for flaw in _flaws_of(text, job, model):
                raise Violation(f"the explanation of {job} {flaw}: {text}")


def _flaws_of(text: str, job: KnownJob, model: Model) -> Iterator[str]:
    is_ready = job.info.state is State.READY
    names_obstacle = re.search("is paused|is at its|customer is", text)
    if _NOT_BLOCKED.search(text) and not names_obstacle:
        yield "names no obstacle"
    is_queue_paused = model.is_paused("queue", job.info.queue)
    if re.search(r"Queue \w+ is paused", text) and not is_queue_paused:
        yield "names a pause that has ended"
    if is_ready and is_queue_paused and "is paused" not in text:
        yield "omits the pause of its queue"
    customer = job.info.args.get("customer", "")
    if "Its customer is paused" in text and not any(
        model.is_paused(kind, customer) for kind in ("customer", "throttle")
    ):
        yield "names a hold that has ended"
    if "the limit is paused" in text and not any(model.is_paused("limit", name) for name in ("slots", "rate")):
        yield "names a pause that has ended"
    if re.search(r"It is due in \d+[hd]", text) and job.info.task not in FLOWS:
        yield "names a delay that no step asked for"
    for named, state in (*_NAMED_JOB.findall(text), *_NAMED_HEAD.findall(text)):
        other = model.jobs.get(UUID(named))
        if other is not None and (other.info.state != state or not (other.is_unfinished or other.is_dead)):
            yield f"is wrong about {other}"


def check_item(model: Model, name: str, outcome: Outcome) -> None:
    """Check that an item of a chunk got its own result, and has not failed because of another item."""
    if outcome.ended == "success" and outcome.result != f'"{name}"':
        raise Violation(f"{name} got the result {outcome.result}")
    if outcome.ended in ("failure", "reject") and model.behaviour_of(name) not in ("fail", "reject"):
        raise Violation(f"{name} has failed for another item: {outcome.error}")
