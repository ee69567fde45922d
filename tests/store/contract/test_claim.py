"""Claiming jobs: which jobs a worker receives, in which order, and which jobs it leaves for other workers.

A lane is one priority of one queue.
"""

import json

import pytest
from msgspec.structs import replace

from relet.clock import SECOND
from relet.job.job import Counters, Options, decode_options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from relet.store.port.values import Lane, SessionTasks
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import Worker, decide, ids, new, news, put, put_new


def test_claim_returns_all_job_fields(store: Store, bed: Bed):
    options = Options(timeout_us=5 * SECOND, max_attempts=7, tags={"team": "ops"})
    job_id = put_new(store, args='{"n": 1}', priority=2, options=options)
    bed.advance(3 * SECOND)

    claim = Worker(store).take()

    assert (claim.job_id, claim.epoch, claim.task, claim.queue, claim.rank) == (job_id, 1, "t", "default", -2)
    assert (claim.args, decode_options(claim.options)) == ('{"n": 1}', options)
    assert (claim.created_at, claim.claimed_at) == (BEGINNING, BEGINNING + 3 * SECOND)
    assert (claim.counters, claim.cancel, claim.flags) == (Counters(), None, 0)


def test_claim_takes_at_most_requested_number_of_jobs(store: Store):
    put(store, *news(5))
    worker = Worker(store)

    assert [len(worker.claim(2)) for _ in range(4)] == [2, 2, 1, 0]


def test_jobs_whose_task_a_worker_does_not_know_stay_available_to_other_workers(store: Store):
    tasks = ("t", "u", "t", "u", "u", "t")
    jobs = put(store, *[new(task) for task in tasks])
    worker, other = Worker(store), Worker(store, "other", tasks=("u",))

    claims = worker.claim()

    assert ids(claims) == [jobs[0], jobs[2], jobs[5]]
    assert sorted(worker.renew().held) == sorted((claim.job_id, claim.epoch) for claim in claims)
    assert ids(other.claim()) == [jobs[1], jobs[3], jobs[4]]


def test_claim_with_limit_zero_takes_nothing(store: Store):
    put_new(store)

    assert Worker(store).claim(0) == ()


def test_claiming_from_one_queue_takes_no_job_from_another_queue(store: Store):
    put_new(store)
    worker = Worker(store)

    assert worker.turn(request=worker.want(lanes=(Lane("elsewhere", 0),))).claims == ()


def test_jobs_are_claimed_in_the_requested_order_of_queues_and_priorities(store: Store):
    low, high, mail = put(store, new(priority=0), new(priority=3), new(queue="mail"))
    worker = Worker(store, queues=("default", "mail"))

    claims = worker.claim(3, lanes=(Lane("mail", -1), Lane("default", 0), Lane("default", -3)))

    assert ids(claims) == [mail, low, high]


def test_worker_claims_only_as_many_jobs_as_requested_across_all_priorities(store: Store):
    first, second, _ = put(store, new(priority=3), new(priority=1), new(priority=1))

    assert ids(Worker(store).claim(2)) == [first, second]


def test_worker_can_claim_jobs_starting_after_a_given_queue_position(store: Store):
    put(store, *news(3))
    worker = Worker(store)
    first, second, third = (worker.take() for _ in range(3))
    worker.settle()
    for claim in (first, second, third):
        worker.end(claim, Ended.FAILURE)
    more = put(store, *news(2))

    assert ids(worker.claim(lanes=(Lane("default", -1, third.seq),))) == more
    assert worker.claim(lanes=(Lane("default", -1, third.seq + 2),)) == ()


def test_claimed_jobs_are_returned_in_order_of_their_place_in_the_queue(store: Store):
    put(store, *news(4))

    seqs = [claim.seq for claim in Worker(store).claim()]

    assert seqs == sorted(set(seqs))


def test_store_returns_the_position_of_the_last_job_in_each_queue(store: Store):
    put(store, *news(3))
    worker = Worker(store)
    lanes = (Lane("default", -1), Lane("empty", -1, 77))
    last, empty = store.lane_ends(lanes)

    assert empty == 77
    assert worker.claim(lanes=(Lane("default", -1, last),)) == ()
    assert len(worker.claim(lanes=(Lane("default", -1, last - 1),))) == 1


def test_the_store_lists_the_queues_and_priorities_that_have_ready_jobs(store: Store):
    put(store, new(priority=3), new(priority=3), new(priority=0), new(queue="mail", priority=-5), new(delay_us=SECOND))

    assert sorted(store.ranks(())) == [("default", -3), ("default", 0), ("mail", 5)]
    assert store.ranks(("mail",)) == [("mail", 5)]
    assert store.ranks(("nowhere",)) == []


def test_empty_store_has_no_queues_to_claim_jobs_from(store: Store):
    assert store.ranks(()) == []


