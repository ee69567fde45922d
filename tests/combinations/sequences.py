"""Run, replay and shorten sequences."""

import re
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlsplit

import apsw
import psycopg

from relet import App
from relet.clock import ManualClock
from tests.combinations.generate import Step, StepSource
from tests.combinations.model import Model, Violation
from tests.combinations.player import Player
from tests.combinations.recovery import recover
from tests.combinations.tasks import Tasks
from tests.combinations.worker import SteppedHarness
from tests.store.beds import Bed, PostgresBed, SqliteBed, file_bed
from tests.store.invariants import check_invariants
from tests.support.sqlite import BEGINNING

LENGTH = 20
SHORTENING_SECONDS = 8
"""The processor time after which a failing sequence is reported without further shortening."""


class _PostgresClock(ManualClock):
    """A manual clock that also moves the clock of a PostgreSQL test bed."""

    def __init__(self, bed: PostgresBed) -> None:
        super().__init__(BEGINNING)
        self._bed = bed

    def advance(self, us: int) -> None:
        super().advance(us)
        self._bed.advance(us)


class Stage:
    """A place for sequences, which gives each of them an empty store: a PostgreSQL bed, or a folder for SQLite."""

    def __init__(self, place: PostgresBed | Path) -> None:
        self._place = place
        self._tasks = Tasks(App("sqlite:///:memory:"))
        self.effects: Counter[str] = Counter()
        """How often each step and each option was accepted in all sequences, and how the jobs of each task ended."""

    @contextmanager
    def player(self) -> Generator[Player]:
        """Yield a player on an empty store. At the end of the block, recover and check the final state."""
        with ExitStack() as stack:
            bed, clock = self._empty_store()
            stack.callback(bed.close)
            model = self._tasks.model = Model(clock)
            self._tasks.app.breakers._calls.clear()  # The cached states belong to the last store with this URL.
            harness = stack.enter_context(SteppedHarness(self._tasks.app, bed, clock))
            player = Player(model, self._tasks, harness, lambda: _own_transaction(bed, self._tasks))
            yield player
            harness.maintain()
            check_invariants(bed)
            recover(player)
            check_invariants(bed)
            self.effects += model.effects
            self.effects.update(f"{job.info.task} {job.info.state}" for job in model.jobs.values())

    def _empty_store(self) -> tuple[Bed, ManualClock]:
        if isinstance(self._place, PostgresBed):
            self._place.empty()
            return self._place, _PostgresClock(self._place)
        bed = file_bed(self._place)
        assert isinstance(bed, SqliteBed)
        return bed, bed.clock

    def run(self, seed: int, *, interrupts: bool = False) -> None:
        """Run the sequence with this seed. Raises Violation with the shortest sequence that fails in the same way.

        With `interrupts`, most jobs have `at_most_once`, and many runs are cut short.
        """
        steps: list[Step] = []
        length = 2 * LENGTH if interrupts else LENGTH
        try:
            with self.player() as play:
                _play_random_steps(play, StepSource(Random(seed), play.model, interrupts=interrupts), steps, length)
        except Exception as error:
            shortest = self._shorten(steps, _kind_of(error))
            trace = "\n    ".join(map(str, shortest))
            raise Violation(f"Seed {seed}: {self._failure_of(shortest) or error!r}\n    {trace}") from error

    def _failure_of(self, steps: Sequence[Step]) -> Exception | None:
        try:
            with self.player() as play:
                for step in steps:
                    _play(play, step)
        except Exception as error:
            return error
        return None

    def _shorten(self, steps: list[Step], kind: str) -> list[Step]:
        """Remove steps, calls and options for as long as the sequence fails in the same way."""
        give_up_at = time.process_time() + SHORTENING_SECONDS

        def fails(candidate: list[Step]) -> bool:
            if time.process_time() > give_up_at:
                return False
            error = self._failure_of(candidate)
            return error is not None and _kind_of(error) == kind

        for _ in range(2):
            for position in reversed(range(len(steps))):
                if fails(shorter := steps[:position] + steps[position + 1 :]):
                    steps = shorter
        for position in range(len(steps)):
            steps[position] = _simplest(
                steps[position], lambda step, n=position: fails([*steps[:n], step, *steps[n + 1 :]])
            )
        return steps


def _play(play: Player, step: Step) -> None:
    getattr(play, step.name)(*step.args, **step.kwargs)


def _play_random_steps(play: Player, source: StepSource, played: list[Step], length: int) -> None:
    for _ in range(length):
        played.append(source.draw())
        _play(play, played[-1])


def _kind_of(error: Exception) -> str:
    """Return the type and the first words of an error, without the names, ids and states of jobs."""
    words = re.sub(r"\(.*?\)|\S*\d\S*|undo'*", "", str(error).partition(":")[0]).split()
    return " ".join([type(error).__name__, *words[:6]])


def _simplest(step: Step, fails: Callable[[Step], bool]) -> Step:
    while True:
        variants = [
            *(step._replace(args=tuple(args)) for args in _reduced(list(step.args))),
            *(step._replace(kwargs=kwargs) for kwargs in _reduced(step.kwargs)),
        ]
        simpler = next(filter(fails, variants), None)
        if simpler is None:
            return step
        step = simpler


def _reduced(value: Any) -> Iterator[Any]:
    """Yield the copies of a list or dict that lack one call or one key, at any depth."""
    if isinstance(value, list):
        for position, item in enumerate(value):
            if isinstance(item, dict):
                yield value[:position] + value[position + 1 :]
            yield from ([*value[:position], less, *value[position + 1 :]] for less in _reduced(item))
    elif isinstance(value, dict):
        for key, item in value.items():
            if key != "name":
                yield {other: each for other, each in value.items() if other != key}
            yield from (value | {key: less} for less in _reduced(item))


@contextmanager
def _own_transaction(bed: Bed, tasks: Tasks) -> Generator[tuple[Tasks, object]]:
    """Yield the tasks of a producer and its own connection, because the harness ignores the argument `tx`."""
    producer = Tasks(App(bed.url, clock=tasks.app.clock, ids=tasks.app.ids))
    producer.model = tasks.model
    is_postgres = isinstance(bed, PostgresBed)
    connection = psycopg.connect(bed.url) if is_postgres else apsw.Connection(urlsplit(bed.url).path[1:])
    with closing(producer.app), closing(connection), connection:
        yield producer, connection
