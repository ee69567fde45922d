"""Every filter and paging bound applies to jobs in every state, and no query mixes up two jobs or workers."""

from collections.abc import Callable
from itertools import product
from typing import NamedTuple

import pytest

from relet.clock import DAY, HOUR, SECOND
from relet.job.job import After, NewBatch, Options
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.costs.budget import rule_of
from relet.store.port.rows import JobFilter
from relet.store.port.store import Store
from tests.store.beds import Bed, SqliteBed
from tests.store.contract.test_encryption import ARGS, NEW, OLD, keyed, scanned
from tests.store.contract.test_webhooks import listen
from tests.store.helpers import IDS, Worker, ids, news, put, put_new


class KnownJob(NamedTuple):
    id: bytes
    state: State
    task: str
    queue: str
    worker: str | None


@pytest.fixture
def jobs(store: Store) -> list[KnownJob]:
    """Create jobs of several tasks, queues and workers in each state. Return them newest first."""
    made: list[KnownJob] = []
    for task, queue, name in (("send", "mail", "a"), ("send", "bulk", "b"), ("scan", "mail", "b")):
        worker = Worker(store, name, tasks=[task], queues=[queue])
        running, dead, succeeded, ready, cancelled = put(store, *news(5, task=task, queue=queue))
        claims = worker.claim(3)
        worker.bury(claims[1])
        worker.end(claims[2])
        store.cancel(cancelled, "", "ann", 0)
        scheduled = put_new(store, task, queue=queue, delay_us=HOUR)
        waiting = put_new(store, task, queue=queue, after=(After(running),))
        started = {running: State.RUNNING, dead: State.DEAD, succeeded: State.SUCCEEDED}
        others = {ready: State.READY, cancelled: State.CANCELLED, scheduled: State.SCHEDULED, waiting: State.WAITING}
        made += [KnownJob(job_id, state, task, queue, name) for job_id, state in started.items()]
        made += [KnownJob(job_id, state, task, queue, None) for job_id, state in others.items()]
    return sorted(made, reverse=True)


def test_each_job_filter_applies_in_each_state(store: Store, jobs: list[KnownJob]):
    for state in (None, *State):
        in_state = [job for job in jobs if state in (None, job.state)]
        expected = {
            JobFilter(state, task="send"): [job for job in in_state if job.task == "send"],
            JobFilter(state, queue="mail"): [job for job in in_state if job.queue == "mail"],
            JobFilter(state, worker="b"): [job for job in in_state if job.worker == "b"],
            JobFilter(state, least=in_state[1].id): in_state[:2],
            JobFilter(state, before=in_state[1].id): in_state[2:],
            JobFilter(state, limit=1): in_state[:1],
        }
        for wanted, matches in expected.items():
            assert [row.id for row in store.insights.jobs(wanted)] == [job.id for job in matches], wanted


def test_search_size_limit_counts_only_jobs_in_the_requested_state(store: Store, jobs: list[KnownJob]):
    finished = {State.SUCCEEDED, State.CANCELLED}
    for state, count in product({None, *State} - {State.RUNNING}, range(3)):
        counted = set(State) if state is None else finished if state in finished else {state}
        newest, *older = (job.id for job in jobs if job.state in counted)
        assert store.insights.window(newest, count, state) == [*older, None][count], (state, count)


def test_search_by_job_id_suffix_looks_only_within_the_given_id_range(store: Store):
    first, job_id, last = put(store, *news(3))
    ranges = ((first, job_id), (job_id, last), (last, None))
    assert [store.insights.job_ids_ending(job_id.hex()[-12:], *bounds) for bounds in ranges] == [[], [job_id], []]


def test_job_is_found_by_a_tag_that_json_has_to_escape(store: Store):
    job_id = put_new(store, options=Options(tags={"customer": 'the "best" shop'}))
    assert job_id in [row.id for row in store.insights.jobs(JobFilter(mentions='the "best" shop'))]


def test_search_finds_the_error_of_a_job_that_awaits_a_retry(store: Store):
    job_id, _ = put(store, *news(2))
    worker = Worker(store)
    for error in ("Card declined", "timeout"):
        worker.fail(worker.take(), error)
    assert store.insights.search("card").ids == (job_id,)


def test_search_of_encrypted_jobs_respects_the_pagination_cursor(bed: Bed):
    store = keyed(bed, OLD)
    older, newer = put(store, *news(2, args='{"a":1}', options=Options(searchable=("a",))))
    assert store.find_encrypted(["a=1"], newer, 10) == [older]
    assert store.find_encrypted([], None, 10) == []


