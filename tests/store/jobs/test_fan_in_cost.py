"""The database's work for one dependency does not grow with the number of parents that the child already has.

Work is counted as steps of SQLite's virtual machine, and as index entries that PostgreSQL reads from `edge`.
"""

# These tests use private attributes because no public method exposes the work of a connection.
# pyright: reportPrivateUsage=false

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from relet.job.job import After, NewJob
from relet.store.port.store import Store
from tests.store.beds import Bed, PostgresBed
from tests.store.helpers import Worker, new, news, put
from tests.support.postgres import Databases

FEW, MANY = 30, 300
EDGE_READS = """select sum(pg_stat_get_xact_tuples_returned(c.oid))::bigint from pg_class c
where c.oid = 'relet.edge'::regclass or c.oid in (select indexrelid from pg_index where indrelid = 'relet.edge'::regclass)"""


@pytest.fixture(scope="module")
def postgres_bed(pg: Databases) -> Iterator[PostgresBed]:
    """Use a new database, so that the counts do not depend on the statistics that other tests leave behind."""
    made = PostgresBed(pg)
    yield made
    made.drop()


def work_of(bed: Bed, store: Store, action: Callable[[Store], object]) -> int:
    """Run the action and the dependency resolution after it in one transaction, and return the work that they took."""
    db: Any = store._db  # type: ignore[attr-defined]  # both engines have this attribute
    steps: list[None] = []
    with db.long_transaction() as tx:
        if isinstance(bed, PostgresBed):
            (before,) = tx.connection.execute(EDGE_READS).fetchone()
        else:
            before = 0
            tx.connection.set_progress_handler(lambda: bool(steps.append(None)), 1)
        action(store)
        store.resolve_dependencies(10)
        if isinstance(bed, PostgresBed):
            return tx.connection.execute(EDGE_READS).fetchone()[0] - before
        tx.connection.set_progress_handler(None, 1)
        return len(steps)


def child_of(parents: list[bytes], key: str | None = None) -> NewJob:
    return new("total", unique=key, after=tuple(map(After, parents)))


def test_cost_of_an_enqueue_grows_linearly_with_the_number_of_parents(bed: Bed, store: Store):
    parents = put(store, *news(MANY))

    few = work_of(bed, store, lambda on: put(on, child_of(parents[:FEW])))
    many = work_of(bed, store, lambda on: put(on, child_of(parents)))

    assert 0 < many / MANY < 1.3 * few / FEW


@pytest.mark.parametrize("kind", ["open parents", "finished parents", "first call without parents", "awaited chain"])
def test_adding_a_dependency_does_not_get_slower_as_dependencies_accumulate(bed: Bed, store: Store, kind: str):
    def work_with(count: int) -> int:
        key, task = str(count), f"part {count}"
        parents = news(count, task=task)
        if kind == "awaited chain":
            for index in range(1, count):
                parents[index] = new(task, after=(After(parents[index - 1].id),))
        *old, last = put(store, *parents)
        if kind == "first call without parents":
            put(store, child_of([], key))
        (total,) = put(store, child_of(old[:-1], key))
        put(store, child_of(old[-1:], key))
        if kind == "awaited chain":
            put(store, child_of([total]))
        if kind == "finished parents":
            worker = Worker(store, tasks=(task,))
            for claim in worker.claim(count - 2):
                worker.end(claim)
            if isinstance(bed, PostgresBed):  # Remove the index entries of the rows' old versions.
                bed.rows("vacuum (index_cleanup on) relet.edge")
        return work_of(bed, store, lambda on: put(on, child_of([last], key)))

    few = work_with(FEW)
    assert 0 < work_with(MANY) < 1.3 * few
