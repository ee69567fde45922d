"""The transaction that settles and claims jobs (a turn) is replicated as SQL statements instead of changed rows.

After each test, the fixture checks that all replicas are equal.
"""

from collections.abc import Iterator
from contextlib import closing, suppress

import apsw
import pytest

from relet.job.outcome import Ended
from relet.store.cluster.log import Entry, Replayed
from relet.store.cluster.recorder import REPLAYABLE
from relet.store.cluster.replica import Damaged
from relet.store.cluster.store import ClusterStore
from tests.store.helpers import Worker, decide, news
from tests.store.simulated_cluster import ClusterBed, SimulatedNode

DOUBLE = f"{REPLAYABLE} update t set n = 2 * n"


@pytest.fixture
def bed() -> Iterator[ClusterBed]:
    with closing(ClusterBed()) as made:
        made.rows("create table t (id integer primary key, n integer); insert into t values (1, 1)")
        yield made


def turn(bed: ClusterBed, db: SimulatedNode) -> tuple[int, int]:
    """Settle 16 jobs and claim 16 more. Return the log entry's format and the number of rows its statements write."""
    worker = Worker(store := ClusterStore(db, ""))
    store.enqueue(news(32))
    worker.turn([decide(claim, Ended.SUCCESS, result="7") for claim in worker.claim(16)], request=worker.want(16))
    data = bed.log.entries[-1].data
    assert bed.rows("select count(*) from relet_finished where result = '7'") == [(16,)]
    return data[0], sum(part.rows for part in Entry.decode(data).earlier if isinstance(part, Replayed))


def write(db: SimulatedNode, *statements: str) -> None:
    with db.write() as tx:
        for sql in statements:
            with suppress(apsw.ConstraintError):
                tx.driver.execute(sql)


def test_finishing_and_claiming_jobs_uses_statement_based_replication(bed: ClusterBed):
    assert turn(bed, bed.db()) == (2, 4 * 16)


def test_write_that_fires_a_trigger_is_replicated_as_rows_instead_of_sql(bed: ClusterBed):
    bed.rows("create trigger dice after insert on relet_finished begin insert into t (n) values (random()); end")
    assert turn(bed, bed.db()) == (2, 0)
    assert bed.rows("select count(*) from t") == [(17,)]


@pytest.mark.parametrize(
    ("statements", "result"),
    [
        (("update t set n = n + 2", DOUBLE, "update t set n = n + 1", DOUBLE, "update t set n = n + 1"), 15),
        (("update t set n = 5", DOUBLE, "update t set n = 1"), 1),
        ((DOUBLE, "savepoint s", DOUBLE, "rollback to s", DOUBLE), 4),
        ((f"{REPLAYABLE} insert into t values (2, 9), (1, 9)", "update t set n = 3"), 3),
        ((DOUBLE, "create trigger more after update on t begin insert into t (n) values (9); end"), 2),
    ],
)
def test_transaction_can_be_replicated_as_a_mix_of_statements_and_rows(
    bed: ClusterBed, statements: tuple[str, ...], result: int
):
    write(bed.db(), *statements)
    assert bed.rows("select n from t") == [(result,)]


def test_replica_reports_damage_if_a_replicated_write_changes_too_many_rows(bed: ClusterBed):
    other = bed.db()
    other.copy.driver.execute("insert into t values (2, 1)")
    write(bed.db(), DOUBLE)
    with pytest.raises(Damaged, match="changed 2 rows on this node, but 1 on the node"):
        other.follow()
    other.copy.driver.execute("delete from t where id = 2")
