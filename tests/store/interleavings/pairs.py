"""Which verbs are played against which: each two meet in either of the `WAYS`, once the one first and once the other."""

from collections.abc import Sequence

WAYS = (0, 1)


def partners(mine: str, played: Sequence[str], way: int) -> list[str]:
    """The verbs that happen at every statement of `mine`."""
    own = played.index(mine)
    return [verb for other, verb in enumerate(played) if own == other or (own + other + way + (own > other)) % 2 == 0]
