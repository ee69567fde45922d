"""Check whether jobs are being processed: workers, leases, queues, breakers, limits, order keys and dead letters."""

from __future__ import annotations

from shlex import quote

from relet.job import webhook
from relet.job.duration import format_us
from relet.job.keyed_limits import FOREVER
from relet.job.suggest import nearest
from relet.operations.doctor.findings import DoctorInput, Findings, bad, note, ok, warning
from relet.operations.doctor.problems import problems_of_queues, problems_of_ready_jobs
from relet.records.formatting import ago, clock, plural, to_epoch_us
from relet.records.queues import QueueInfo
from relet.records.remote import RemoteTasks
from relet.records.status import Finding
from relet.records.workers import WorkerInfo
from relet.runtime.clock import DAY, HOUR, SECOND
from relet.store.port.rows import JobFilter

STUCK_US = HOUR
OLD_READY_US = 300 * SECOND
OLD_DEAD_US = 7 * DAY
RECOVERY_LEASES = 2
"""After a worker's lease expires, another worker is expected to requeue its jobs within this many lease durations."""
MAX_BLOCKED_LINES = 20


def check_workers(context: DoctorInput) -> Findings:
    """Check that workers are running and that no lease has expired.

    Where workers stand by for each other, also check that one is active and another could take over.
    """
    live = [worker for worker in context.workers if worker.state == "live" and worker.queues != (webhook.QUEUE,)]
    if live:
        slots = sum(worker.slots for worker in live)
        yield ok("workers", f"{plural(len(live), 'worker')} with {plural(slots, 'slot')}")
    else:
        yield note("workers", "no worker is running", "relet worker")
    for worker in context.workers:
        if worker.state == "lapsed":
            yield _lapsed_finding(worker, context.now)
    for seat in sorted({worker.seat for worker in context.workers if worker.seat}):
        yield _seat_finding(seat, [worker for worker in context.workers if worker.seat == seat])


def _seat_finding(seat: str, workers: list[WorkerInfo]) -> Finding:
    """Check that a group of workers that stand by for each other has an active worker, and a spare that could take
    over.
    """
    waiting = [worker.name for worker in workers if worker.state == "standby"]
    holder = workers[0].seat_holder
    if not holder:
        return warning("seats", f"no worker has the seat {seat}: none of them starts jobs", "relet workers ls")
    if not waiting:
        return warning(
            "seats", f"{holder} has the seat {seat}, and no worker is on standby", f"relet worker --seat {quote(seat)}"
        )
    return ok("seats", f"{holder} has the seat {seat}; {', '.join(waiting)} would take over")


def _lapsed_finding(worker: WorkerInfo, now: int) -> Finding:
    late = now - to_epoch_us(worker.renewed_at)
    held = worker.held
    message = f"worker {worker.name} was last seen {format_us(late)} ago and holds {plural(held, 'job')}"
    overdue = late > (1 + RECOVERY_LEASES) * worker.lease_seconds * SECOND
    return (bad if overdue and held else warning)("leases", message, "relet recover")


def check_queues(context: DoctorInput) -> Findings:
    """Check that ready jobs have workers and do not wait too long, and note pauses that end automatically."""
    problems = list(problems_of_queues(context.queues, context.workers, RemoteTasks(context.insights), context.cap))
    problems += problems_of_ready_jobs(context.insights, context.queues, context.workers)
    for problem in problems:
        yield bad("queues", problem.what, problem.next)
    for queue in context.queues:
        if queue.state == "paused" and queue.paused_until is not None:
            yield _timed_pause_finding(queue, context.now, context.cap)
    served = [queue.oldest_ready_at for queue in context.queues if queue.oldest_ready_at and queue.state == "open"]
    oldest = context.now - min(map(to_epoch_us, served)) if served else 0
    if oldest > OLD_READY_US:
        yield warning(
            "queues", f"the oldest ready job has waited for {format_us(oldest)}", "relet queues ls; more workers?"
        )
    elif not problems:
        yield ok(
            "queues", f"the oldest ready job has waited for {format_us(oldest)}" if served else "no job is waiting"
        )


