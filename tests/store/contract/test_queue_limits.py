"""Queue limits cap how many jobs run at once and how many start per time window, across all workers."""

from random import Random

import pytest

from relet.clock import DAY, SECOND
from relet.job.outcome import Ended
from relet.rules.limits.limits import QueueRule, Rate, parse_rates, rule_name, used
from relet.store.limits.queue_limits import tallies_of
from relet.store.port.store import Store
from relet.store.port.values import Lane
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import Worker, decide, news, put, put_new

MINUTE = 60 * SECOND


class Limited(Worker):
    """A worker whose claim requests mark all of its queues as limited."""

    def want(self, limit: int = 10, **fields):  # type: ignore[no-untyped-def,override]  # as the base
        return super().want(limit, **{"limited": self.queues, **fields})


def limit(store: Store, queue: str = "default", **fields) -> QueueRule:  # type: ignore[no-untyped-def]  # fields of Rule
    if "rate" in fields:
        fields["rates"] = parse_rates(fields.pop("rate"))
    return store.limit_queue(queue, QueueRule(**fields), "ann")


def test_concurrency_limit_applies_across_workers(store: Store, other: Store):
    put(store, *news(10))
    limit(store, concurrency=3)
    mine, theirs = Limited(store), Limited(other)

    first = mine.claim(2)
    assert len(first) == 2
    assert len(theirs.claim()) == 1
    assert (mine.claim(), theirs.claim()) == ((), ())

    mine.end(first[0])
    assert len(theirs.claim()) == 1
    assert mine.claim() == ()


def test_worker_can_finish_a_job_and_reuse_its_concurrency_slot_in_the_same_transaction(store: Store):
    put(store, *news(5))
    limit(store, concurrency=2)
    worker = Limited(store)
    claims = worker.claim()

    for ended in (Ended.SUCCESS, Ended.FAILURE):
        turned = worker.turn([decide(claim, ended) for claim in claims], request=worker.want())
        claims = turned.claims
        assert len(claims) == (2 if ended is Ended.SUCCESS else 1)
        assert turned.limited[0][:2] == ("default", True)


@pytest.mark.parametrize("ended", [Ended.FAILURE, Ended.SNOOZE, Ended.RELEASE, Ended.REJECT, Ended.CANCEL])
def test_job_frees_its_concurrency_slot_however_its_run_ends(store: Store, ended: Ended):
    put(store, *news(2))
    limit(store, concurrency=1)
    worker = Limited(store)

    worker.end(worker.take(), ended, delay_us=SECOND)

    assert len(worker.claim()) == 1
    assert worker.claim() == ()


def test_concurrency_slots_of_a_dead_worker_are_freed_when_its_jobs_are_requeued(store: Store, other: Store, bed: Bed):
    put(store, *news(4))
    limit(store, concurrency=2)
    dying, living = Limited(store, lease_us=SECOND), Limited(other)
    assert len(dying.claim()) == 2
    assert living.claim() == ()

    bed.advance(2 * SECOND)
    living.renew()
    assert living.claim() == (), "until it is reclaimed, the dead one may still be at work"
    store.reclaim_expired()

    assert len(living.claim()) == 2
    assert living.claim() == ()


def test_jobs_that_were_already_running_count_toward_a_newly_set_limit(store: Store, other: Store):
    put(store, *news(6))
    early = Worker(other)
    running = early.claim(3)
    limit(store, concurrency=2)
    worker = Limited(store)

    assert worker.claim() == ()
    early.end(running[0])
    assert worker.claim() == ()
    early.end(running[1])
    assert len(worker.claim()) == 1


def test_limit_can_be_changed_while_jobs_run(store: Store):
    put(store, *news(9))
    limit(store, concurrency=2)
    worker = Limited(store)
    first = worker.claim()
    limit(store, concurrency=3)
    second = worker.claim()
    limit(store, concurrency=1)

    assert (len(first), len(second)) == (2, 1)
    assert worker.claim() == ()
    worker.turn([decide(claim, Ended.SUCCESS) for claim in (*first, *second)])
    assert len(worker.claim()) == 1


def test_all_waiting_jobs_can_be_claimed_after_the_queue_limit_is_removed(store: Store):
    put(store, *news(9))
    limit(store, concurrency=1)
    worker = Limited(store)
    worker.take()

    limit(store)

    turned = worker.turn(request=worker.want())
    assert len(turned.claims) == 8
    assert turned.limited == ()


