"""Detect queues whose ready jobs do not start, queues that fail or refuse jobs, and open circuit breakers."""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote

from relet.formats.duration import format_us
from relet.formats.envelope import NEED
from relet.formats.ids import id_text
from relet.job.requirements import CURRENT_FLOWS
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import ago, plural, to_epoch_us
from relet.records.queues import QueueInfo
from relet.records.record import decode_string_list
from relet.rules.costs.budget import by_budget
from relet.rules.limits.limits import BY_MAX_BACKLOG
from relet.rules.monitoring.run_conditions import LiveWorker
from relet.rules.monitoring.severity import Severity
from relet.rules.webhooks import webhook
from relet.runtime.clock import MINUTE

OLD_READY_US = 5 * MINUTE
HEAD_JOBS = 200
MAX_QUEUES_CHECKED = 20
"""How many queues are checked for jobs that no worker is able to run.

The queues with the longest waits are chosen. In each, only the first `HEAD_JOBS` jobs are examined.
"""


def stalled_queues(snapshot: Snapshot) -> Problems:
    """Report paused queues, and queues whose ready jobs have no suitable worker or have waited too long."""
    served: list[tuple[int, str, QueueInfo]] = []
    for queue in snapshot.queues:
        if queue.paused_at:
            yield _paused(snapshot, queue, to_epoch_us(queue.paused_at))
        elif queue.oldest_ready_at is None:
            continue
        elif any(worker.serves(queue.name) for worker in snapshot.workers):
            served.append((to_epoch_us(queue.oldest_ready_at), queue.name, queue))
        else:
            yield _unserved(snapshot, queue, to_epoch_us(queue.oldest_ready_at))
    for position, (ready_at, name, queue) in enumerate(sorted(served)):
        head = snapshot.store.insights.queue_head(name, HEAD_JOBS) if position < MAX_QUEUES_CHECKED else []
        unrunnable = list(_unrunnable_jobs(snapshot, queue, ready_at, head))
        yield from unrunnable
        if snapshot.now - ready_at > OLD_READY_US:
            breakers = [Kind.BREAKER_OPEN.key(f"task:{task}") for _, task, _ in head[:1]]
            yield _backlog(snapshot, queue, ready_at, [*breakers, *(problem.key for problem in unrunnable)])


def _paused(snapshot: Snapshot, queue: QueueInfo, paused_at: int) -> Problem:
    name = queue.name
    what = f"queue {name} is paused by {queue.paused_by}"
    severity: Severity = "critical" if queue.ready else "info"
    if queue.ready:
        what += f" ({snapshot.jobs_wait(queue.ready)})"
    if queue.paused_until:
        what += f", and resumes {ago(queue.paused_until, snapshot.now)}"
        severity = "warning" if _is_automatic(queue.paused_by) else "info"
    advice = f"relet queues resume {quote(name)}"
    fix = ("queues.resume", {"name": name})
    return Problem(Kind.QUEUE_PAUSED, name, severity, what, advice, paused_at, page_of("queues", name), fix=fix)


def _is_automatic(actor: str | None) -> bool:
    """Return whether Relet stopped a queue automatically, because a budget was used up or the queue was full.

    `actor` is the name recorded with the change. The result is False if an operator stopped the queue.
    """
    return actor is not None and actor.startswith((by_budget(""), BY_MAX_BACKLOG))


def _unserved(snapshot: Snapshot, queue: QueueInfo, ready_at: int) -> Problem:
    name = queue.name
    what = f"no worker is running for queue {name} ({snapshot.jobs_wait(queue.ready)})"
    causes = (Kind.NO_WORKER, Kind.WEBHOOKS_UNSENT) if name == webhook.QUEUE else (Kind.NO_WORKER,)
    advice = snapshot.remote.remedy(name)
    return Problem(Kind.QUEUE_UNSERVED, name, "critical", what, advice, ready_at, page_of("queues", name), causes)


def _backlog(snapshot: Snapshot, queue: QueueInfo, ready_at: int, causes: Sequence[str]) -> Problem:
    name = queue.name
    what = f"{snapshot.jobs_wait(queue.ready)} in queue {name}, the oldest for {format_us(snapshot.now - ready_at)}"
    advice = f"start more workers: relet worker -q {quote(name)}"
    if queue.limit:
        advice = f"check its limit of {queue.limit}: relet queues limit {quote(name)}"
    hung = [Kind.WORKER_HUNG.key(worker.name) for worker in snapshot.claiming if worker.serves(name)]
    causes = (Kind.BREAKER_OPEN.key(f"queue:{name}"), *causes, *hung)
    return Problem(Kind.BACKLOG, name, "warning", what, advice, ready_at, page_of("queues", name), causes, queue=name)


