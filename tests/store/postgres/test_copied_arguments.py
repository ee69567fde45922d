"""Short job arguments are copied into the `ready` table. A claim is the same whether or not it uses that copy."""

import pytest

from relet.job.job import Options
from relet.job.outcome import Ended
from relet.rules.limits.limits import QueueRule
from relet.store.postgres.turn import MANY_CLAIMS
from tests.store.helpers import Worker, new, put, put_new

few_and_many = pytest.mark.parametrize("most", [10, MANY_CLAIMS])


def of_bytes(size):
    return '{"s":"é' + "x" * (size - 10) + '"}'


def copies(raw):
    return [args for (args,) in raw.execute("select args from relet.ready order by seq")]


def mixed():
    return [
        new(args=of_bytes(200)),
        new(args=of_bytes(201)),
        new(args='{"n":1}', options=Options(timeout_us=5)),
        new(args='{"n":2}', needs=("gpu=yes",)),
        new(args='{"n":3}'),
    ]


@pytest.mark.parametrize("together", [False, True])
def test_queue_table_caches_arguments_only_for_small_jobs_without_options(store, raw, together):
    jobs = mixed()
    for some in [jobs] if together else [[job] for job in jobs]:
        put(store, *some)

    assert copies(raw) == [of_bytes(200), None, None, None, '{"n":3}']


@pytest.mark.slow
@few_and_many
@pytest.mark.parametrize("limited", [(), ("default",)])
def test_claimed_jobs_have_their_stored_arguments_and_arrive_in_enqueue_order(store, raw, most, limited):
    if limited:
        store.limit_queue("default", QueueRule(9), "ann")
    jobs = mixed()
    for job in reversed(jobs):
        put(store, job)

    claims = Worker(store, offers=("gpu=yes",)).claim(most, limited=limited)

    stored = raw.execute("select uuid_send(id), args, options, created_at from relet.job order by id desc").fetchall()
    assert [(one.job_id, one.args, one.options, one.created_at) for one in claims] == stored


@pytest.mark.slow
@few_and_many
def test_job_returned_to_the_queue_keeps_its_arguments_and_creation_time(store, most):
    put_new(store, args='{"n":1}')
    worker = Worker(store)
    (first,) = worker.claim(most)
    worker.end(first, Ended.RELEASE)

    (second,) = worker.claim(most)

    assert (second.args, second.created_at) == (first.args, first.created_at)
    assert second.ready_at > first.ready_at


@pytest.mark.slow
@few_and_many
@pytest.mark.parametrize("in_partition", [False, True])
def test_worker_receives_arguments_that_were_edited_directly_in_sql(store, raw, most, in_partition):
    changed, _ = put(store, new(args='{"n":1}'), new(args='{"n":2}'))
    (partition,) = raw.execute("select tableoid::regclass::text from relet.job order by id").fetchone()

    table = partition if in_partition else "relet.job"
    raw.execute(f"""update {table} set args = '{{"n":7}}' where id = %s""", (changed.hex(),))

    assert copies(raw) == [None, '{"n":2}']
    assert [claim.args for claim in Worker(store).claim(most)] == ['{"n":7}', '{"n":2}']


@few_and_many
def test_claim_skips_a_job_whose_arguments_are_being_updated_in_an_open_transaction(store, raw, most):
    put_new(store, args='{"n":1}')
    worker = Worker(store)

    with raw.transaction():
        raw.execute("""update relet.job set args = '{"n":7}'""")
        assert worker.claim(most) == ()

    assert [claim.args for claim in worker.claim(most)] == ['{"n":7}']


@pytest.mark.slow
@pytest.mark.parametrize("change", ["update relet.job set args = '{}'", "delete from relet.job"])
def test_editing_a_job_with_sql_clears_its_cached_arguments_without_a_table_scan(store, raw, change):
    put_new(store, args='{"n":1}')
    raw.execute("analyze relet.ready")
    scans = "select pg_stat_get_xact_numscans('relet.ready'::regclass)"

    with raw.transaction(force_rollback=True):
        before = raw.execute(scans).fetchone()
        raw.execute(change)
        assert raw.execute(scans).fetchone() == before
        assert copies(raw) == [None]
