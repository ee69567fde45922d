"""How the members of a group or chord are written. No worker runs here, unless a test says so."""

import threading
import time
from contextlib import contextmanager, nullcontext, suppress
from types import SimpleNamespace

import pytest
from celery import Celery as PlainCelery
from celery import chord, group, signals
from kombu.exceptions import OperationalError

from relet import App
from relet.contrib.celery import group_writer
from relet.contrib.celery.group_writer import BATCH_JOBS
from relet.contrib.celery.hosted import revoke_marks
from relet.errors import OutcomeUnknown, Refused
from tests.contrib.celery_adapter.deployment import COLD_START, deployed, value
from tests.support.proxy import BACKEND, PostgresProxy
from tests.support.units import HOUR
from tests.support.waiting import until

SIZE = BATCH_JOBS + 20


@pytest.fixture
def no_timer(monkeypatch):
    """Make the batches independent of the machine's speed."""
    monkeypatch.setattr(group_writer, "MAX_WAIT_SECONDS", 3600)


def record_writes(app: App) -> list[int]:
    """Return a list that gets the number of jobs in each successful write."""
    sizes = []

    @app.around_enqueue
    def record(enqueue):
        yield
        sizes.append(len(enqueue.jobs))

    return sizes


def sent(shop) -> list[int]:
    """Return the first argument of each job."""
    return sorted(job.args["x"] for job in shop.relet.jobs.list(limit=1000))


@pytest.mark.usefixtures("no_timer")
def test_members_share_their_writes(shop):
    writes = record_writes(shop.relet)

    result = group(shop.tasks.add.s(n, n) for n in range(SIZE)).delay()

    assert (writes, sent(shop)) == ([BATCH_JOBS, 20], [*range(SIZE)])
    related = shop.celery.relet_adapter.bridge.read(lambda store: store.read_values([f"related-{result.id}"]))
    assert len(related) == SIZE


@pytest.mark.usefixtures("no_timer")
@pytest.mark.parametrize("kind", ["chord", "chains", "chunks", "after a chain's start", "in a transaction"])
def test_other_canvases_share_their_writes(shop, kind):
    add = shop.tasks.add
    members = [add.s(n, n) for n in range(3)]
    writes = record_writes(shop.relet)

    match kind:
        case "chord":
            chord(members)(shop.tasks.total.s())
        case "chains":
            group(each | add.s(1) for each in members).delay()
        case "chunks":
            add.chunks([(n, n) for n in range(6)], 2).delay()
        case "after a chain's start":
            (group(members) | shop.tasks.total.s() | add.s(1)).delay()
        case _:
            with shop.relet.transaction():
                group(members).delay()

    assert writes == [3]


def test_members_keep_their_ids_queues_and_countdowns(shop):
    add = shop.tasks.add

    result = group(add.s(0, 0).set(task_id="chosen"), add.s(1, 1).set(countdown=3600), shop.tasks.routed.s()).delay()

    jobs = [shop.job(each).info() for each in result.results]
    assert result.results[0].id == "chosen"
    assert [(job.state, job.queue) for job in jobs] == [("ready", "celery"), ("scheduled", "celery"), ("ready", "mail")]


@pytest.mark.usefixtures("no_timer")
def test_large_members_make_smaller_batches(shop, monkeypatch):
    monkeypatch.setattr(group_writer, "BATCH_BYTES", 15_000)
    writes = record_writes(shop.relet)

    group(shop.tasks.add.s("x" * 8000, n) for n in range(5)).delay()

    assert writes == [2, 2, 1]


def test_members_are_written_while_their_generator_waits(shop):
    def members():
        yield from (shop.tasks.add.s(n, n) for n in range(10))
        until(lambda: sent(shop)[:7] == [*range(7)])  # Celery reads up to three members ahead.
        yield shop.tasks.add.s(10, 10)

    group(members()).delay()

    assert sent(shop) == [*range(11)]


@pytest.mark.usefixtures("no_timer")
def test_task_that_a_generator_sends_is_written_at_once(shop):
    def members():
        for n in range(6):
            assert shop.jobs(shop.tasks.routed.delay())
            yield shop.tasks.add.s(n, n)

    group(members()).delay()


@pytest.mark.usefixtures("no_timer")
def test_members_before_an_error_of_the_generator_are_sent(shop):
    def members():
        yield from (shop.tasks.add.s(n, n) for n in range(10))
        raise LookupError

    with pytest.raises(LookupError):
        group(members()).delay()

    assert sent(shop)[:7] == [*range(7)]


def test_rollback_discards_a_group(shop):
    with pytest.raises(LookupError), shop.relet.transaction():  # noqa: PT012  the block is what is tested
        group(shop.tasks.add.s(n, n) for n in range(3)).delay()
        assert len(sent(shop)) == 3
        raise LookupError

    assert sent(shop) == []


