"""Race the writing of log lines against the deletion of their job, on PostgreSQL.

Either the lines are deleted with the job, or the job is kept until the lines are committed.
"""

from collections.abc import Callable

import pytest

from relet.job.outcome import Ended
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates, JobUsage, LogLine
from tests.store.beds import BEGINNING, PostgresBed
from tests.store.helpers import Worker, decide, put_new
from tests.store.interleavings.stepping import Act, Interruption, Stepper, interleave
from tests.store.invariants import check_invariants


@pytest.fixture
def engine() -> str:
    """Use only PostgreSQL, because SQLite has one writer at a time."""
    return "postgres"


def end_and(erase: Callable[[Store, bytes], object], ended: Ended) -> Callable[[Worker, bytes], Act]:
    """Build a scenario in which another connection settles the run, as an effect transaction does, and then deletes the
    job.
    """

    def scene(worker: Worker, job_id: bytes) -> Act:
        settle = decide(worker.take(), ended)

        def act(on: Store) -> None:
            on.turn(worker.id, [settle], JobUpdates(), None)
            erase(on, job_id)

        return act

    return scene


ERASE = {
    "deleted by a person": end_and(lambda on, job_id: on.delete_job(job_id), Ended.SUCCESS),
    "deleted from the dead letters": end_and(lambda on, job_id: on.delete_dead(job_id), Ended.REJECT),
    "pruned": end_and(lambda on, _: on.prune(-1, 0, 100).jobs, Ended.SUCCESS),
}


@pytest.mark.slow
@pytest.mark.parametrize("first", ["lines", "erase"])
@pytest.mark.parametrize("scene", ERASE.values(), ids=ERASE.keys())
def test_writing_log_lines_while_their_job_is_deleted_leaves_no_orphaned_lines(
    bed: PostgresBed, store: Store, other: Store, scene: Callable[[Worker, bytes], Act], first: str
):
    stepper = Stepper(store)
    other.now()
    for place in range(60):
        worker = Worker(other)
        job_id = put_new(other)
        erase = scene(worker, job_id)
        lines = [LogLine(job_id, 1, n, BEGINNING, "info", "said", None) for n in (1, 2)]
        notes = JobUpdates(logs=lines, usage=[JobUsage(job_id, 1, 1, "tokens", "1", "t", None)])

        def write_logs(on: Store, worker: Worker = worker, notes: JobUpdates = notes) -> None:
            on.turn(worker.id, (), notes, None)

        mine, theirs = (write_logs, erase) if first == "lines" else (erase, write_logs)
        answers = interleave(bed, stepper, store, mine, [Interruption(place, other, theirs)])
        check_invariants(bed)
        if answers is None:
            assert place > 4
            break
        assert answers == [None, None], f"at statement {place}"
    else:
        pytest.fail("the method has more statements than were tried")


def test_prune_skips_job_whose_log_lines_are_being_written(bed: PostgresBed, store: Store, other: Store):
    worker = Worker(other)
    put_new(other)
    claim = worker.take()
    worker.end(claim)
    lines = JobUpdates(logs=[LogLine(claim.job_id, 1, 1, BEGINNING, "info", "said", None)])
    pruned: list[int] = []

    Stepper(store).at(3, lambda: pruned.append(other.prune(-1, 0, 100).jobs))
    store.turn(worker.id, (), lines, None)

    assert pruned == [0], "the lines are written, and not yet committed"
    assert other.prune(-1, 0, 100).jobs == 1
    assert bed.rows("select 1 from relet.log_line") == []
