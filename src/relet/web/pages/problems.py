"""Prepare the list of problems for the overview and the health page."""

from __future__ import annotations

from msgspec.structs import replace

from relet.errors import ReletError
from relet.operations.problems.find import describe_problem, find_problems
from relet.operations.problems.kinds import Problem
from relet.operations.problems.snapshot import Snapshot, read_snapshot
from relet.records.queues import QueueInfo
from relet.web.filters import CAP
from relet.web.pages.page import PageData, PageRequest


def load_queues(request: PageRequest) -> list[QueueInfo]:
    """Return the queues with their job counts."""
    return [QueueInfo.of(row) for row in request.call.store.insights.queues(CAP)]


def load_snapshot(request: PageRequest) -> Snapshot:
    """Read the state of the queues, workers and store that the checks for problems need."""
    call = request.call
    queues = request.cached(load_queues)
    snapshot = read_snapshot(call.store, call.app.settings.url, CAP, declared=call.loaded_tasks, queues=queues)
    return replace(snapshot, names_customers=request.may("customers.holds"))


def load_problems(request: PageRequest) -> list[PageData]:
    """Return the problems, the most serious first, in the form that the template `problems.html` shows."""
    return [_item(problem) for problem in request.cached(_find)]


def delayed_queues(request: PageRequest) -> set[str]:
    """Return the queues whose ready jobs are not starting, although the queue is not paused.

    If the store cannot be read, the result is empty. The page's list of problems shows that error.
    """
    try:
        return {one.queue for problem in request.cached(_find) for one in (problem, *problem.effects)}
    except ReletError:
        return set()


def _find(request: PageRequest) -> list[Problem]:
    return find_problems(request.cached(load_snapshot))


def _item(problem: Problem) -> PageData:
    info = describe_problem(problem)
    advice, program, arguments = info.next.partition("relet ")
    return {"info": info, "fix": problem.fix, "advice": advice, "command": program + arguments}
