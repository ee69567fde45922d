"""Draw the places at which the operations of a random program pause."""

from random import Random

from tests.explorer.execution import APPLICATION, Execution
from tests.explorer.program import Pause

MAX_PAUSES = 2
"""The most pauses of one operation, apart from those in the application. Few races need more."""
FAVOURITE_CHANCE = 0.4
UNRELATED = ("audit_", "insight_", "health_", "held_", "standby_", "session_now", "enqueue_closed", "ran_add")
"""The beginnings of the names of statements before which a pause would show nothing new."""
_DECISIVE = ("commit", "turn", "enqueue_single", "insert_jobs_receipt", "delete_jobs_outbox", "inbox_lock")


class RandomPauses:
    """The pauses of the operations from the position `first_at` on.

    Each program has a few favourite statements, at which it pauses often. Some programs prefer pauses inside them.
    """

    def __init__(self, seed: str, first_at: int, *, end_for_waiters: bool) -> None:
        self.end_for_waiters = end_for_waiters
        """Whether a pause ends when another operation waits for it. The server then never chooses between waiters."""
        self._seed = seed
        self._first_at = first_at
        rng = Random(seed)
        self._usual_chance = rng.choice((0, 0.01, 0.04))
        self._application_chance = rng.choice((0.1, 0.7, 0.7))
        self._inside_chance = rng.choice((0.3, 0.9))

    def draw(self, execution: Execution, place: str, position: float, has_inside: bool) -> Pause | None:
        # Each place has its own generator, so that one more statement in the store does not change all later pauses.
        rng = Random(f"{self._seed} {execution.operation.at} {place}")
        if rng.random() >= self._chance(execution):
            return None
        until = position + rng.uniform(0.2, rng.choice((2, 5, 9)))
        is_inside = has_inside and rng.random() < self._inside_chance
        depth = rng.choice((1, 1, 1, 2, rng.randint(3, 8))) if is_inside else 0
        return Pause(round(until, 2), depth)

    def _chance(self, execution: Execution) -> float:
        statement = execution.statement
        if execution.operation.at < self._first_at:
            return 0
        if statement == APPLICATION:
            return self._application_chance
        subject = execution.previous_statement if statement == "commit" else statement
        if subject.startswith(UNRELATED) or len(execution.operation.pauses) >= MAX_PAUSES:
            return 0
        is_favourite = Random(f"{self._seed} {statement}").random() < (0.35 if statement in _DECISIVE else 0.03)
        return FAVOURITE_CHANCE if is_favourite else self._usual_chance
