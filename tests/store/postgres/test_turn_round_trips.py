"""Pin the round trips and statements that a worker needs for each kind of job. They do not depend on the machine."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from relet.job.job import Claim, Options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.job.steps import StepState
from relet.rules.limits.limits import QueueRule
from relet.store.port.flows import StepRecord
from relet.store.port.values import JobProgress, JobUpdates, JobUsage, LogLine
from relet.store.postgres.store import PostgresStore
from relet.store.postgres.turn import compose_turn
from tests.store.contract.test_conditional_writes import step
from tests.store.helpers import Worker, decide, new, news, put, put_new
from tests.support.proxy import PostgresProxy

pytestmark = pytest.mark.slow
Traffic = tuple[int, int]


@pytest.fixture
def proxy(url: str) -> Iterator[PostgresProxy]:
    with PostgresProxy(url) as made:
        yield made


@pytest.fixture
def worker(open_store: Callable[..., PostgresStore], proxy: PostgresProxy) -> Worker:
    return Worker(open_store(proxy.url))


def nothing(_claims: Sequence[Claim]) -> JobUpdates:
    return JobUpdates()


def logs(claims: Sequence[Claim]) -> JobUpdates:
    return JobUpdates(logs=[LogLine(c.job_id, c.epoch, n, 1, "info", "sent", None) for c in claims for n in (1, 2)])


def progress(claims: Sequence[Claim]) -> JobUpdates:
    return JobUpdates(progress=[JobProgress(c.job_id, c.epoch, 50.0, "half") for c in claims])


def usage(claims: Sequence[Claim]) -> JobUpdates:
    return JobUpdates(usage=[JobUsage(c.job_id, c.epoch, 1, "tokens", "1", "t", None) for c in claims])


def test_saving_results_and_claiming_jobs_takes_the_expected_number_of_round_trips(
    worker: Worker, proxy: PostgresProxy
):
    worker.store.declare_limits({"api": QueueRule(1)}, "test")
    worker.store.limit_queue("narrow", QueueRule(5), "test")

    def traffic(
        fields: Callable[[str], dict[str, Any]] = lambda _key: {},
        updates: Callable[[Sequence[Claim]], JobUpdates] = nothing,
        ended: Ended = Ended.SUCCESS,
        **wanted: Any,
    ) -> Traffic:
        for _ in range(2):  # The first round prepares the statements.
            put(worker.store, *(new(**fields(key)) for key in "abc"))
            claims = worker.claim(**wanted)
            proxy.forget()
            result = worker.turn([decide(claim, ended) for claim in claims], updates(claims), worker.want(**wanted))
            assert result.answers == (SettleAnswer.ACCEPTED,) * 3
        return proxy.traffic()

    found = {
        "plain": traffic(),
        "unique": traffic(lambda key: {"unique": key}),
        "log lines": traffic(updates=logs),
        "progress": traffic(updates=progress),
        "usage": traffic(updates=usage),
        "keyed limit": traffic(lambda key: {"options": Options(gates=(("api", key, 1),))}),
        "keyed limit, log lines": traffic(lambda key: {"options": Options(gates=(("api", key, 1),))}, logs),
        "retry": traffic(ended=Ended.FAILURE),
    }
    worker.queues = ("narrow",)
    found["queue limit, log lines"] = traffic(lambda _key: {"queue": "narrow"}, logs, limited=("narrow",))

    assert found == {
        "plain": (1, 1),
        "unique": (1, 1),
        "log lines": (1, 3),
        "progress": (1, 2),
        "usage": (7, 18),
        "keyed limit": (6, 7),
        "keyed limit, log lines": (6, 9),
        "retry": (5, 17),
        "queue limit, log lines": (1, 4),
    }


def test_job_that_uses_ctx_transaction_takes_five_round_trips(worker: Worker, proxy: PostgresProxy):
    def traffic(updates: Callable[[Sequence[Claim]], JobUpdates]) -> Traffic:
        for _ in range(2):
            put_new(worker.store)
            proxy.forget()
            claim = worker.take()
            effects = worker.store.begin_effects(worker.id)
            effects.connection.execute("select 1")
            assert effects.settle(decide(claim, Ended.SUCCESS), updates([claim])) is SettleAnswer.ACCEPTED
        return proxy.traffic()

    # The claim, the begin with 13 settings, the task's own statement, the settle and the commit.
    assert [traffic(nothing), traffic(logs)] == [(5, 21), (5, 24)]


@pytest.mark.parametrize("tenant", [None, "ann"])
def test_enqueuing_a_flows_children_takes_the_same_traffic_for_any_number(
    worker: Worker, proxy: PostgresProxy, tenant: str | None
):
    put_new(worker.store)
    claim = worker.take()
    record = StepRecord(claim.epoch, step(claim.job_id, StepState.DONE, "1"))

    def traffic(count: int) -> Traffic:
        for _ in range(2):
            proxy.forget()
            worker.store.record_steps(worker.id, [record], news(count, options=Options(fair=tenant)))
        return proxy.traffic()

    assert traffic(3) == traffic(60)


def test_polling_for_many_results_takes_one_statement(worker: Worker, proxy: PostgresProxy):
    job_ids = put(worker.store, *(new() for _ in range(50)))
    insights = worker.store.insights
    # `job` reads in a transaction, because its begin notices a former primary.
    for read, expected in (
        (lambda: insights.ended_among(job_ids), 1),
        (lambda: insights.awaited_job(job_ids[0]), 1),
        (lambda: insights.job(job_ids[0]), 3),
    ):
        read()
        proxy.forget()
        read()
        assert proxy.traffic() == (expected, expected)


@pytest.mark.parametrize(("jobs", "commit_mode"), [(0, "off"), (1, "on")])
def test_only_a_claim_that_finds_a_job_waits_for_the_disk(store: PostgresStore, jobs: int, commit_mode: str):
    worker = Worker(store)
    for _ in range(jobs):
        put_new(store)
    statement, params = compose_turn("relet", worker.id, (), worker.want(), only_claims=True)

    with store.db.write() as tx:
        tx.connection.execute(b"set local synchronous_commit = on")
        tx.together([(statement, statement.values(params))])

        assert tx.connection.execute(b"show synchronous_commit").fetchone() == (commit_mode,)


def test_enqueue_with_an_idempotency_key_takes_one_round_trip(worker: Worker, proxy: PostgresProxy):
    def enqueue(**fields: Any) -> tuple[bool, int]:
        proxy.forget()
        (answer,) = worker.store.enqueue([new(**fields)])
        return answer.created, proxy.traffic()[0]

    worker.store.declare_limits({"api": QueueRule(1)}, "test")
    enqueue(idempotency_key="prepares the statement")
    kinds = {
        "plain": {},
        "delayed": {"delay_us": 10**9},
        "unique": {"unique": "k"},
        "limited": {"options": Options(gates=(("api", "", 1),))},
    }
    for kind, fields in kinds.items():
        assert [enqueue(idempotency_key=kind, **fields) for _ in range(2)] == [(True, 1), (False, 1)], kind

    tenant = {"queue": "shared", "options": Options(fair="ann")}
    for key in ("prepares the statements", "tenant"):
        found = [enqueue(idempotency_key=key, **tenant) for _ in range(2)]
    assert found == [(True, 1), (False, 2)]
