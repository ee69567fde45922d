"""Later events do not rewrite the recorded outages and health changes of other times or other queues."""

import pytest
from msgspec.structs import replace

from relet.clock import DAY, HOUR, MINUTE, SECOND
from relet.job.outcome import Ended
from relet.rules.monitoring.uptime import Outage
from relet.store.port.metrics import Downtime
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.conftest import ENGINES
from tests.store.contract.test_health import record_runs
from tests.store.contract.test_outages import RULES, advance_with_workers, check_health, outages
from tests.store.helpers import Worker, decide, put_new


def serve(store: Store, queue: str = "default") -> Worker:
    """Start a worker that is named after its queue, and leave a job waiting there."""
    worker = Worker(store, queue, queues=[queue], lease_us=100 * DAY)
    put_new(store, queue=queue)
    check_health(store)
    return worker


def pause(store: Store, bed: Bed, us: int, reason: str = "") -> Outage:
    """Pause the default queue for a while, and return the outage that this causes."""
    began = store.now()
    store.pause_queue("default", "ann", reason, None)
    advance_with_workers(store, bed, us)
    store.resume_queue("default")
    check_health(store)
    outage = outages(store)[-1]
    assert (outage.began_at, outage.ended_at) == (began, began + us)
    return outage


def test_quick_worker_restart_leaves_the_outage_history_unchanged(store: Store, bed: Bed):
    worker = serve(store)
    earlier = pause(store, bed, 30 * SECOND)
    bed.advance(SECOND)
    worker.leave()
    check_health(store)
    bed.advance(SECOND)
    serve(store)
    assert outages(store) == [earlier]


def test_pruning_the_history_of_an_unused_queue_does_not_affect_other_queues(store: Store, bed: Bed):
    serve(store)
    worker = serve(store, "unused")
    worker.end(worker.take())
    worker.leave()
    earlier = pause(store, bed, 30 * SECOND)

    bed.advance(31 * DAY)
    check_health(store)

    assert [(queue.name, queue.outages) for queue in store.insights.watched_queues(0)[1]] == [("default", (earlier,))]


def test_queue_outage_begins_at_the_last_heartbeat_of_its_only_worker(store: Store, bed: Bed):
    """A later outage of another queue does not move the start time."""
    serve(store)
    Worker(store, queues=["mail"], lease_us=40 * SECOND)
    put_new(store, queue="mail")
    last_heartbeat = store.now()
    pause(store, bed, 30 * SECOND)
    advance_with_workers(store, bed, 15 * SECOND)
    assert [outage.began_at for outage in outages(store, "mail")] == [last_heartbeat]


def test_outage_does_not_overlap_the_previous_outage_of_its_queue(store: Store, bed: Bed):
    Worker(store, lease_us=32 * SECOND)
    put_new(store)
    earlier = pause(store, bed, 30 * SECOND)
    bed.advance(5 * SECOND)
    for _ in ("before the next health check", "after it"):
        assert [outage[:2] for outage in outages(store)] == [earlier[:2], (earlier.ended_at, None)]
        check_health(store)


@pytest.mark.parametrize("engine", ENGINES)
def test_setting_the_clock_back_does_not_move_recorded_outages_into_the_future(store: Store, bed: Bed):
    serve(store)
    pause(store, bed, 30 * SECOND)
    bed.jump(-HOUR)
    for _ in ("before the next health check", "after it"):
        assert [outage[:2] for outage in outages(store)] == [(store.now() - 30 * SECOND, store.now())]
        check_health(store)


@pytest.mark.parametrize(
    ("reason", "began_ago", "ended_ago"),
    [("upgrade", 40, 0), ("", 20, 0), ("", 40, 20)],
    ids=["planned", "began much earlier", "ended much later"],
)
def test_worker_downtime_does_not_overwrite_a_queue_pause_in_the_outage_history(
    store: Store, bed: Bed, reason: str, began_ago: int, ended_ago: int
):
    serve(store)
    recorded = pause(store, bed, 40 * SECOND, reason)
    store.record_downtime("default", [Downtime(began_ago * SECOND, ended_ago * SECOND, "frozen")])
    assert outages(store) == [recorded]


def test_outages_can_be_recorded_out_of_chronological_order(store: Store, bed: Bed):
    serve(store)
    began = store.now()
    advance_with_workers(store, bed, 30 * SECOND)
    later = pause(store, bed, 30 * SECOND)
    store.record_downtime("default", [Downtime(MINUTE, 40 * SECOND, "frozen")])
    assert outages(store) == [Outage(began, began + 20 * SECOND, "frozen"), later]


@pytest.mark.parametrize(("began_ago", "ended_ago", "count"), [(40, 10, 1), (50, 10, 0), (40, 0, 0)])
def test_downtime_of_one_worker_counts_for_all_queues_if_no_health_check_ran_meanwhile(
    store: Store, bed: Bed, began_ago: int, ended_ago: int, count: int
):
    serve(store)
    serve(store, "mail")
    for seconds in (5, 5, 30, 5, 5):
        bed.advance(seconds * SECOND)
        check_health(store)
    store.record_downtime("default", [Downtime(began_ago * SECOND, ended_ago * SECOND, "frozen")])
    assert len(outages(store, "mail")) == count


def test_prune_keeps_the_latest_health_change_of_each_queue(store: Store, bed: Bed):
    began = store.now()
    for queue in ("mail", "images"):
        store.pause_queue(queue, "ann", "", None)
        check_health(store)
        bed.advance(500 * DAY)

    store.prune(DAY, DAY, 10)

    changes = bed.rows("select at, healthy from relet.health_change where subject = 'queue:mail' order by at")
    assert changes == [(began, False)]


def test_outage_starts_at_the_last_health_check_when_all_workers_are_gone(store: Store, bed: Bed):
    check_health(store)
    advance_with_workers(store, bed, 5 * SECOND)
    bed.advance(HOUR)
    assert store.insights.health_report(RULES).since_at == store.now() - HOUR


def test_paused_queue_is_not_listed_as_failing(store: Store):
    record_runs(store, 0, 9, "mail")
    store.pause_queue("images", "ann", "", None)
    check_health(store)
    assert store.insights.failing_queues() == {"mail"}


def test_totals_of_a_queue_include_its_latest_runs_but_not_those_of_other_queues(store: Store):
    for queue in ("mail", "images"):
        put_new(store, queue=queue)
        worker = Worker(store, queues=[queue])
        worker.settle(replace(decide(worker.take(), Ended.SUCCESS), ran=(queue, "t", 0, 0)))
    assert [total.queue for total in store.insights.run_stats_totals(queue="mail")] == ["mail"]


def test_idle_system_reuses_the_result_of_its_last_health_check(store: Store, bed: Bed):
    """Earlier runs, pauses and outages make no difference."""
    worker = serve(store)
    worker.end(worker.take())
    record_runs(store, 100, 1, "default")
    pause(store, bed, 30 * SECOND)
    bed.advance(HOUR - store.now() % MINUTE)
    record_runs(store, 100, 0, "default")
    bed.advance(2 * MINUTE)
    advance_with_workers(store, bed, 10 * SECOND, worker)
    assert store.claim_node_check(MINUTE)

    assert store.confirm_health(RULES)
    assert not store.claim_node_check(MINUTE), "the times of other periodic work are unchanged"