def test_queue_limit_covers_all_priorities_of_its_queue_and_no_other_queue(store: Store):
    put(store, *news(3, priority=3), *news(3, priority=1), *news(4, queue="mail"))
    limit(store, concurrency=4)
    worker = Limited(store, queues=("default", "mail"))

    claims = worker.claim(20)

    assert [(claim.queue, claim.rank) for claim in claims] == [
        *[("default", -3)] * 3,
        ("default", -1),
        *[("mail", -1)] * 4,
    ]
    assert worker.claim(20) == ()


def test_worker_gets_no_more_jobs_than_it_asked_for_or_than_the_queue_limit_allows(store: Store):
    put(store, *news(9), *news(9, queue="mail"))
    limit(store, concurrency=4)
    worker = Limited(store, queues=("default", "mail"))

    assert [claim.queue for claim in worker.claim(5)] == ["default"] * 4 + ["mail"]
    assert [claim.queue for claim in worker.claim(2)] == ["mail"] * 2


def test_per_worker_limit_applies_to_each_worker(store: Store, other: Store):
    put(store, *news(10))
    limit(store, per_worker=2, concurrency=5)
    workers = [Limited(store), Limited(other), Limited(store)]

    assert [len(worker.claim()) for worker in workers] == [2, 2, 1]
    assert [worker.claim() for worker in workers] == [(), (), ()]


def test_queue_limit_is_enforced_even_for_a_worker_that_does_not_know_about_it(store: Store, engine: str):
    put(store, *news(3), *news(1, queue="mail"))
    limit(store, concurrency=2)
    worker = Worker(store, queues=("default", "mail"))

    turned = worker.turn(request=worker.want())

    limited = [claim for claim in turned.claims if claim.queue == "default"]
    assert [claim.queue for claim in turned.claims if claim.queue == "mail"] == ["mail"]
    assert [gate.queue for gate in turned.limited] == ["default"]
    assert (len(limited), turned.limited[0].held) == ((0, False) if engine == "postgres" else (2, True))


def test_rate_limit_caps_job_starts_in_a_sliding_window(store: Store, bed: Bed):
    put(store, *news(30))
    limit(store, rate="5/min")
    worker = Limited(store)

    assert len(worker.claim(3)) == 3
    bed.advance(20 * SECOND)
    turned = worker.turn(request=worker.want())
    assert len(turned.claims) == 2
    (gate,) = turned.limited
    assert (gate.left, gate.next_at) == (0, BEGINNING - BEGINNING % SECOND + 61 * SECOND)
    bed.advance(gate.next_at - (BEGINNING + 20 * SECOND) - 1)
    assert worker.claim() == ()
    bed.advance(1)
    assert len(worker.claim()) == 3
    bed.advance(20 * SECOND)
    assert len(worker.claim()) == 2


