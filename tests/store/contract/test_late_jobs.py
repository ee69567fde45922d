"""Jobs that are too late to start use nothing of a limit, and a backlog of them ends in batches."""

import pytest

from relet.clock import DAY, MINUTE
from relet.job.job import After, Options
from relet.job.lateness import StartLimits
from relet.job.outcome import Ended
from relet.job.state import State
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.values import Backlog
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import Worker, decide, ids, new, put

EXPIRING = {"t": StartLimits(expires_us=MINUTE)}


class Limited:
    """A rate of two jobs a day, either on the queue or as a keyed limit."""

    def __init__(self, store, kind):
        rule = QueueRule(rates=parse_rates("2/day"))
        self.store = store
        self.gates = (("api", "", 1),) if kind == "keyed" else ()
        self.backlog = Backlog(limit_name="api") if self.gates else Backlog("default", -1)
        (store.set_limit if self.gates else store.limit_queue)("api" if self.gates else "default", rule, "ann")
        self.worker = Worker(store, lease_us=DAY)

    def put(self, count, task="t", **options):
        return put(self.store, *(new(task, options=Options(gates=self.gates, **options)) for _ in range(count)))

    def claim(self):
        return self.worker.claim(limited=("default",))

    def end_claims(self, ended, **fields):
        claims = self.claim()
        self.worker.settle(*(decide(claim, ended, **fields) for claim in claims))
        return ids(claims)

    def end_late(self, tasks=EXPIRING, limit=100, overtake=False):
        return self.store.end_late_jobs(self.worker.id, self.backlog, tasks, limit, overtake=overtake)


@pytest.fixture(params=["queue", "keyed"])
def limited(store, request):
    return Limited(store, request.param)


@pytest.mark.parametrize("ended", [Ended.EXPIRE, Ended.DEADLINE, Ended.CANCEL])
def test_job_that_ends_without_starting_gives_its_start_back(limited, ended):
    jobs = limited.put(5)

    assert limited.end_claims(ended, started=False) == jobs[:2]
    assert limited.end_claims(ended) == jobs[2:4]
    assert limited.claim() == ()


def test_repeated_settle_gives_a_start_back_only_once(limited):
    limited.put(5)
    late, started = limited.claim()
    settle = decide(late, Ended.EXPIRE, started=False)
    limited.worker.settle(settle, settle)
    limited.worker.settle(settle, decide(started, Ended.SUCCESS))

    assert len(limited.claim()) == 1


def test_job_that_is_returned_unstarted_uses_one_start(limited):
    limited.put(3)
    limited.end_claims(Ended.RELEASE, started=False)

    assert len(limited.end_claims(Ended.SUCCESS)) == 2
    assert limited.claim() == ()


@pytest.mark.parametrize(
    ("limits", "ended"), [(StartLimits(MINUTE), Ended.EXPIRE), (StartLimits(None, MINUTE), Ended.DEADLINE)]
)
def test_batch_ends_a_job_just_as_a_claim_does(limited, bed, store, limits, ended):
    jobs = [job for n in range(3) for job in limited.put(1, unique=f"key-{n}")]
    children = put(store, *(new(after=(After(job),)) for job in jobs))
    bed.advance(2 * MINUTE)
    claims = limited.claim()
    assert [settle.job_id for settle in limited.end_late({"t": limits}).settles] == jobs[2:]
    error = limits.outcome_if_exceeded(claims[0]).error
    limited.worker.settle(*(decide(claim, ended, error=error, started=False) for claim in claims))

    def story(job_id, child_id):
        row = store.insights.job(job_id)
        attempts = [(one.epoch, one.outcome, one.error) for one in store.insights.attempts(job_id)]
        return row.state, row.error, row.attempt, row.epoch, attempts, state_of(store, child_id)

    assert story(jobs[2], children[2]) == story(jobs[0], children[0])
    assert state_of(store, jobs[2]) is (State.CANCELLED if ended is Ended.EXPIRE else State.DEAD)
    assert store.enqueue([new(unique="key-2")])[0].created


def test_batch_leaves_the_jobs_that_may_still_run(limited, bed, store):
    limited.put(2)
    limited.end_claims(Ended.SUCCESS)
    kept = [
        *limited.put(1, task="of another service"),
        *limited.put(1, expires_us=DAY),
        *limited.put(1, lifted_us=2 * MINUTE),
    ]
    late = limited.put(1)
    bed.advance(2 * MINUTE)
    kept += limited.put(1)

    assert [settle.job_id for settle in limited.end_late().settles] == late
    assert not any(state_of(store, job).ended for job in kept)


def test_batch_leaves_a_paused_queue_alone(limited, bed, store):
    limited.put(5)
    bed.advance(2 * MINUTE)
    store.pause_queue("default", "ann", "", None)

    assert limited.end_late() == ([], False)


def test_worker_without_a_lease_ends_nothing(limited, bed):
    limited.put(5)
    bed.advance(2 * DAY)

    assert limited.end_late() == ([], False)


def test_fresh_jobs_overtake_a_backlog_that_takes_several_batches(limited, bed):
    limited.put(20)
    bed.advance(2 * MINUTE)
    in_progress = limited.claim()
    fresh = limited.put(3)
    ended = limited.end_late(limit=4, overtake=True)
    limited.worker.settle(*(decide(claim, Ended.EXPIRE, started=False) for claim in in_progress))

    assert (len(ended.settles), ended.has_more) == (4, True)
    assert ids(limited.claim()) == fresh[:2]
