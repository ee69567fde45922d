"""Whose turn it is among the queues that may have jobs, by weight. Pure.

Each queue has a place, and the lowest is served first: who is served moves back by one part in its weight, who comes anew stands
where one who was served just now would. So nobody is passed by for ever, however many come; and a turn costs the same with ten
thousand queues as with ten.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Generator, Iterator, KeysView
from heapq import heapify, heappop, heappush
from itertools import count

ROUND = 2**40
"""So far a queue of weight 1 moves back."""

Place = tuple[int, int, str]


class Rota:
    """The queues, and their places."""

    def __init__(self) -> None:
        self._places: dict[str, Place] = {}
        self._heap: list[Place] = []
        """All places, and some that were left since."""
        self._now = 0
        """The highest place that was served."""
        self._numbers = count()

    def __contains__(self, queue: str) -> bool:
        return queue in self._places

    def __iter__(self) -> Iterator[str]:
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places)

    @property
    def queues(self) -> KeysView[str]:
        """Those that have turns."""
        return self._places.keys()

    def join(self, queue: str, weight: int) -> None:
        """Let it have its turns, if it has none yet."""
        if queue not in self._places:
            self._put(queue, self._now + ROUND // weight)

    def leave(self, queue: str) -> None:
        """It has no turns any more."""
        self._places.pop(queue, None)

    def keep(self, queues: Collection[str]) -> None:
        """Only these have turns from now on."""
        self._places = {queue: place for queue, place in self._places.items() if queue in queues}
        self._heap = list(self._places.values())
        heapify(self._heap)

    def serve(self, queue: str, weight: int) -> None:
        """It goes first this time, and so later the next time."""
        if (place := self._places.get(queue)) is not None:
            self._now = max(self._now, place[0])
            self._put(queue, place[0] + ROUND // weight)

    def _put(self, queue: str, at: int) -> None:
        place = self._places[queue] = (at, next(self._numbers), queue)
        heappush(self._heap, place)

    def in_turn(self, shut: Container[str]) -> Generator[str]:
        """The queues in their order, but for those that are shut. Close it when there are enough; change nothing meanwhile."""
        seen: list[Place] = []
        try:
            while self._heap:
                place = heappop(self._heap)
                if self._places.get(place[2]) is place:
                    seen.append(place)
                    if place[2] not in shut:
                        yield place[2]
        finally:
            for place in seen:
                heappush(self._heap, place)
