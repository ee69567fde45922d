"""Run random programs of one theme, and return to the situations that few of them have reached."""

from collections.abc import Hashable, Iterator
from copy import deepcopy
from dataclasses import dataclass
from random import Random

from tests.explorer.explorer import Explorer
from tests.explorer.generate import OperationSource
from tests.explorer.history import STATE_ROWS
from tests.explorer.pauses import RandomPauses
from tests.explorer.program import Act, Operation, Program, Request
from tests.explorer.report import Report
from tests.explorer.themes import Style

LENGTH = 17
CONTINUATION_LENGTH = 8
MAX_PREFIX_LENGTH = 20
MIN_SITUATIONS = 16
RETURN_CHANCE = 0.6

_KINDS_OF_JOBS = f"""
select distinct concat_ws(' ', state, position(chr(31) in k.key) > 0, w.told, w.edges > 0, w.limit_name,
    (select verb from relet.control c where c.job_id = s.job_id),
    (select max(pending) from relet.step p where p.job_id = s.job_id))
from ({STATE_ROWS}) s left join relet.waiting w using (job_id) left join relet.unique_key k using (job_id)
where state not in ('succeeded', 'cancelled')
"""
"""Describes each job by its state, whether it is a next run, what it waits for, and its pending requests and events."""


@dataclass
class _Situation:
    prefix: Program
    """The shortest known program that leads to the situation."""
    style: Style
    visits: int = 0


class Search:
    """A series of programs. Most continue an earlier one, so a seed's program depends on the seeds before it."""

    def __init__(self, explorer: Explorer, theme: str) -> None:
        self.theme = theme
        self._explorer = explorer
        self._situations: dict[Hashable, _Situation] = {}

    def run(self, seed: int, *, is_repeatable: bool = False) -> Report:
        """Run one program. A repeatable one is the same every time, but lets no queue form at a lock."""
        rng = Random(f"{self.theme} {seed}")
        if len(self._situations) >= MIN_SITUATIONS and rng.random() < RETURN_CHANCE:
            origin = self._rare_situation(rng)
            length = CONTINUATION_LENGTH
        else:
            style = Style(self.theme, rng)
            origin = _Situation([Act(at=at, action=action) for at, action in enumerate(style.first_actions)], style)
            length = LENGTH
        pauses = RandomPauses(
            f"pauses {self.theme} {seed}", first_at=max(1, len(origin.prefix)), end_for_waiters=is_repeatable
        )
        return self._explorer.run(self._operations(origin.prefix, origin.style, length, rng), pauses)

    def _rare_situation(self, rng: Random) -> _Situation:
        known = list(self._situations.values())
        (situation,) = rng.choices(known, [1 / (each.visits**2 * len(each.prefix)) for each in known])
        situation.visits += 1
        return situation

    def _operations(self, prefix: Program, style: Style, length: int, rng: Random) -> Iterator[Operation]:
        yield from prefix
        source = OperationSource(self._explorer, style, rng, first_number=100 * len(prefix))
        visited: set[Hashable] = set()
        for at in range(len(prefix), len(prefix) + length):
            if 0 < at < MAX_PREFIX_LENGTH and (key := self._describe_situation()) not in visited:
                visited.add(key)
                self._record_visit(key, style)
            yield source.draw(at)

    def _describe_situation(self) -> Hashable:
        """Return which kinds of job exist, and what the paused producers know or hide."""
        producers = [each for each in self._explorer.scheduler.active if isinstance(each.operation, Request)]
        has_old_snapshot = any(each.is_paused_inside for each in producers)
        hides_dependency = any("enqueue_edge" in each.counts and "commit" not in each.counts for each in producers)
        return frozenset(self._explorer.server.rows(_KINDS_OF_JOBS)), has_old_snapshot, hides_dependency

    def _record_visit(self, key: Hashable, style: Style) -> None:
        program = self._explorer.history.report.program
        known = self._situations.get(key)
        if known is None or len(program) < len(known.prefix):
            self._situations[key] = _Situation(deepcopy(program), style, known.visits if known else 0)
        self._situations[key].visits += 1
