"""Pruning keeps rows that are young or still needed, and deletes similar rows that are not."""

import pytest

from relet.clock import DAY, HOUR, MINUTE, SECOND
from relet.job.job import After, NewBatch, Options
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.store.port.flows import NewEvent
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_shares import tenant_jobs
from tests.store.contract.test_webhooks import listen
from tests.store.helpers import IDS, Worker, ids, new, put, put_new

FOREVER = 36_500 * DAY
FIRST_ID = bytes(16)


def prune_all_but_jobs(store: Store) -> None:
    store.prune(FOREVER, FOREVER, 100)


def count(bed: Bed, table: str) -> int:
    return int(bed.rows(f"select count(*) from relet.{table}")[0][0])


def test_database_cleanup_preserves_the_order_of_jobs_within_a_tenant(bed: Bed, store: Store):
    jobs = put(store, *tenant_jobs("acme", 5))
    bed.advance(2 * HOUR)
    prune_all_but_jobs(store)
    jobs += put(store, *tenant_jobs("acme"))
    assert ids(Worker(store).claim()) == jobs


def test_cleanup_keeps_fair_scheduling_state_only_for_tenants_with_ready_jobs(bed: Bed, store: Store):
    put(
        store,
        *tenant_jobs("acme"),
        *tenant_jobs("acme", priority=2),
        *tenant_jobs("acme", queue="other"),
        *tenant_jobs("globex"),
    )
    assert len(Worker(store).claim()) == 3
    put(store, *tenant_jobs("acme"))
    assert len(Worker(store, queues=["other"]).claim()) == 1
    bed.advance(2 * HOUR)
    prune_all_but_jobs(store)
    assert bed.rows("select queue, rank, tenant from relet.share") == [("default", -1, "acme")]
    assert bed.rows("select name from relet.queue where fair = 1") == [("default",)]


def test_prune_forgets_a_tenant_an_hour_after_its_last_job(bed: Bed, store: Store):
    for _ in range(2):
        put(store, *tenant_jobs("acme"))
        Worker(store).take()
        bed.advance(HOUR - SECOND)
    prune_all_but_jobs(store)
    assert count(bed, "share") == 1
    bed.advance(2 * SECOND)
    prune_all_but_jobs(store)
    assert count(bed, "share") == 0


def run_limited_job(store: Store, key: str) -> None:
    put(store, new(options=Options(gates=(("stripe", key, 1),))))
    worker = Worker(store)
    worker.end(worker.take())


def limit_keys(store: Store) -> list[str]:
    return [row.key for row in store.insights.limit_keys("stripe")]


def test_cleanup_keeps_the_pause_of_a_concurrency_limit_until_the_pause_expires(bed: Bed, store: Store):
    store.set_limit("stripe", QueueRule(1), "ann")
    for key, until in (("expired", store.now() + HOUR), ("later", store.now() + 3 * DAY), ("open-ended", None)):
        run_limited_job(store, key)
        assert store.pause_limit("stripe", key, until, "ann")
    bed.advance(2 * DAY)
    store.promote(10)
    prune_all_but_jobs(store)
    assert limit_keys(store) == ["later", "open-ended"]


def test_cleanup_does_not_reset_an_exhausted_rate_limit(bed: Bed, store: Store):
    store.set_limit("stripe", QueueRule(rates=parse_rates("1/h")), "ann")
    run_limited_job(store, "old")
    bed.advance(3 * HOUR)
    run_limited_job(store, "recent")
    bed.advance(59 * MINUTE)
    prune_all_but_jobs(store)
    assert limit_keys(store) == ["recent"]
    put(store, new(options=Options(gates=(("stripe", "recent", 1),))))
    assert Worker(store).claim() == ()


def test_retention_period_of_a_worker_record_starts_when_the_worker_exits(bed: Bed, store: Store):
    worker = Worker(store, lease_us=10 * DAY)
    bed.advance(2 * DAY)
    worker.leave()
    for us, remaining in ((DAY - SECOND, 1), (2 * SECOND, 0)):
        bed.advance(us)
        store.prune(DAY, FOREVER, 100)
        assert count(bed, "session") == remaining


def test_retention_period_of_a_batch_starts_when_the_batch_finishes(bed: Bed, store: Store):
    batch = NewBatch(IDS.job())
    store.enqueue([new(options=Options(batch=batch.id.hex()))], [batch])
    bed.advance(2 * DAY)
    worker = Worker(store)
    worker.end(worker.take())
    for us, is_kept in ((DAY - SECOND, True), (2 * SECOND, False)):
        bed.advance(us)
        store.prune(DAY, FOREVER, 100)
        assert (store.insights.batch(batch.id) is not None) is is_kept


