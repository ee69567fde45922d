"""What may have to be tidied: one look in the place of one for each chore."""

from __future__ import annotations

from enum import Enum, auto


class Cue(Enum):
    """A sign that a chore may have something to do. In the order of the columns of the statement `outlook`."""

    DUE = auto()
    """A job, a limit or the end of a pause is due soon, or a breaker has closed."""
    SCHEDULES = auto()
    """A schedule is due soon, was triggered, or waits for another one."""
    CONTINUOUS = auto()
    """A continuous routine has a run."""
    CANCELS = auto()
    UNTIED = auto()
    """A caller's transaction has left something for `tie`."""
    CROWDS = auto()
    LINES = auto()
    """An order key has a line."""
    FLOWS = auto()
    """An event, or the end of a child, has not reached its flow."""
    DEAD = auto()
    HOLDS = auto()
    BULK = auto()
    BUDGETS = auto()
    WEBHOOKS = auto()
    """Something is to be made a message, or to be sent."""
    DEPTH = auto()
    """The depth of the queues is to be taken."""
