"""Check that a job was allowed to start."""

from collections.abc import Iterator
from typing import NamedTuple
from uuid import UUID

from tests.explorer.history import Enqueued, History, Job, Start
from tests.explorer.tasks import LIMITS, RATED, STARTS_PER_TICK


class TurnStart(NamedTuple):
    """When the turn began that has claimed a job. The claim need not obey what happened later."""

    moment: int
    tick: int


def objections_to(history: History, start: Start, turn: TurnStart) -> Iterator[str]:
    """Yield the reasons why the job must not start now."""
    if _is_queue_paused(history, start.tick, turn):
        yield "in a paused queue"
    if start.job.has_ended:  # An operator has retried the job, or this worker has lost it.
        return
    if start.job.cancelled < turn.moment:
        yield "after its cancellation"
    flow = history.jobs.get(UUID(start.job.options["flow"])) if "flow" in start.job.options else None
    if flow and flow.tree_cancelled < turn.moment:
        yield "after the cancellation of its flow"
    if any(_is_open(history, parent) for parent in _parents_of(history, start)):
        yield "before its parent ended"
    batch = history.batches.get(start.job.label)
    if batch and any(_is_open(history, member) for member in batch.members):
        yield "before its batch ended"
    if start.enqueued.job_id == start.job.id:
        if _lacks_success_of_parent(history, start.enqueued):
            yield "without its parent's success"
        if _overtakes(history, start.enqueued):
            yield "ahead of an earlier job with its order key"


def record(history: History, start: Start, objections: list[str], turn: TurnStart) -> None:
    """Record that a task was called, and report the objections and any rate that it exceeds."""
    history.starts.append(start)
    for objection in objections:
        history.report.add_finding(f"safety: a job started {objection}", start.job.label)
    if turn.tick != history.server.ticks:  # The start may count in either window.
        return
    for owner, key in _rates_of(history, start):
        counted = history.rated_starts[owner, key, turn.tick]
        counted.append(start)
        if sum(not each.was_requeued for each in counted) > STARTS_PER_TICK:
            history.report.add_finding(f"safety: too many jobs started under the rate of a {owner}", start.job.label)
        elif len(counted) > STARTS_PER_TICK:
            history.report.add_finding(f"rate: a {owner} did not count the restart of a requeued job", start.job.label)


def record_turn(history: History, job: Job, turn: TurnStart) -> None:
    """Record that any job's function was called, and report a handler that a later run has overtaken."""
    job.turns.append(turn.moment)
    ended = history.jobs.get(job.handles) if job.handles else None
    if ended is None or job.has_ended or history.has_attempted("reclaim", "release"):  # It may run a second time.
        return
    end = max((moment for moment in ended.bad_ends if moment < job.first_seen), default=job.first_seen)
    key = ended.options.get("unique")
    rivals = [
        other for other in history.jobs.values() if (other.task, other.options.get("unique")) == (ended.task, key)
    ]
    later_turns = [*ended.turns, *(other.turns[0] for other in rivals if key and other.turns)]
    if any(end < moment for moment in later_turns):
        history.report.add_finding("safety: a handler ran after a later run had started", ended.label)


def _rates_of(history: History, start: Start) -> Iterator[tuple[str, str]]:
    if history.began_with("rate queue") and start.job.task in LIMITS:
        yield "queue", "default"
    if RATED in LIMITS.get(start.job.task, ()):
        yield "limit", start.enqueued.call.customer


def _is_queue_paused(history: History, tick: int, turn: TurnStart) -> bool:
    # A pause replaces the one before it, even if it was so slow that its own end has passed.
    last_expired = max((pause.committed for pause in history.queue_pauses if pause.tick < tick), default=-1)
    is_paused = any(last_expired < pause.began and pause.committed < turn.moment for pause in history.queue_pauses)
    return is_paused and not history.has_attempted("resume", "drain")


def _is_open(history: History, enqueued: Enqueued) -> bool:
    return enqueued.job_id in history.jobs and not history.jobs[enqueued.job_id].has_ended


def _parents_of(history: History, start: Start) -> Iterator[Enqueued]:
    """Yield the parents of all calls that were merged into the job."""
    for each in history.calls.values():
        is_repeat = "idempotency_key" in each.call.options and not each.is_created
        if each.job_id == start.job.id and each.is_committed and not is_repeat:
            yield from each.parents


def _lacks_success_of_parent(history: History, enqueued: Enqueued) -> bool:
    # A unique job may rely on the parents of another call, and a unique parent may have been replaced.
    if enqueued.call.unique_key or enqueued.call.options.get("on_dep_failure") == "run":
        return False
    parents = [history.jobs.get(parent.job_id) for parent in enqueued.parents if not parent.call.unique_key]
    return any(parent and not parent.has_succeeded for parent in parents)


def _overtakes(history: History, enqueued: Enqueued) -> bool:
    key = enqueued.call.options.get("order")
    if key is None or not enqueued.is_committed or history.has_attempted("release line"):
        return False
    line = [each for each in history.calls.values() if each.is_created and each.call.options.get("order") == key]
    return any(each.arrives_before(enqueued) and _is_open(history, each) for each in line)