def test_claim_skips_tasks_unknown_to_worker(store: Store):
    theirs, mine = put(store, new("other"), new("t"))

    assert ids(Worker(store).claim()) == [mine]
    assert ids(Worker(store, tasks=("other",)).claim()) == [theirs]


def test_claim_finds_job_behind_many_jobs_of_unknown_tasks(store: Store):
    put(store, *news(300, task="other"))
    mine = put_new(store)

    assert ids(Worker(store).claim(1)) == [mine]


@pytest.mark.parametrize(
    ("needs", "offers", "takes"),
    [
        (("gpu=a100",), (), False),
        (("gpu=a100",), ("gpu=a100",), True),
        (("gpu=a100",), ("gpu=h100",), False),
        (("gpu=a100", "zone=eu"), ("gpu=a100",), False),
        (("gpu=a100", "zone=eu"), ("disk=big", "gpu=a100", "zone=eu"), True),
        ((), ("gpu=a100",), True),
        (("q=\"%_'",), ("q=\"%_'",), True),
    ],
)
def test_a_worker_claims_a_job_only_if_it_has_all_the_capabilities_the_job_requires(
    store: Store, needs: tuple[str, ...], offers: tuple[str, ...], takes: bool
):
    put_new(store, needs=needs)

    assert len(Worker(store, offers=offers).claim()) == takes


def test_a_retried_job_still_requires_the_same_worker_capabilities(store: Store, bed: Bed):
    put_new(store, needs=("gpu=a100",))
    able = Worker(store, offers=("gpu=a100",))
    able.fail(able.take())
    bed.advance(60 * SECOND)
    store.promote(10)

    assert Worker(store).claim() == ()
    assert len(able.claim()) == 1


def test_job_keeps_its_worker_requirements_after_its_worker_dies(store: Store):
    put_new(store, needs=("gpu=a100",))
    able = Worker(store, offers=("gpu=a100",))
    able.take()
    store.reclaim(able.id, "killed")

    assert Worker(store).claim() == ()


def test_claim_skips_paused_queue(store: Store):
    mail, other = put(store, new(queue="mail"), new())
    store.pause_queue("mail", "ann", "provider is down", None)
    worker = Worker(store, queues=("mail", "default"))

    assert ids(worker.claim()) == [other]

    assert store.resume_queue("mail")
    assert ids(worker.claim()) == [mail]


def test_running_job_can_finish_in_paused_queue(store: Store):
    put_new(store)
    worker = Worker(store)
    claim = worker.take()
    store.pause_queue("default", "ann", "", None)

    assert worker.end(claim) == "accepted"


def test_a_queue_paused_until_a_given_time_hands_out_jobs_again_at_that_time(store: Store, bed: Bed):
    job_id = put_new(store)
    store.pause_queue("default", "ann", "", BEGINNING + 10 * SECOND)
    worker = Worker(store)
    assert worker.claim() == ()

    bed.advance(10 * SECOND)

    assert ids(worker.claim()) == [job_id]


def test_jobs_in_closed_queue_can_still_be_claimed(store: Store):
    job_id = put_new(store)
    store.close_queue("default", "ann", "")

    assert ids(Worker(store).claim()) == [job_id]


def test_claim_with_a_minimum_age_returns_only_jobs_that_have_waited_that_long(store: Store, bed: Bed):
    old = put_new(store)
    bed.advance(5 * SECOND)
    put_new(store)
    worker = Worker(store)

    assert ids(worker.claim(younger_than_us=5 * SECOND)) == [old]
    assert worker.claim(younger_than_us=5 * SECOND) == ()

    bed.advance(5 * SECOND)
    assert len(worker.claim(younger_than_us=5 * SECOND)) == 1


def test_retry_resets_the_time_that_a_job_has_waited_in_the_queue(store: Store, bed: Bed):
    put_new(store)
    bed.advance(60 * SECOND)
    worker = Worker(store)
    worker.fail(worker.take())
    bed.advance(60 * SECOND)
    store.promote(10)

    assert worker.claim(younger_than_us=5 * SECOND) == ()


def test_run_counter_of_a_job_increases_each_time_it_is_claimed(store: Store):
    put_new(store)
    worker = Worker(store)
    epochs: list[int] = []
    for _ in range(4):
        claim = worker.take()
        epochs.append(claim.epoch)
        worker.end(claim, Ended.RELEASE)

    assert epochs == [1, 2, 3, 4]


def test_requeued_job_keeps_its_cancel_request(store: Store):
    job_id = put_new(store)
    first = Worker(store)
    claim = first.take()
    store.cancel(job_id, "not needed", "ann", 0)
    first.end(claim, Ended.RELEASE)

    (again,) = Worker(store).claim()

    assert again.cancel == "not needed"


def test_worker_receives_the_cancel_request_of_a_job_when_claiming_it(store: Store):
    first, _ = put(store, *news(2))
    worker = Worker(store)
    claims = worker.claim()
    store.cancel(first, "not needed", "ann", 0)
    for claim in claims:
        worker.end(claim, Ended.RELEASE)

    assert {claim.job_id: claim.cancel for claim in worker.claim()}.pop(first) == "not needed"