@pytest.mark.usefixtures("no_timer")
def test_rollback_inside_the_generator_spares_the_members(shop):
    def members():
        yield from (shop.tasks.add.s(n, n) for n in range(6))
        with suppress(LookupError), shop.relet.transaction():
            group(shop.tasks.add.s(n, n) for n in (-2, -1)).delay()
            raise LookupError

    group(members()).delay()

    assert sent(shop) == [*range(6)]


@pytest.mark.parametrize("is_nested", [False, True])
def test_members_share_the_fate_of_a_transaction_that_their_generator_opens(shop, is_nested):
    def pages():
        for page in range(3):
            with suppress(LookupError), shop.relet.transaction():
                yield from (shop.tasks.add.s(page, n) for n in range(20))
                if page == 1:
                    raise LookupError

    with shop.relet.transaction() if is_nested else nullcontext():
        group(pages()).delay()

    # Celery reads up to three members ahead, and so sends those in the next transaction.
    assert [sent(shop).count(page) for page in range(3)] == pytest.approx([20, 0, 20], abs=3)


@contextmanager
def connected(signal, receiver, **options):
    signal.connect(receiver, **options)
    try:
        yield
    finally:
        signal.disconnect(receiver, **options)


@pytest.mark.usefixtures("no_timer")
def test_after_task_publish_follows_the_write(shop):
    seen = []
    members = [shop.tasks.routed.s(), shop.tasks.add.s(1, 1), shop.tasks.add.s(2, 2), shop.tasks.routed.s()]

    def count_jobs(**_):
        seen.append(len(shop.relet.jobs.list()))

    with connected(signals.after_task_publish, count_jobs, sender="shop.add"):
        group(members).delay()

    assert (seen, len(shop.relet.jobs.list())) == ([2, 3], 4)


@pytest.mark.usefixtures("no_timer")
@pytest.mark.parametrize("size", [SIZE, 2 * SIZE], ids=["last batch", "earlier batch"])
def test_error_says_how_much_of_the_group_was_sent(shop, size):
    shop.relet.queues["closed"].close()
    members = [shop.tasks.add.s(n, n) for n in range(size)]
    members[BATCH_JOBS + 5].set(queue="closed")

    with pytest.raises(Refused, match=f"{BATCH_JOBS} tasks had already been sent"):
        group(members).delay()

    assert sent(shop) == [*range(BATCH_JOBS)]


@pytest.mark.usefixtures("no_timer")
def test_batch_that_was_reported_as_not_sent_is_not_written_afterwards(shop):
    refusals = [Refused("The queue is closed.")]

    @shop.relet.around_enqueue
    def refuse_once(_enqueue):
        if refusals:
            raise refusals.pop()
        yield

    with pytest.raises(Refused, match="0 tasks had already been sent"):
        group(shop.tasks.add.s(n, n) for n in range(SIZE)).delay()

    assert sent(shop) == []


def test_error_of_the_timer_reaches_the_sender(shop):
    shop.relet.queues["celery"].close()
    tried = threading.Event()

    @shop.relet.around_enqueue
    def note(_enqueue):
        tried.set()
        yield

    def members():
        yield from (shop.tasks.add.s(n, n) for n in range(5))
        until(tried.is_set)

    with pytest.raises(Refused, match="0 tasks had already been sent"):
        group(members()).delay()


@pytest.mark.usefixtures("no_timer")
def test_repeated_publish_neither_doubles_nor_loses_members(shop):
    losses = [OutcomeUnknown("The reply was lost.")]

    @shop.relet.around_enqueue
    def lose_first_reply(_enqueue):
        yield
        if losses:
            raise losses.pop()

    policy = {"retry_errors": (OperationalError,), "interval_start": 0}
    group(shop.tasks.add.s(n, n) for n in range(SIZE)).apply_async(retry_policy=policy)

    assert (losses, sent(shop)) == ([], [*range(SIZE)])


@pytest.mark.usefixtures("no_timer")
def test_cut_connection_neither_doubles_nor_loses_members(tmp_path, migrated_pg_url):
    with PostgresProxy(migrated_pg_url) as proxy, deployed(tmp_path, proxy.url) as shop:
        group(shop.tasks.add.s(n, n) for n in (-2, -1)).delay()
        trap = proxy.trap(BACKEND, kind=b"Z")

        group(shop.tasks.add.s(n, n) for n in range(SIZE)).delay()

        assert (trap.sprung.is_set(), sent(shop)) == (True, [*range(-2, SIZE)])


