"""The states that a job may move to from each state."""

from relet.job.state import State

TRANSITIONS: dict[State, frozenset[State]] = {
    State.WAITING: frozenset({State.READY, State.SCHEDULED, State.CANCELLED}),
    State.SCHEDULED: frozenset({State.WAITING, State.READY, State.SCHEDULED, State.CANCELLED}),
    State.READY: frozenset({State.RUNNING, State.SCHEDULED, State.CANCELLED}),
    State.RUNNING: frozenset({State.READY, State.SCHEDULED, State.SUCCEEDED, State.CANCELLED, State.DEAD}),
    State.SUCCEEDED: frozenset(),
    State.CANCELLED: frozenset(),
    State.DEAD: frozenset({State.READY, State.WAITING}),
}