@pytest.mark.parametrize("waits_for", ["time", "parent"])
def test_encryption_key_rotation_preserves_the_worker_requirements_of_a_job(bed: Bed, waits_for: str):
    old, store = keyed(bed, OLD), keyed(bed, NEW, OLD)
    parent = put_new(old)
    fields = {"delay_us": SECOND} if waits_for == "time" else {"after": (After(parent),)}
    by_need = {need: put_new(old, args=ARGS, needs=(need,), **fields) for need in ("gpu=a", "gpu=b")}

    scanned(store, rotate=True)

    worker = Worker(store)
    worker.end(worker.take())
    bed.advance(SECOND)
    store.promote(10)
    for need, job_id in by_need.items():
        assert ids(Worker(store, offers=[need]).claim()) == [job_id]


def test_members_of_a_batch_exclude_the_jobs_of_other_batches(store: Store):
    members = {batch: news(2, options=Options(batch=batch.hex())) for batch in IDS.jobs(2)}
    for batch, its_jobs in members.items():
        store.enqueue(its_jobs, [NewBatch(batch)])
    for batch, its_jobs in members.items():
        assert store.insights.members(batch) == [job.id for job in its_jobs]


def test_explanation_of_a_running_job_names_its_own_worker(store: Store):
    put(store, *news(2))
    for name, claim in [(name, Worker(store, name).take()) for name in "ab"]:
        situation = store.insights.why(claim.job_id)
        assert situation is not None
        assert situation.lease is not None
        assert situation.lease.worker == name


def test_each_standby_worker_is_listed_with_the_active_worker_of_its_group(store: Store):
    for seat in ("mail", "sync"):
        store.take_seat(seat, Worker(store, f"{seat}-1", seat=seat).id)
        Worker(store, f"{seat}-2", seat=seat)
    holders = {row.worker: row.holder for row in store.insights.sessions() if row.standby}
    assert holders == {"mail-2": "mail-1", "sync-2": "sync-1"}


@pytest.mark.parametrize("engine", ["file"])
def test_all_queries_report_a_worker_as_lost_after_its_host_reboots(store: Store, bed: SqliteBed):
    job_id = put_new(store)
    Worker(store).take()

    bed.clock.reboot()

    insights = store.insights
    assert [row.live for row in insights.sessions()] == [False]
    assert [row.expired for row in insights.leases()] == [True]
    assert [row.id for row in insights.jobs(JobFilter(State.RUNNING, stuck_us=DAY))] == [job_id]
    assert [insights.health()[fact] for fact in ("sessions_live", "sessions_lapsed", "claims_expired")] == [0, 1, 1]
    situation = insights.why(job_id)
    assert situation is not None
    assert situation.lease is not None
    assert not situation.lease.live


def test_health_report_counts_an_exited_worker_as_neither_live_nor_expired(store: Store, bed: Bed):
    Worker(store).leave()
    for _ in range(2):
        assert [store.insights.health()[fact] for fact in ("sessions_live", "sessions_lapsed")] == [0, 0]
        bed.advance(HOUR)


def test_durations_of_a_run_are_not_negative_after_the_clock_was_set_back(store: Store, bed: Bed):
    job_id = put_new(store)
    worker = Worker(store)
    bed.jump(-SECOND)
    claim = worker.take()
    bed.jump(-SECOND)
    worker.end(claim, Ended.REJECT)

    assert [row.waited_us for row in store.insights.jobs(JobFilter())] == [0]
    assert [(row.waited_us, row.took_us) for row in store.insights.attempts(job_id)] == [(0, 0)]


def keep_only_a_delivery(store: Store) -> None:
    listen(store)
    store.send_webhook("w", "webhook.test", IDS.job())
    store.delete_webhook("w")


TRACES: dict[str, Callable[[Store], object]] = {
    "limits": lambda store: put_new(store, options=Options(gates=(("undeclared", "", 1),))),
    "costs": lambda store: store.set_budget("chat", rule_of("chat", "1 USD/day", queue="chat"), "ann"),
    "webhooks": keep_only_a_delivery,
}


@pytest.mark.parametrize("feature", TRACES)
def test_using_a_feature_removes_it_from_the_list_of_unused_features(store: Store, feature: str):
    assert feature in store.insights.unused_features()
    TRACES[feature](store)
    assert feature not in store.insights.unused_features()
