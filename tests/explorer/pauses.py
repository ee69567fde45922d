"""Draw the places at which the operations of a random program pause."""

from random import Random

from tests.explorer.execution import APPLICATION, Execution
from tests.explorer.program import Pause

MAX_PAUSES = 2
"""The most pauses of one operation, apart from those in the application. Few races need more."""
APPLICATION_CHANCE = 0.6
UNRELATED = ("audit_", "insight_", "health_", "held_", "standby_", "session_now", "enqueue_closed", "ran_add")
"""The beginnings of the names of statements before which a pause would show nothing new."""
_DECISIVE = ("commit", "turn", "enqueue_single", "insert_jobs_receipt", "delete_jobs_outbox", "inbox_lock")


class RandomPauses:
    """The pauses of the operations from the position `first_at` on."""

    def __init__(self, seed: str, first_at: int) -> None:
        self._seed = seed
        self._first_at = first_at
        self._usual_chance = Random(seed).choice((0.003, 0.02, 0.06))

    def draw(self, execution: Execution, place: str, position: float, has_inside: bool) -> Pause | None:
        # Each place has its own generator, so that one more statement in the store does not change all later pauses.
        rng = Random(f"{self._seed} {execution.operation.at} {place}")
        if rng.random() >= self._chance(execution):
            return None
        until = position + rng.uniform(0.2, rng.choice((2, 5, 9)))
        depth = rng.choice((0, 0, 0, 1, 1, 2, rng.randint(3, 8))) if has_inside else 0
        return Pause(round(until, 2), depth)

    def _chance(self, execution: Execution) -> float:
        statement = execution.statement
        if execution.operation.at < self._first_at:
            return 0
        if statement == APPLICATION:
            return APPLICATION_CHANCE
        subject = execution.previous_statement if statement == "commit" else statement
        if subject.startswith(UNRELATED) or len(execution.operation.pauses) >= MAX_PAUSES:
            return 0
        return self._usual_chance * (5 if statement in _DECISIVE else 1)
