"""Collect the problems that need an operator's attention, each with a link or a button to resolve it."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from urllib.parse import urlencode

import msgspec

from relet.records.formatting import ago, to_epoch_us
from relet.records.health import Health
from relet.records.output import RedactedText
from relet.records.record import Record
from relet.records.status import ProblemInfo, Status
from relet.web.filters import count, segment
from relet.web.pages.page import PageRequest


class ProblemItem(Record, frozen=True):
    """A problem that needs an operator's attention, as shown on the overview."""

    text: RedactedText
    link: str
    label: str = "Details"
    operation: str = ""
    """The operation that resolves the problem, which is offered as a button."""
    params: dict[str, str] = msgspec.field(default_factory=dict[str, str])
    command: str = ""
    """A shell command that resolves the problem, if no button can."""


def find_problems(request: PageRequest, status: Status, health: Health) -> list[ProblemItem]:
    """Return all problems that need attention, from the status, pauses, health checks and jobs that no
    worker can run.
    """
    items = [*map(_with_remedy, status.problems), *_pause_problems(request, status)]
    linked = {item.link for item in items}
    items += (item for item in _health_problems(health) if item.link not in linked)
    if not any(worker.live for worker in status.workers) and not health.healthy:
        items.insert(0, ProblemItem(health.because, "/workers", command="relet worker"))
    return items or ([] if health.healthy else [ProblemItem(health.because, "/health")])


def _with_remedy(problem: ProblemInfo) -> ProblemItem:
    """Convert a status problem for display, replacing its suggested command with a button where one exists."""
    text = problem.what
    if problem.next.startswith("relet workers "):
        return ProblemItem(text, "/workers")
    if problem.next.startswith("start a remote worker"):
        return ProblemItem(f"{text}: {problem.next}", "/workers")
    match shlex.split(problem.next)[1:] if problem.next.startswith("relet ") else []:
        case ["dead", *_]:
            return ProblemItem(text, "/dead", "Review")
        case ["why", job_id]:
            return ProblemItem(text, f"/jobs/{job_id}", "Why?")
        case ["recover"]:
            return ProblemItem(text, "/workers", operation="leases.recover")
        case ["worker", "-q", name]:
            return ProblemItem(text, f"/queues/{segment(name)}", command=problem.next)
        case ["breakers", "close", name]:
            return ProblemItem(text, "/limits", operation="breakers.close", params={"name": name})
        case ["queues" | "routines" | "schedules" as noun, "resume" | "enable" as action, name]:
            return ProblemItem(text, f"/{noun}/{segment(name)}", operation=f"{noun}.{action}", params={"name": name})
        case _:
            return ProblemItem(text, "/health", command=problem.next)


def _pause_problems(request: PageRequest, status: Status) -> Iterator[ProblemItem]:
    for queue in status.queues:
        if queue.paused_until and queue.ready:
            ends = ago(queue.paused_until, to_epoch_us(status.now))
            text = f"queue {queue.name} is paused with {count(queue.ready)} waiting, and resumes {ends}"
            yield ProblemItem(
                text, f"/queues/{segment(queue.name)}", operation="queues.resume", params={"name": queue.name}
            )
    for hold in request.call.store.insights.holds() if request.may("customers.holds") else ():
        restriction = f"throttled to {hold.rate}" if hold.rate else "paused"
        text = f"{hold.field} {hold.value} is {restriction} by {hold.created_by}"
        link = f"/customers?{urlencode({'field': hold.field})}"
        yield ProblemItem(text, link, operation="customers.resume", params={"field": hold.field, "value": hold.value})


def _health_problems(health: Health) -> Iterator[ProblemItem]:
    for noun, subjects in (("queue", health.queues), ("worker", health.workers)):
        for subject in subjects:
            if not subject.healthy:
                yield ProblemItem(
                    f"{noun} {subject.name} is not healthy: {subject.because}", f"/{noun}s/{segment(subject.name)}"
                )
