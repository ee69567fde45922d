"""Prepare the list of problems for the pages that show it."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection

from msgspec.structs import replace

from relet.errors import ReletError
from relet.operations.problems.find import SUMMARY, all_problems, describe_problem, limit_each_kind
from relet.operations.problems.kinds import Problem, page_of
from relet.operations.problems.snapshot import Snapshot, read_snapshot
from relet.records.queues import QueueInfo
from relet.web.filters import CAP
from relet.web.pages.page import PageData, PageRequest

MAX_FLOW_DEPTH = 5
"""How many levels of child flows are followed to find the job that failed first."""
_COMMAND = re.compile(r"(\brelet (?:'[^']*'|[^;,]|,(?! ))*)")
"""A command within advice. It ends where the sentence goes on."""


def load_queues(request: PageRequest) -> list[QueueInfo]:
    """Return the queues with their job counts."""
    return [QueueInfo.of(row) for row in request.call.store.insights.queues(CAP)]


def load_snapshot(request: PageRequest) -> Snapshot:
    """Read the state of the queues, workers and store that the checks for problems need."""
    call = request.call
    queues = request.cached(load_queues)
    settings = call.app.settings
    snapshot = read_snapshot(
        call.store, settings.url, CAP, alert_after_us=settings.alert_after_us, declared=call.loaded_tasks, queues=queues
    )
    return replace(snapshot, names_customers=request.may("customers.holds"))


def load_problems(request: PageRequest) -> list[PageData]:
    """Return the problems, the most serious first, in the form that the template `problems.html` shows.

    Problems about the same job share one entry. They stay separate problems, because each may have its own alert.
    """
    problems = limit_each_kind(request.cached(_find))
    listed = {problem.key for problem in problems}
    by_topic: dict[str, list[Problem]] = {}
    for problem in problems:
        by_topic.setdefault(_topic(problem, request.cached(load_snapshot), listed), []).append(problem)
    return [_item(first) | {"related": [*map(_item, others)]} for first, *others in by_topic.values()]


def _topic(problem: Problem, snapshot: Snapshot, listed: Collection[str]) -> str:
    """Return a text that is equal for problems about the same job, and for a flow and the child that made it fail."""
    if problem.subject == SUMMARY:
        return problem.key
    key = problem.key
    if problem.job_id is not None:
        key = snapshot.failures.key_of_job(problem.job_id)
        if key not in listed:
            return problem.job_id.hex()
    group = next((group for group in snapshot.failures.groups.values() if group.key == key), None)
    job_id = group.latest.id if group else None
    for _ in range(MAX_FLOW_DEPTH):
        job_id = job_id and snapshot.store.insights.fatal_child(job_id)
        if job_id and (key_of_child := snapshot.failures.key_of_job(job_id)) in listed:
            key = key_of_child
    return key


def problems_panel(section: str) -> Callable[[PageRequest], PageData]:
    """Return the loader of a panel with the problems that link to the current page of a section, such as "queues".

    The section's list also shows the warnings of its items.
    """

    def load(request: PageRequest) -> PageData:
        name = request.path_params.get("name")
        page = page_of(section, name) if name else f"/{section}"
        problems = request.cached(_find) if request.may("status.show") else []

        def belongs(problem: Problem) -> bool:
            return problem.page == page or (problem.page.startswith(f"{page}/") and problem.severity != "info")

        own = [problem for problem in problems if any(map(belongs, (problem, *problem.effects)))]
        return {"problems": [_item(problem, page) for problem in limit_each_kind(own)]}

    return load


def load_silence_page(request: PageRequest) -> PageData:
    """Load the one problem that the user wants to silence."""
    return {"problems": [_item(one) for one in request.cached(_find) if one.key == request.param("problem")]}


def delayed_queues(request: PageRequest) -> set[str]:
    """Return the queues whose jobs are late or do not start, although the queue is not paused.

    If the store cannot be read, the result is empty. The page's list of problems shows that error.
    """
    try:
        return {one.queue for problem in request.cached(_find) for one in (problem, *problem.effects)}
    except ReletError:
        return set()


def _find(request: PageRequest) -> list[Problem]:
    return all_problems(request.cached(load_snapshot))


def _item(problem: Problem, page: str = "") -> PageData:
    info = describe_problem(problem)
    return {
        "info": info,
        "fix": problem.fix,
        "advice": _COMMAND.split(info.next),  # Prose and commands alternate.
        "is_here": problem.page == page,
        "is_summary": problem.subject == SUMMARY,
        "related": [],
    }