def test_dead_letter_is_not_pruned_while_another_job_waits_for_it(bed: Bed, store: Store):
    parent, worker = put_new(store), Worker(store)
    child = put_new(store, after=(After(parent, hold=True),))
    store.resolve_dependencies(10)
    worker.bury(worker.take())
    store.resolve_dead(parent, True, "ann", "")
    bed.advance(2 * DAY)
    assert store.prune(FOREVER, DAY, 100).jobs == 0
    store.cancel(child, "", "ann", 0)
    assert store.prune(FOREVER, DAY, 100).jobs == 1


def test_prune_keeps_an_event_until_its_retention_period_is_over(bed: Bed, store: Store):
    store.emit(NewEvent(IDS.job(), "approved", "true", "ann"))
    bed.advance(DAY - SECOND)
    assert store.prune_events(DAY, 10) == 0
    bed.advance(2 * SECOND)
    assert store.prune_events(DAY, 10) == 1


@pytest.mark.slow
@pytest.mark.parametrize("state", ["waiting", "scheduled", "ready", "running", "dead"])
def test_prune_keeps_events_that_an_unfinished_job_may_still_need(bed: Bed, store: Store, state: str):
    store.emit(NewEvent(IDS.job(), "before", "true", "ann"))
    bed.advance(SECOND)
    gates = (("undeclared", "", 1),) if state == "waiting" else ()
    job_id = put_new(store, options=Options(gates=gates), delay_us=9 * DAY if state == "scheduled" else 0)
    worker = Worker(store, lease_us=9 * DAY)
    if state in ("running", "dead"):
        claim = worker.take()
        if state == "dead":
            worker.bury(claim)
    store.emit(NewEvent(IDS.job(), "since", "true", "ann"))
    bed.advance(2 * DAY)
    put(store, new(), new(delay_us=DAY))

    store.prune_events(DAY, 10)

    assert job_id in [found for (found,) in bed.rows(f"select job_id from relet.{state}")]
    assert bed.rows("select name from relet.event") == [("since",)]


def test_prune_keeps_a_finished_webhook_delivery_until_its_retention_period_is_over(bed: Bed, store: Store):
    listen(store)
    store.send_webhook("w", "webhook.test", delivery := IDS.job())
    store.cancel(delivery, "", "ann", 0)
    bed.advance(DAY - SECOND)
    assert store.prune_deliveries(DAY, 10) == 0
    bed.advance(2 * SECOND)
    assert store.prune_deliveries(DAY, 10) == 1


def test_prune_keeps_error_groups_that_are_recent_or_have_a_note(bed: Bed, store: Store):
    def fail(error: str) -> None:
        put_new(store)
        worker = Worker(store)
        worker.bury(worker.take(), error)
        store.track_causes()

    fail("KeyError: noted")
    ((noted,),) = bed.rows("select cause from relet.cause")
    store.note_cause(noted, "ask the bank", "ann")
    fail("ValueError: recurring")
    with_recurring = sorted(bed.rows("select cause from relet.cause"))
    fail("TypeError: forgotten")
    bed.advance(2 * DAY)
    fail("ValueError: recurring")
    bed.advance(89 * DAY)

    store.prune_admin(DAY, 10)

    assert sorted(bed.rows("select cause from relet.cause")) == with_recurring


def add_token(store: Store, name: str, kind: str, lasts_us: int) -> None:
    store.add_token(name, name, kind, name, "viewer", ["*"], "ann", store.now() + lasts_us)


def test_prune_keeps_sign_in_links_that_are_still_needed(bed: Bed, store: Store):
    for name in ("signed in", "signed out", "revoked", "unused"):
        add_token(store, name, "link", DAY)
    add_token(store, "expired", "link", MINUTE)
    store.redeem_link("signed in", "kept", "csrf", DAY)
    store.redeem_link("signed out", "ended", "csrf", MINUTE)
    store.revoke_token("revoked", "ann")
    bed.advance(HOUR)

    store.prune_access(FIRST_ID, DAY, 100)

    assert sorted(bed.rows("select id from relet.token")) == [("signed in",), ("unused",)]
    assert store.find_visit("kept") is not None


def test_prune_keeps_expired_and_revoked_api_tokens_listed(bed: Bed, store: Store):
    add_token(store, "expired", "token", MINUTE)
    add_token(store, "revoked", "token", DAY)
    store.revoke_token("revoked", "ann")
    bed.advance(HOUR)
    store.prune_access(FIRST_ID, DAY, 100)
    assert sorted(token.id for token in store.tokens()) == ["expired", "revoked"]


def test_prune_deletes_an_old_idempotency_key_but_keeps_recent_keys_of_the_same_caller(bed: Bed, store: Store):
    first_job, second_job = IDS.jobs(2)
    store.begin_once("ann", "old", "request", first_job)
    bed.advance(2 * SECOND)
    for caller, key in (("ann", "recent"), ("bob", "old")):
        store.begin_once(caller, key, "request", second_job)
    bed.advance(DAY - SECOND)
    store.prune_access(FIRST_ID, DAY, 100)
    assert sorted(bed.rows("select scope, key from relet.once")) == [("ann", "recent"), ("bob", "old")]