def test_threads_write_their_own_groups(shop):
    together = threading.Barrier(2)
    missing = []

    def send(first):
        def members():
            for n in range(first, first + 6):
                together.wait(30)
                yield shop.tasks.add.s(n, n)

        missing.extend(each for each in group(members()).delay().results if not shop.jobs(each))

    threads = [threading.Thread(target=send, args=[first]) for first in (0, 6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert (missing, sent(shop)) == ([], [*range(12)])


def test_application_on_another_broker_is_left_alone(shop):
    other = PlainCelery("other", broker="memory://", loader="app", set_as_current=False)

    def members():
        yield from (shop.tasks.add.s(n, n) for n in range(5))
        group(other.signature("elsewhere", queue="groups-elsewhere") for _ in range(2)).delay()
        with other.connection() as connection:
            assert connection.default_channel.queue_purge("groups-elsewhere") == 2

    group(members()).delay()

    assert sent(shop) == [*range(5)]


def test_revokes_of_new_claims_are_read_together(tmp_path, migrated_pg_url, monkeypatch):
    monkeypatch.setattr(revoke_marks, "FRESH_US", HOUR)
    runs = {
        (bytes([n]), 1): SimpleNamespace(claim=SimpleNamespace(options=f'{{"external_id":"member-{n}"}}'))
        for n in range(8)
    }
    *keys, late, revoked = runs
    with PostgresProxy(migrated_pg_url) as proxy, deployed(tmp_path, proxy.url) as shop:
        shop.celery.control.revoke("member-7")
        marks = revoke_marks.RevokeMarks(shop.celery.relet_adapter.bridge)
        proxy.forget()

        assert all(marks.is_unmarked(key, runs) for key in keys)
        assert proxy.traffic()[1] == 1

        shop.celery.control.revoke("member-6")
        monkeypatch.setattr(revoke_marks, "FRESH_US", 0)
        assert (marks.is_unmarked(late, runs), marks.is_unmarked(revoked, runs)) == (False, False)


def test_read_for_a_waiting_job_does_not_hide_a_revoke_for_more_than_50_ms(shop):
    running, waiting = (
        SimpleNamespace(job_id=bytes([n]), epoch=1, options=f'{{"external_id":"member-{n}"}}') for n in range(2)
    )
    runs = {(running.job_id, 1): SimpleNamespace(claim=running)}
    marks = revoke_marks.RevokeMarks(shop.celery.relet_adapter.bridge, lambda: [waiting])
    assert marks.is_unmarked((running.job_id, 1), runs)

    shop.celery.control.revoke("member-1")
    time.sleep(0.05)  # The manual allows a revoke to be missed for this long.

    assert not marks.is_unmarked((waiting.job_id, 1), runs)


FIRST_SEND = """
import time
from celery import Celery, group
from relet.contrib.celery import group_writer

app = Celery("sender", broker="memory://")
count = lambda: len(app.relet.jobs.list())

def members(has_arrived):
    yield from (app.signature("member", [n]) for n in range(10))
    while not has_arrived():
        time.sleep(0.01)
    print("meanwhile", min(count(), 11))

group_writer.MAX_WAIT_SECONDS = 3600
group(members(lambda: True)).delay()
group_writer.MAX_WAIT_SECONDS = 0.01
group(members(lambda: count() > 10)).delay()
print("in the end", count())
"""


@pytest.mark.slow
@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all()"], ids=["threads", "gevent"])
def test_first_send_of_a_process_may_be_a_group(tmp_path, shared_url, patch):
    with deployed(tmp_path, shared_url, has_loader=True) as shop:
        output = shop.folder(**COLD_START).python("-c", patch + FIRST_SEND)

    assert output.splitlines()[-3:] == ["meanwhile 0", "meanwhile 11", "in the end 20"]


FAN_OUT = """
from celery import group

@task(bind=True)
def fan_out(self, count):
    return self.replace(group(add.s(n, 1) for n in range(count)) | total.s())
"""


@pytest.mark.slow
def test_worker_runs_the_groups_that_tasks_send_and_skips_revoked_members(tmp_path, shared_url):
    with deployed(tmp_path, shared_url, has_loader=True) as shop:
        shop.extend(FAN_OUT)
        add = shop.tasks.add
        shop.celery.control.revoke("member-2")  # It has no job yet, so only its mark can stop it.
        marked = group(add.s(n, n).set(task_id=f"member-{n}") for n in range(4)).delay()
        with shop.worker("-c", "4", "-P", "threads"):
            assert value(shop.celery.send_task("shop.fan_out", [SIZE])) == sum(range(SIZE + 1))
            assert value((add.s(1, 1) | group(add.s(n) for n in range(3))).delay()) == [2, 3, 4]
            until(lambda: all(shop.job(each).info().state in ("succeeded", "cancelled") for each in marked.results))

        assert [shop.job(each).state for each in marked.results] == ["succeeded", "succeeded", "cancelled", "succeeded"]