def test_per_second_and_per_minute_rate_limits_on_one_queue_are_both_enforced(store: Store, bed: Bed):
    put(store, *news(30))
    limit(store, rate="3/s;5/min")
    worker = Limited(store)

    started = []
    for _ in range(64):
        started.append(len(worker.claim()))
        bed.advance(SECOND + SECOND // 30)

    assert [count for count in started if count] == [3, 2, 3, 2]


@pytest.mark.parametrize("seed", range(5))
def test_random_claims_never_exceed_the_rate_limit_in_any_time_window(store: Store, bed: Bed, seed: int):
    """Log every start, then check every window of the rate's length against the log."""
    rng = Random(seed)
    put(store, *news(300))
    rules = [parse_rates("7/10s"), parse_rates("2/s;11/20s")]
    rates = rules[seed % 2]
    store.limit_queue("default", QueueRule(rates=rates), "ann")
    worker, now, log = Limited(store, lease_us=DAY), BEGINNING, list[int]()
    for _ in range(150):
        turned = worker.turn(request=worker.want(rng.choice([1, 2, 5, 10])))
        log += [claim.claimed_at for claim in turned.claims]
        step = rng.choice([1, 40_000, SECOND // 2, SECOND, 3 * SECOND])
        bed.advance(step)
        now += step

    assert len(log) > 40
    for units, window_us in rates:
        assert max(sum(start <= at < start + window_us for at in log) for start in log) <= units


def test_finishing_a_job_does_not_free_up_rate_limit_capacity(store: Store):
    put(store, *news(9))
    limit(store, rate="2/min", concurrency=5)
    worker = Limited(store)

    turned = worker.turn([decide(claim, Ended.SUCCESS) for claim in worker.claim()], request=worker.want())

    assert turned.claims == ()
    assert turned.limited[0].next_at is not None


def test_jobs_started_before_the_rate_limit_was_changed_count_toward_the_new_rate(store: Store):
    put(store, *news(9))
    limit(store, rate="2/min")
    worker = Limited(store)
    assert len(worker.claim()) == 2

    limit(store, rate="3/min;100/hour")

    assert len(worker.claim()) == 1
    assert worker.claim() == ()


@pytest.mark.slow
def test_number_of_rate_limit_counter_rows_stays_bounded(store: Store, bed: Bed):
    put(store, *news(300))
    limit(store, rate="100/s")
    worker = Limited(store)
    for _ in range(200):
        worker.claim(1)
        bed.advance(SECOND // 50)

    assert bed.rows("select count(*) from relet.tally")[0][0] <= 62
    limit(store, concurrency=1)
    assert bed.rows("select count(*) from relet.tally") == [(0,)]


def test_setting_the_clock_back_does_not_let_extra_jobs_past_the_rate_limit(store: Store, bed: Bed):
    put(store, *news(9))
    limit(store, rate="2/min")
    worker = Limited(store)
    assert len(worker.claim()) == 2

    bed.jump(-30 * SECOND)

    assert worker.claim() == ()


def test_queue_limit_can_be_updated_while_keeping_some_of_its_settings(store: Store):
    limit(store, concurrency=5, rate="50/min", per_worker=2)

    assert store.limit_queue("default", QueueRule(concurrency=7), "ann", keep=("rates", "per_worker")) == QueueRule(
        7, 2, (Rate(50, MINUTE),)
    )


def test_limit_set_by_an_operator_overrides_the_limit_defined_in_code(store: Store, bed: Bed):
    five, six = {"default": QueueRule(5)}, {"default": QueueRule(6)}
    assert store.declare_queue_limits(five, "app") == 1
    assert store.declare_queue_limits(five, "app") == 0
    assert store.declare_queue_limits(six, "app") == 1
    limit(store, concurrency=2)
    assert store.declare_queue_limits(six, "app") == 0
    assert bed.rows("select concurrency, origin, changed_by from relet.limit_rule") == [(2, "person", "ann")]
    limit(store)
    assert store.declare_queue_limits(six, "app") == 0, "an operator has set the queue to unlimited"
    assert store.forget_queue_limit("default")
    assert not store.forget_queue_limit("default")
    assert bed.rows("select concurrency, origin from relet.limit_rule") == [(6, "code")]


def test_polling_a_paused_queue_does_not_use_up_its_rate_limit(store: Store, bed: Bed):
    put(store, *news(3))
    limit(store, rate="2/min", concurrency=2)
    store.pause_queue("default", "ann", "", None)
    worker = Limited(store)

    assert worker.claim() == ()
    assert bed.rows("select count(*) from relet.tally") == [(0,)]


def test_queue_without_limits_does_not_count_its_running_jobs(store: Store, bed: Bed):
    put_new(store)
    Limited(store).take()

    assert bed.rows("select counted from relet.running") == [(None,)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_sql_and_python_agree_on_how_many_more_jobs_a_rate_limit_allows(store: Store, bed: Bed, seed: int):
    rng = Random(seed)
    put(store, *news(200))
    rule = QueueRule(rates=parse_rates("9/10s;20/min"), concurrency=30)
    store.limit_queue("default", rule, "ann")
    worker, now = Limited(store, lease_us=DAY), BEGINNING
    db = store._db  # type: ignore[attr-defined]  # tests look inside
    for _ in range(60):
        turned = worker.turn(request=worker.want(rng.choice([1, 5])))
        worker.turn([decide(claim, Ended.SUCCESS) for claim in turned.claims])
        with db.read() as tx:
            tallies = tallies_of(tx, "default")
        left = min(rate.units - used(rate, tallies, now) for rate in rule.rates)
        assert turned.limited[0].left == min(left, 30 - len(turned.claims))
        step = rng.choice([1, SECOND // 6, SECOND, 7 * SECOND])
        bed.advance(step)
        now += step


def test_limit_of_a_queue_is_stored_under_the_queue_name_with_a_prefix():
    assert rule_name("lead") == "queue:lead"


def test_backlog_of_limited_queue_does_not_block_other_queues(store: Store):
    """This test uses a small backlog. The benchmark uses a million jobs."""
    put(store, *news(50, priority=3), *news(1, queue="mail", priority=0))
    limit(store, concurrency=1)
    worker = Limited(store, queues=("default", "mail"))

    assert [claim.queue for claim in worker.claim(2)] == ["default", "mail"]
    assert worker.claim(lanes=(Lane("default", -3),)) == ()


TABLE = {
    "lead": QueueRule(5, None, parse_rates("50/min")),
    "site": QueueRule(3, None, parse_rates("20/min")),
    "email": QueueRule(10, None, parse_rates("100/min")),
    "delivery": QueueRule(2, None, parse_rates("10/min")),
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_limits_of_four_queues_are_never_exceeded_while_workers_crash_at_random(
    store: Store, other: Store, bed: Bed, seed: int
):
    """Simulate several minutes in which workers claim jobs, finish them with various outcomes, die and are reclaimed.

    No limit may be exceeded and no slot may leak.
    """
    rng = Random(seed)
    for queue, rule in TABLE.items():
        put(store, *news(400, queue=queue))
        store.limit_queue(queue, rule, "ann")
    stores = (store, other)
    workers = [Limited(stores[n % 2], f"w{n}", queues=tuple(TABLE), lease_us=DAY) for n in range(4)]
    held: dict[int, list] = {n: [] for n in range(4)}  # type: ignore[type-arg]  # claims
    starts: dict[str, list[int]] = {queue: [] for queue in TABLE}
    for _ in range(260):
        n = rng.randrange(4)
        worker, ending = workers[n], [claim for claim in held[n] if rng.random() < 0.5]
        if rng.random() < 0.08:
            store.reclaim(worker.id, "killed")
            workers[n], held[n], ending = Limited(worker.store, f"w{n}", queues=tuple(TABLE), lease_us=DAY), [], []
        ends = [decide(claim, rng.choice([Ended.SUCCESS] * 4 + [Ended.FAILURE, Ended.RELEASE])) for claim in ending]
        turned = workers[n].turn(ends, request=workers[n].want(rng.choice([1, 5, 25, 50])))
        held[n] = [claim for claim in held[n] if claim not in ending] + list(turned.claims)
        for claim in turned.claims:
            starts[claim.queue].append(claim.claimed_at)
        for queue, rule in TABLE.items():
            running = sum(claim.queue == queue for claims in held.values() for claim in claims)
            assert running <= rule.concurrency  # type: ignore[operator]  # each has one
        bed.advance(rng.choice([1, SECOND // 4, SECOND, 4 * SECOND]))
    for queue, rule in TABLE.items():
        ((units, window_us),) = rule.rates
        most = max(sum(start <= at < start + window_us for at in starts[queue]) for start in starts[queue])
        assert units * (0.9 if queue == "delivery" else 0.3) <= most <= units, queue
    for claims, worker in zip(held.values(), workers, strict=True):
        worker.turn([decide(claim, Ended.SUCCESS) for claim in claims])
    bed.advance(61 * SECOND + SECOND)
    for queue, rule in TABLE.items():
        assert len(workers[0].claim(50, lanes=(Lane(queue, -1),))) == rule.concurrency, "no slot is lost"


@pytest.mark.parametrize("rate", ["3/h", "4/h"])
def test_resuming_flow_counts_toward_the_concurrency_limit_but_not_the_rate_limit(store: Store, rate: str):
    flows = put(store, *news(3))
    limit(store, rate=rate)
    worker = Limited(store)
    worker.settle(*(decide(claim, Ended.WAIT, delay_us=0, resumes=True) for claim in worker.claim()))
    later = put(store, *news(2))
    limit(store, rate=rate, concurrency=2)
    store.promote(10)

    rounds: list[list[bytes]] = []
    while claims := worker.claim() + worker.claim():
        rounds.append([claim.job_id for claim in claims])
        worker.settle(*(decide(claim, Ended.SUCCESS) for claim in claims))

    assert len(rounds[0]) == 2
    assert sorted(job for jobs in rounds for job in jobs) == sorted(flows + later[: int(rate == "4/h")])
