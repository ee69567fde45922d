"""Interrupt an operation at each of its statements with two others, or inside a statement with one.

In some triples, an operation waits for a second one and is overtaken by a third. In others, a job is requeued and taken
again between two reads of the first operation.
"""

from collections.abc import Sequence
from itertools import product

import pytest
from msgspec.structs import replace

from tests.explorer.explorer import Explorer
from tests.explorer.pauses import UNRELATED
from tests.explorer.program import Act, Call, Enqueue, Maintain, Pause, Program, Reclaim, Work
from tests.support.tiers import SCALE

pytestmark = pytest.mark.slow

KEY = {"unique": "a"}
OPERATIONS = {
    "enqueue": Enqueue(at=0, calls=(Call("job", options=KEY),)),
    "enqueue delayed": Enqueue(at=0, calls=(Call("job", options=KEY | {"delay": "5m"}),)),
    "enqueue doomed": Enqueue(at=0, calls=(Call("job", options=KEY, first_run="reject"),)),
    "enqueue other": Enqueue(at=0, calls=(Call("other"),)),
    "replace": Enqueue(at=0, calls=(Call("newer", options=KEY | {"on_conflict": "replace"}),)),
    "debounce": Enqueue(at=0, calls=(Call("newer", options=KEY | {"debounce": "5m"}),)),
    "turn": Work(at=0, holds=True),
    "release": Work(at=0, limit=0, releases=True),
    "claim": Work(at=0, worker=1, holds=True),
    "leave": Reclaim(at=0, cause="left"),
    "kill": Reclaim(at=0, cause="killed"),
    "expire": Reclaim(at=0, cause="expired"),
    "tick": Maintain(at=0, tasks=(), ticks=True),
    "promote": Maintain(at=0, tasks=("promote",)),
    **{action: Act(at=0, action=action, job="job") for action in ("cancel", "hurry", "retry", "delete dead")},
}
SETUPS = {
    "running": ("enqueue", "turn"),
    "running with a backlog": ("enqueue", "turn", "enqueue other"),
    "dead": ("enqueue doomed", "turn", "turn"),
    "due": ("enqueue delayed", "tick"),
}
"""The operations that bring the job into each state."""
TRIPLES = (
    *product(["running with a backlog"], ["cancel"], ["turn"], ["leave", "expire"]),
    *product(["running"], ["replace", "debounce", "cancel"], ["release", "leave"], ["claim", "cancel"]),
    *product(["dead"], ["replace", "debounce", "delete dead"], ["retry"], ["claim"]),
    *product(["due"], ["replace", "debounce", "cancel", "hurry"], ["promote"], ["claim"]),
)


def program_of(names: Sequence[str]) -> Program:
    return [replace(OPERATIONS[name], at=at, pauses={}) for at, name in enumerate(names)]


@pytest.mark.repeats("gap")
@pytest.mark.parametrize("gap", range(3 if SCALE == 1 else 12))
@pytest.mark.parametrize(("state", "first", "second", "third"), TRIPLES)
def test_three_concurrent_operations_break_no_guarantee(
    explorer: Explorer, state: str, first: str, second: str, third: str, gap: int
):
    """The second operation starts before a statement of the first, and the third `gap` statements later."""
    program = program_of([*SETUPS[state], first, second, third])
    interrupted = program[-3]
    places = explorer.run(program).places[interrupted.at]
    assert places

    for index, place in enumerate(places):
        if place.startswith(UNRELATED):
            continue
        interrupted.pauses = {place: Pause(interrupted.at + 1.5)}
        # The second operation may change which statements follow.
        reached = explorer.run(program).places[interrupted.at] if gap else places
        if index + gap < len(reached):
            interrupted.pauses[reached[index + gap]] = Pause(interrupted.at + 2.5)
            report = explorer.run(program)
            assert not report.failures, str(report)


@pytest.mark.parametrize("ending", ["leave", "kill"])
@pytest.mark.parametrize("depth", [1, 2, 3])
def test_no_job_stays_running_if_its_worker_is_unregistered_inside_the_claim(
    explorer: Explorer, ending: str, depth: int
):
    program = program_of(["enqueue other", "turn", ending])
    program[1].pauses = {"turn 1": Pause(2.5, depth)}

    report = explorer.run(program)

    assert report.totals["pauses inside a statement"] == 1
    assert not report.failures, str(report)
