"""A worker can request claims that do not wait for the disk. Writes that are acknowledged to others always wait."""

from contextlib import contextmanager

import pytest

from relet.job.outcome import Ended
from relet.store.port.values import JobProgress, JobUpdates
from tests.store.conftest import CLUSTERS
from tests.store.helpers import Worker, decide, news, put

TRIGGER = """
create function relet.say_level() returns trigger language plpgsql as $$
begin insert into relet.level values (current_setting('synchronous_commit') <> 'off'); return null; end $$;
create table relet.level (synced boolean);
create constraint trigger say_level after insert on relet.running deferrable initially deferred
for each row execute function relet.say_level()
"""


@contextmanager
def commits(bed, store, engine, monkeypatch):
    """Yield a list that, after the block, shows for each claiming commit whether it waited for the disk."""
    synced = []
    if engine == "postgres":
        bed.rows(TRIGGER)
        try:
            yield synced
            synced += [row[0] for row in bed.rows("select synced from relet.level")]
        finally:
            bed.rows("drop function relet.say_level cascade; drop table relet.level")
        return
    store.db.driver.execute("pragma synchronous = full")
    commit = store.db._commit

    def watched(driver):
        synced.append(driver.execute("pragma synchronous") == [(2,)])
        commit(driver)

    with monkeypatch.context() as patch:
        patch.setattr(store.db, "_commit", watched)
        yield synced


def test_non_durable_mode_skips_fsync_for_claims_but_not_for_results(bed, store, engine, monkeypatch):
    if engine in CLUSTERS:
        pytest.skip("a cluster always waits for its log")
    put(store, *news(5))
    worker = Worker(store)
    quick = worker.want(1, durable=False)

    with commits(bed, store, engine, monkeypatch) as synced:
        (first,) = worker.turn(request=quick).claims
        (second,) = worker.claim(1)
        worker.turn([decide(first, Ended.SUCCESS)], request=quick)
        worker.turn(
            updates=JobUpdates(progress=[JobProgress(second.job_id, second.epoch, 50.0, "half")]), request=quick
        )
        worker.turn([decide(second, Ended.FAILURE)], request=quick)

    assert synced == [False, True, True, True, True]
