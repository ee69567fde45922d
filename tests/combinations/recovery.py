"""End a sequence: remove every cause that can keep a job from running, and expect every job to end."""

import re
from uuid import UUID

from relet import State
from tests.combinations.calls import CUSTOMERS, FLOWS, QUEUES
from tests.combinations.model import KnownJob, Violation
from tests.combinations.player import Player
from tests.support.units import MINUTE

PATIENCE_US = 10 * MINUTE
"""No step makes a job wait as long as this."""
MAX_ROUNDS = 150


def recover(play: Player) -> None:
    """Resume everything, let the tasks succeed, and retry the dead jobs. Raises Violation if a job is left."""
    model = play.model
    model.is_recovering = True
    while play.open_runs:
        play.finish()
    if model.is_breaker_open:
        play.set_breaker(is_open=False)
    for queue in QUEUES:
        play.app.queues[queue].resume()
        model.pauses.pop(("queue", queue), None)
    for customer in CUSTOMERS:
        if any((kind, customer) in model.pauses for kind in ("customer", "throttle")):
            play.resume_customer(customer)
    for limit in ("slots", "rate"):
        if ("limit", limit) in model.pauses:
            play.resume_limit(limit)
    retried: set[str] = set()
    answered: set[tuple[str, int]] = set()
    for _ in range(MAX_ROUNDS):
        play.work()
        if not (
            _answer_waiting_flows(play, answered)
            or _retry_dead_jobs(play, retried)
            or _give_up_a_flow(play)
            or _wait(play)
        ):
            break
    for job in model.known_jobs():
        if job.is_unfinished or (job.is_dead and not _involves_a_flow(job)):
            reasons = {str(job): play.app.why(job.info.id) for job in model.known_jobs() if job.is_unfinished}
            raise Violation(f"{job} never succeeds: {job.info.error or ''} {reasons}")


def _answer_waiting_flows(play: Player, answered: set[tuple[str, int]]) -> bool:
    """Emit the event if a flow has begun to wait for it. Each wait gets one event, so that a lost event is noticed."""
    waits = {(job.name, job.info.claims) for job in play.model.unfinished() if "for event" in (job.info.error or "")}
    if waits <= answered:
        return False
    answered |= waits
    play.emit()
    return True


def _retry_dead_jobs(play: Player, retried: set[str]) -> bool:
    """Retry each dead job once. Return whether any retry was accepted."""
    before = len(retried)
    for job in play.model.known_jobs():
        if job.is_dead and job.name not in retried:
            play.retry(job.name, dependents=True)
            if "with its dependents" in str(play.refusal) or "would wait" in str(play.refusal):
                play.retry(job.name)
            _follow_advice_about_cycle(play, job)
            retried.update([job.name] if play.refusal is None else [])
    return len(retried) > before


def _follow_advice_about_cycle(play: Player, job: KnownJob) -> None:
    """If the retry was refused because the job would wait for itself, do as the error says, and retry again."""
    if found := re.search(f"Job {job.info.id} cannot be retried: .* relet lines release (.*)", str(play.refusal)):
        play.release_line(found[1])
        play.retry(job.name)
    if found := re.search(r"it would wait for job (\S+),", str(play.refusal)):
        play.cancel(play.model.name_of(UUID(found[1])))
        play.retry(job.name)


def _wait(play: Player) -> bool:
    """Move the clock to the next time at which something is due. Return False if nothing is due soon."""
    clock = play.model.clock
    if not play.model.unfinished():
        return False
    due = play.harness.next_due()
    if due is None or due > clock.now() + PATIENCE_US:
        return False
    clock.advance(max(due - clock.now(), 0))
    return True


def _give_up_a_flow(play: Player) -> bool:
    """Get a dead flow, or a dead job of a flow, out of the way of other jobs. Return False if there is none.

    A retry cannot help a flow that has been undone, or whose child job was cancelled or refused.
    """
    if not play.model.unfinished():
        return False
    for job in play.model.known_jobs():
        if job.is_dead and _involves_a_flow(job):
            for give_up in (play.undo_flow, play.delete):
                give_up(job.name)
                if play.refusal is None:
                    return True
    for line in play.app.lines.list(blocked=True):
        if _involves_a_flow(play.model.jobs[line.head.id]):
            play.skip_line(line.key)
            return True
    for job in play.model.unfinished():
        if job.info.state is State.WAITING and job.spec and _is_held_by_a_dead_flow(play, job):
            play.cancel(job.name)
            return True
    return False


def _is_held_by_a_dead_flow(play: Player, job: KnownJob) -> bool:
    dead = [other for other in play.model.known_jobs() if other.is_dead and _involves_a_flow(other)]
    explanation = " ".join(play.app.why(job.info.id)) if dead else ""
    dead_ids = {other.info.id for other in dead}
    batches = [batch_id for batch_id, members in play.model.batches.items() if not dead_ids.isdisjoint(members)]
    advice = [
        *(f"relet dead retry {job_id}; or cancel this one" for job_id in dead_ids),
        *(f"relet batches show {batch_id}), or cancel this one" for batch_id in batches),
    ]
    return any(sentence in explanation for sentence in advice)


def _involves_a_flow(job: KnownJob) -> bool:
    return job.info.task in FLOWS or job.is_nested or not job.spec