def _timed_pause_finding(queue: QueueInfo, now: int, cap: int) -> Finding:
    until = f"until {clock(queue.paused_until)} ({ago(queue.paused_until, now)})"
    waiting = f", and {'at least ' * (queue.ready >= cap)}{_jobs_wait_text(queue.ready)}"
    return note("queues", f"queue {queue.name} is paused by {queue.paused_by} {until}{waiting if queue.ready else ''}")


def check_breakers(context: DoctorInput) -> Findings:
    """Report circuit breakers that are not closed."""
    tripped = [row for row in context.insights.breakers() if row.status.opened_at is not None]
    for row in tripped:
        status = row.status
        why = ": ".join(filter(None, (status.because, status.error)))
        age = format_us(max(0, context.now - (status.opened_at or context.now)))
        message = f"breaker {row.name} is {status.state(context.now)}, opened {age} ago{f' ({why})' if why else ''}"
        yield warning(
            "breakers", message, f"relet breakers show {quote(row.name)}; relet breakers close {quote(row.name)}"
        )
    if not tripped:
        yield ok("breakers", "none is open")


def check_stuck(context: DoctorInput) -> Findings:
    """Report jobs that have been running for over an hour, or whose worker is gone."""
    stuck = context.insights.jobs(JobFilter(stuck_us=STUCK_US, limit=100))
    if stuck:
        count = "100 or more jobs" if len(stuck) == 100 else plural(len(stuck), "job")
        yield warning(
            "stuck jobs",
            f"{count} ran for more than {format_us(STUCK_US)}, or their worker is gone",
            f"relet jobs ls --stuck {format_us(STUCK_US)}; give their tasks a timeout; relet jobs release ID",
        )
    else:
        yield ok("stuck jobs", "none")


def check_dead(context: DoctorInput) -> Findings:
    """Report unresolved dead letters, with a warning if the oldest is more than a week old."""
    count = int(context.health.get("dead_unresolved") or 0)
    oldest_at = context.health.get("dead_oldest_at")
    if not count:
        yield ok("dead letters", "none open")
        return
    age = context.now - int(oldest_at) if oldest_at else 0
    message = f"{plural(count, 'open dead letter')}, the oldest {format_us(age)} old"
    if age > OLD_DEAD_US:
        yield warning("dead letters", message, "relet dead ls; then retry or resolve them")
    else:
        yield note("dead letters", message, "relet dead ls")


def check_limits(context: DoctorInput) -> Findings:
    """Report limits that would block jobs forever, and limits whose queue name seems to be misspelled.

    A named limit blocks its jobs if it was never declared or is paused indefinitely. If a limit is set on an unused
    queue, and a queue with a similar name is in use, the name is probably a typo and the limit has no effect.
    """
    for limit in context.insights.limits():
        if limit.waiting and not limit.origin:
            message = f"{_jobs_wait_text(limit.waiting)} for limit {limit.name}, which has not been declared"
            advice = f"start a worker of the app that declares it; or relet limits set {limit.name} …"
            yield bad("limits", message, advice)
        elif limit.waiting and limit.paused_until is not None and limit.paused_until >= FOREVER:
            message = (
                f"limit {limit.name} is paused by {limit.changed_by}, with no end time, "
                f"and {_jobs_wait_text(limit.waiting)} for it"
            )
            yield warning("limits", message, f"relet limits resume {limit.name}")
    named = {name for worker in context.workers for name in worker.queues} - {"*"}
    used = {one.name for one in context.queues if one.ready or one.running or one.scheduled or one.dead} | named
    for queue in context.queues:
        similar = nearest(queue.name, used) if queue.limit and queue.name not in used else None
        if similar:
            message = f"queue {queue.name} is limited by {queue.limited_by}, and no job is in it; {similar} has jobs or workers"
            yield warning("limits", message, f"if {similar} was meant: relet queues limit {similar} …")


def _jobs_wait_text(count: int) -> str:
    return f"{plural(count, 'job')} {'waits' if count == 1 else 'wait'}"


def check_lines(context: DoctorInput) -> Findings:
    """Report jobs that cannot run because an earlier job with the same order key has failed permanently."""
    if blocked := context.insights.lines(limit=MAX_BLOCKED_LINES, blocked=True):
        count = f"{'at least ' if len(blocked) == MAX_BLOCKED_LINES else ''}{plural(len(blocked), 'line')}"
        yield warning("lines", f"dead jobs block {count}, such as {blocked[0].key}", "relet lines ls --blocked")
