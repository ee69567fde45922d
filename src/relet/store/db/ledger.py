"""Note what an operator's action does besides the plain change, at the place where it happens.

An action runs with an open `Ledger`, and `relet.records.effects` words its notes for the user. A preview is a
*rehearsal*: it runs the same code in a transaction that is rolled back. Without an open ledger, as in a worker, a note
is dropped.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto

from relet.store.port.flows import FinishedStep


class Effect(Enum):
    """What an action does to a job. `relet.records.effects` has the sentences that explain these."""

    DEPENDENT_CANCELLED = auto()
    DEPENDENT_STARTED = auto()
    DEPENDENT_RESTORED = auto()
    DEPENDENT_LEFT_CANCELLED = auto()
    HANDLER_STARTED = auto()
    HANDLER_DROPPED = auto()
    BATCH_FAILED = auto()
    RELATIVE_ENDED = auto()
    CHILD_RETRIED = auto()
    RUN_CANCELLED = auto()
    PLACE_LOST = auto()
    STEPS_UNDONE = auto()
    STEPS_AT_RISK = auto()
    STEPS_KEPT = auto()
    STEPS_REPEATED = auto()
    STEPS_RESET = auto()
    FLOW_SPARED = auto()
    JOB_SPARED = auto()
    FLOWS_ANSWERED = auto()
    SUCCESS_REPEATED = auto()
    UNFINISHED_REPEATED = auto()
    SUPERSEDED_REPEATED = auto()
    INTERRUPTED_REPEATED = auto()
    INTERRUPTED_SKIPPED = auto()
    LOCKED_SKIPPED = auto()
    UNDO_LOSES_PLACE = auto()
    COPY_LEFT = auto()


class Ledger:
    """The notes on one action. They are sets of jobs, so a transaction that is tried again counts once."""

    def __init__(self) -> None:
        self.jobs: defaultdict[Effect, set[bytes]] = defaultdict(set)
        self.steps: defaultdict[Effect, set[tuple[str, str, str]]] = defaultdict(set)
        """For an effect on flows, the steps that it concerns, as (flow's task, step's name, undo task or "")."""
        self.refusals: dict[bytes, str] = {}
        """The selected jobs that stay unchanged, each with the reason."""
        self.irreversible: dict[bytes, str] = {}
        """The jobs whose change the undo of a bulk action could not reverse, each with the reason."""
        self.previewed: set[bytes] = set()
        """The jobs that a preview has shown as changing."""
        self.has_more_dependents = False
        """Whether workers have yet to reach some dependent jobs, because one transaction handles only so many."""
        self.is_partial = False
        """Whether a rehearsal had to stop, so that the action may have further effects."""
        self.is_rehearsal = False

    @contextmanager
    def open(self) -> Generator[None]:
        """Collect the notes that the `with` block makes."""
        token = _OPEN.set(self)
        try:
            yield
        finally:
            _OPEN.reset(token)


_OPEN: ContextVar[Ledger | None] = ContextVar("relet_ledger", default=None)


def note(effect: Effect, job_ids: Iterable[bytes]) -> None:
    if (ledger := _OPEN.get()) is not None:
        ledger.jobs[effect].update(job_ids)


def note_steps(effect: Effect, steps: Iterable[FinishedStep]) -> None:
    """Note an effect on these steps, and on their flows."""
    if (ledger := _OPEN.get()) is not None:
        for step in steps:
            ledger.jobs[effect].add(step.flow_id)
            ledger.steps[effect].add((step.task, step.name, step.undo or ""))


def note_more_dependents() -> None:
    if (ledger := _OPEN.get()) is not None:
        ledger.has_more_dependents = True


def is_noting() -> bool:
    """Return whether a ledger is open, so that a note is worth a query."""
    return _OPEN.get() is not None


def is_rehearsal() -> bool:
    return (ledger := _OPEN.get()) is not None and ledger.is_rehearsal


@contextmanager
def tentative_notes() -> Generator[None]:
    """Drop the block's notes on jobs if it raises. The block must not note steps.

    Use this around a transaction that can be refused after its first changes.
    """
    outer = _OPEN.get()
    inner = Ledger()
    inner.is_rehearsal = is_rehearsal()
    with inner.open():
        yield
    if inner.has_more_dependents:
        note_more_dependents()
    if outer is not None:
        for effect, job_ids in inner.jobs.items():
            outer.jobs[effect] |= job_ids