def _unrunnable_jobs(
    snapshot: Snapshot, queue: QueueInfo, ready_at: int, head: Sequence[tuple[bytes, str, str | None]]
) -> Problems:
    """Report ready jobs that no worker can run, because it lacks the task's code, a capability or an encryption key."""
    groups: dict[tuple[str, str | None], list[bytes]] = {}
    for job_id, task, needs in head:
        if task != webhook.TASK:
            groups.setdefault((task, needs), []).append(job_id)
    for (task, needs), jobs in groups.items():
        with_task = [worker for worker in snapshot.claiming if worker.can_run(task, queue.name, ())]
        if not (lack := _what_workers_lack(with_task, decode_string_list(needs))):
            continue
        count = f"{'at least ' if queue.ready > HEAD_JOBS else ''}{plural(len(jobs), 'job')}"
        kind, missing, key_id = lack
        what = f"{count} of {task} cannot start: no worker of queue {queue.name} {missing}"
        first = id_text(jobs[0])
        subject = key_id or f"{queue.name}/{task}"
        causes = () if with_task else _dormant_routines_of(snapshot, task, queue.name)
        severity: Severity = "warning" if causes else "critical"
        advice = f"relet why {first}"
        yield Problem(kind, subject, severity, what, advice, ready_at, f"/jobs/{first}", causes, queue=queue.name)


def _dormant_routines_of(snapshot: Snapshot, task: str, queue: str) -> tuple[str, ...]:
    """Return the problem keys of the dormant routines that explain why jobs of this task were left behind."""
    dormant = [row.definition for row in snapshot.facts.schedules if row.dormant]
    return tuple(Kind.SCHEDULE_UNRUNNABLE.key(one.name) for one in dormant if (one.task, one.queue) == (task, queue))


def _what_workers_lack(with_task: Sequence[LiveWorker], needs: Sequence[str]) -> tuple[Kind, str, str] | None:
    """Explain why no worker can run a job, or return None if one can.

    The result is (kind of problem, text, id of the missing encryption key or ""). The text completes the sentence "no
    worker …", for example with "has this task".
    """
    if not with_task:
        return Kind.NO_CAPABLE_WORKER, "has this task", ""
    missing = min(([need for need in needs if need not in worker.offers] for worker in with_task), key=len)
    if not missing:
        return None
    if key_id := next((need.removeprefix(NEED) for need in missing if need.startswith(NEED)), None):
        return Kind.KEY_MISSING, f"has the encryption key {key_id} in RELET_KEYS", key_id
    if CURRENT_FLOWS in missing:
        return Kind.NO_CAPABLE_WORKER, "runs a version of Relet that is new enough", ""
    # If each requirement is met by some worker but no worker meets them all, list all of the job's requirements.
    if any(worker.offers.issuperset(missing) for worker in with_task):
        missing = [need for need in needs if not need.startswith(NEED) and need != CURRENT_FLOWS]
    return Kind.NO_CAPABLE_WORKER, f"offers {', '.join(missing)}", ""


def closed_queues(snapshot: Snapshot) -> Problems:
    """Report queues that refuse new jobs because they are full or over budget."""
    for queue in snapshot.queues:
        if queue.closed_at and _is_automatic(queue.closed_by):
            name = queue.name
            what = f"queue {name} was closed by {queue.closed_by} and refuses new jobs: {queue.close_reason}"
            advice = f"relet worker -q {quote(name)}" if queue.closed_by == "max_backlog" else "relet budgets ls"
            closed_at = to_epoch_us(queue.closed_at)
            causes = (Kind.QUEUE_UNSERVED.key(name), Kind.QUEUE_PAUSED.key(name))
            yield Problem(Kind.QUEUE_CLOSED, name, "warning", what, advice, closed_at, page_of("queues", name), causes)


def failing_queues(snapshot: Snapshot) -> Problems:
    """Report queues with too many failed runs."""
    for subject, health in snapshot.facts.failing.items():
        noun, _, name = subject.partition(":")
        if noun == "queue" and health.since_at is not None:
            what = f"queue {name} is not healthy: {health.standing.because}"
            advice = "read the errors in the workers' logs, or: relet dead causes"
            causes = (Kind.BREAKER_OPEN.key(subject),)
            page = page_of("queues", name)
            yield Problem(Kind.QUEUE_FAILING, name, "warning", what, advice, health.since_at, page, causes)


def open_breakers(snapshot: Snapshot) -> Problems:
    """Report circuit breakers that are open or half-open."""
    for row in snapshot.open_breakers:
        name = row.name
        status = row.status
        if status.probe_at is None:
            what = f"breaker {name} was opened by {row.changed_by}, and stays open until it is closed"
            advice = f"relet breakers close {quote(name)}"
        else:
            what = ": ".join(
                filter(None, (f"breaker {name} is {status.state(snapshot.now)}", status.because, status.error))
            )
            advice = f"relet breakers show {quote(name)}"
        receiver = name.removeprefix(webhook.breaker_of(""))
        causes = () if receiver == name else (Kind.WEBHOOK_FAILING.key(receiver),)
        fix = ("breakers.close", {"name": name})
        assert status.opened_at is not None, "The snapshot has only open breakers."
        yield Problem(Kind.BREAKER_OPEN, name, "warning", what, advice, status.opened_at, "/limits", causes, fix)
