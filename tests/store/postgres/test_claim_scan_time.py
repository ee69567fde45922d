"""The reported index scan time of a claim (`walk_us`) excludes the commit.

Otherwise a slow commit would make the worker start its next scan further on, past jobs whose transactions commit late.
"""

from contextlib import closing

import psycopg

from relet.clock import Ids
from relet.job.job import NewJob
from relet.store.open import open_store
from relet.store.port.values import ClaimRequest, JobUpdates, Lane, SessionInfo

SLOW = """
create table commit_began (us int8);
create function slow_row() returns trigger language plpgsql as $$ begin perform pg_sleep(0.02); return old; end $$;
create function slow_commit() returns trigger language plpgsql as $$ begin
    insert into public.commit_began values (extract(epoch from clock_timestamp() - transaction_timestamp()) * 1000000);
    perform pg_sleep(0.02);
    return null;
end $$;
create trigger slow before delete on relet.ready for each row execute function slow_row();
create constraint trigger slow after insert on relet.running initially deferred for each row execute function slow_commit();
"""


def test_measured_duration_of_the_claim_query_excludes_the_commit(migrated_pg_url: str) -> None:
    ids = Ids()
    me = ids.session()
    with closing(open_store(migrated_pg_url)) as store, psycopg.connect(migrated_pg_url, autocommit=True) as raw:
        raw.execute(SLOW)
        store.open_session(SessionInfo(me, "one", "here", 1, ("default",), ("note",)), 600_000_000)
        store.enqueue([NewJob(ids.job(), "note")])

        turned = store.turn(me, (), JobUpdates(), ClaimRequest(1, (Lane("default", -1),), ("note",)))

        [(commit_began_us,)] = raw.execute("select us from commit_began")
        assert 20_000 <= turned.walk_us <= commit_began_us