def test_worker_can_read_back_the_jobs_that_it_is_currently_running(store: Store):
    put(store, *news(3, args=json.dumps({"n": 1}), priority=2))
    worker = Worker(store)
    first, second, third = worker.claim(3)
    worker.end(third)

    found = store.claims(worker.id, [first.job_id, second.job_id, third.job_id, bytes(16)])

    assert {claim.job_id: claim for claim in found} == {
        claim.job_id: replace(claim, seq=0, ready_at=0) for claim in (first, second)
    }


def test_a_worker_cannot_fetch_jobs_claimed_by_another_worker(store: Store):
    put_new(store)
    claim = Worker(store).take()

    assert store.claims(Worker(store).id, [claim.job_id]) == ()
    assert store.claims(Worker(store).id, []) == ()


def test_a_job_that_a_worker_gives_back_can_be_claimed_again_in_the_same_transaction(store: Store):
    put(store, new(unique="k"))
    worker = Worker(store)
    claim = worker.take()
    put_new(store)

    turned = worker.turn([decide(claim, Ended.RELEASE)], request=worker.want())

    assert turned.answers == ("accepted",)
    assert turned.claims[0].job_id == claim.job_id, "a job that was given back is at the head"
    assert len(turned.claims) == 2


def test_a_worker_can_claim_a_thousand_jobs_at_once(store: Store):
    put(store, *news(1_200))

    claims = Worker(store).claim(1_000)

    assert len({claim.job_id for claim in claims}) == 1_000


def test_claim_from_several_queues_keeps_order_within_each(store: Store):
    jobs = [new(queue=f"q{n % 3}") for n in range(30)]
    put(store, *jobs)
    worker = Worker(store, queues=("q2", "q0", "q1"))

    claims = worker.claim(30)

    assert ids(claims) == [job.id for name in ("q2", "q0", "q1") for job in jobs if job.queue == name]


def wide(*lanes: Lane) -> tuple[Lane, ...]:
    """Return the given lanes (queue and priority), each preceded by 40 empty lanes."""
    return tuple(one for lane in lanes for one in (*(Lane(f"{lane.queue} {n}", lane.rank) for n in range(40)), lane))


def test_claiming_from_hundreds_of_queues_follows_the_same_rules_as_claiming_from_a_few(store: Store, bed: Bed):
    queues = ("z", 'é"', "paused", "a")
    worker = Worker(store, queues=queues, offers=("gpu=a",))
    passed, *first = put(store, *news(3, queue="z"))
    put(store, new("unknown", queue='é"'), new(queue='é"', needs=("gpu=b",)), new(queue="paused"))
    second, third = put(store, new(queue='é"', needs=("gpu=a",))), put(store, *news(4, queue="a"))
    store.pause_queue("paused", "ann", "", None)
    ((place,),) = bed.rows(f"select seq from relet.ready where job_id = {bed.literal(passed)}")
    lanes = wide(Lane("z", -1, place), *(Lane(queue, -1) for queue in queues[1:]))

    assert worker.claim(lanes=lanes, younger_than_us=1) == ()
    claims = worker.claim(5, lanes=lanes)

    assert ids(claims) == [*first, *second, *third[:2]]
    assert [(claim.queue, claim.epoch) for claim in claims] == [("z", 1), ("z", 1), ('é"', 1), ("a", 1), ("a", 1)]
    assert {worker.end(claim) for claim in claims} == {SettleAnswer.ACCEPTED}
    assert ids(worker.claim(lanes=lanes)) == third[2:]


def test_claim_from_hundreds_of_queues_obeys_queue_limit(store: Store):
    store.limit_queue("a", QueueRule(1), "ann")
    worker, (first, _) = Worker(store), put(store, *news(2, queue="a"))
    other = put(store, *news(2, queue="b"))

    assert ids(worker.claim(lanes=wide(Lane("a", -1), Lane("b", -1)), limited=("a",))) == [first, *other]


@pytest.mark.parametrize("limit", [1, 3, 100])
@pytest.mark.parametrize("queues", [1, 40])
def test_claim_for_all_tasks_of_the_session_agrees_with_a_claim_that_lists_them(store: Store, limit: int, queues: int):
    known = ("t", 'grüße "x"', "T")
    names = [known[0], known[1], "t2", known[2], "other", known[0]]
    claimed = []
    for prefix, tasks in (("a", known), ("b", SessionTasks(known))):
        put(store, *[job for name in names for job in news(1, task=name, queue=f"{prefix}0")])
        worker = Worker(store, prefix, tasks=known, queues=[f"{prefix}{n}" for n in range(queues)])
        claimed.append([[claim.task for claim in worker.claim(limit, tasks=tasks)] for _ in range(5)])

    assert claimed[0] == claimed[1]
    assert [task for tasks in claimed[1] for task in tasks] == [name for name in names if name in known]
