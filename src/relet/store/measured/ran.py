"""What runs came to, counted in the transaction that ends them: so a worker that is killed takes no count with it.

A turn adds one row for each queue and task, and waits for nobody there. Whoever writes figures next takes these rows along
(`relet.store.measured.figures`). How long runs took is counted by the worker, and its last second may be lost.
"""

from collections.abc import Sequence
from typing import NamedTuple

from relet.job.figures import EXCUSED, came_to
from relet.job.settlement import Settle, SettleAnswer, alike
from relet.store.engine.link import Tx

_ACCEPTED = SettleAnswer.ACCEPTED


class Counted(NamedTuple):
    """Runs of one kind that have ended in one turn."""

    queue: str
    task: str
    came: str
    excused: int
    """1: the task has said so itself (`relet.job.figures.EXCUSED`)."""
    n: int


def counted(settles: Sequence[Settle]) -> list[Counted]:
    """By kind."""
    return [
        Counted(queue, task, came_to(ended, to).value, int(ended in EXCUSED), len(took))
        for (queue, task, to, ended), _, took in alike(settles)
    ]


def count_runs(tx: Tx, settles: Sequence[Settle], answers: Sequence[SettleAnswer]) -> None:
    """In the transaction in which they were given these answers."""
    if answers.count(_ACCEPTED) < len(answers):
        settles = [settle for settle, answer in zip(settles, answers, strict=True) if answer is _ACCEPTED]
    if rows := counted(settles):
        tx.many("ran_add", [row._asdict() for row in rows])
