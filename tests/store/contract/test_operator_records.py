"""Calls for bulk actions, notes, views, alert channels and the audit log touch only the records that they name."""

from collections.abc import Iterator

import pytest

from relet.clock import DAY, HOUR, MINUTE, SECOND
from relet.job.job import After, Options
from relet.job.state import State
from relet.rules.monitoring.alerts import Destination
from relet.rules.monitoring.cause import cause_key
from relet.store.port.admin import BulkItem, DeadLetterFacts, JobTies
from relet.store.port.alerts import MAX_DELAY_US
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_access import add
from tests.store.contract.test_budgets import cost_update
from tests.store.contract.test_encryption import NEW, OLD, keyed
from tests.store.contract.test_webhooks import listen, outbox
from tests.store.helpers import IDS, Worker, new, news, put, put_new

TOKEN = b"t" * 16
SLACK = Destination("slack", "https://hooks.invalid/in")


def bulk_action(store: Store, outcomes: dict[bytes, str], state: str = "running") -> bytes:
    action = IDS.job()
    store.begin_bulk(action, "{}", "ann")
    row = store.lease_bulk(action, TOKEN, MINUTE)
    assert row is not None
    store.settle_bulk(row, TOKEN, [BulkItem(job_id, outcome, "") for job_id, outcome in outcomes.items()], state)
    return action


def dead_job(store: Store, error: str = "broken") -> bytes:
    job_id = put_new(store)
    worker = Worker(store)
    worker.bury(worker.take(), error)
    return job_id


def dead_letter_facts(store: Store, job_id: bytes) -> tuple[bytes, DeadLetterFacts]:
    letter = store.insights.dead_letter(job_id)
    return job_id, DeadLetterFacts(*(getattr(letter, field) for field in DeadLetterFacts._fields))


def test_locking_one_bulk_action_does_not_lock_another(store: Store):
    for action in [bulk_action(store, {}), bulk_action(store, {})]:
        row = store.lease_bulk(action, IDS.session(), MINUTE)
        assert row is not None
        assert row.id == action


def test_looking_up_an_unknown_bulk_action_id_returns_nothing(store: Store):
    bulk_action(store, {})
    assert store.insights.bulk_actions(1, only=IDS.job()) == []


@pytest.mark.parametrize("page_size", [1, 20])
def test_waiting_jobs_selected_for_a_bulk_action_are_listed_in_pages(store: Store, page_size: int):
    """Ready jobs, processed jobs and jobs of other bulk actions are left out."""
    after = (After(put_new(store)),)
    groups = [put(store, new(after=after), new(), *news(2, after=after)) for _ in range(3)]
    wanted, ready, done, foreign = zip(*groups, strict=True)
    action = bulk_action(store, dict.fromkeys(wanted + ready, "pending") | dict.fromkeys(done, "done"))
    bulk_action(store, dict.fromkeys(foreign + done, "pending"))

    found: list[bytes] = []
    for _ in range(4):
        page = store.insights.waiting_bulk_items(action, page_size, found[-1] if found else None)
        found += [item.job_id for item in page]

    assert found == list(reversed(wanted))


def test_cleanup_keeps_the_records_of_a_running_bulk_action(store: Store, bed: Bed):
    """The running action has the older jobs."""
    running = bulk_action(store, dict.fromkeys(IDS.jobs(3), "pending"))
    old = bulk_action(store, dict.fromkeys(IDS.jobs(3), "done"), "done")
    bed.advance(2 * DAY)

    for _ in range(3):
        store.prune_admin(DAY, 2)

    assert [store.insights.bulk_counts(action) for action in (running, old)] == [{"pending": 3}, {}]


def test_store_returns_a_due_time_only_for_delayed_jobs(store: Store):
    held, ready, soon, late = put(store, new(), new(), new(delay_us=MINUTE), new(delay_us=HOUR))
    store.put_hold("customer", "acme", "", None, "ann", "")
    store.park([held], store.insights.holds()[0].name)
    due = {held: None, ready: None, soon: store.now() + MINUTE, late: store.now() + HOUR}

    assert store.insights.job_ties(list(due)) == {job_id: JobTies(False, False, at) for job_id, at in due.items()}


def test_dead_letter_retry_can_be_undone_while_unrelated_jobs_are_active(store: Store, bed: Bed):
    running = put_new(store)
    Worker(store).take()
    put(store, new(queue="a"), new(delay_us=HOUR), new(after=(After(running),)))
    store.cancel(running, "", "ann", HOUR)
    listen(store, "job.dead")
    job_id = dead_job(store)
    facts = dead_letter_facts(store, job_id)
    store.retry_dead(job_id, None, "ann")

    assert store.undo_retries([facts]) == [job_id]
    assert outbox(bed) == [("w", "job.dead", job_id, 1)], "the unsent event of the failure is kept"


def test_dead_letter_retry_cannot_be_undone_after_the_job_has_failed_again(store: Store):
    job_id = dead_job(store)
    facts = dead_letter_facts(store, job_id)
    store.retry_dead(job_id, None, "ann")
    worker = Worker(store)
    worker.fail(worker.take())

    assert store.undo_retries([facts]) == []
    assert store.insights.counts()[State.SCHEDULED] == 1


def test_customer_report_leaves_out_failures_and_costs_from_before_its_period(store: Store, bed: Bed):
    for amount in ("1", "2"):
        bed.advance(HOUR)
        put_new(store)
        worker = Worker(store)
        claim = worker.take()
        worker.turn(updates=cost_update(claim, amount))
        worker.bury(claim, f"error {amount}")

    assert [error for *_, error in store.insights.customer_jobs(store.now(), 10)] == ["error 2"]
    assert [row.amount for page in store.insights.customer_usage(store.now(), 1) for row in page] == ["2"]


def test_query_for_older_jobs_can_exclude_one_customer(store: Store):
    """This holds for waiting, scheduled and ready jobs."""
    after = (After(put_new(store, args='{"customer":"acme"}')),)
    states = {State.WAITING: {"after": after}, State.SCHEDULED: {"delay_us": HOUR}, State.READY: {}}
    for task, fields in (
        ("plain", {}),
        ("tagged", {"options": Options(tags={"customer": "globex"})}),
        ("busy", {"args": '{"customer":"acme"}'}),
        ("busy", {"options": Options(tags={"customer": "acme"})}),
        ("newest", {}),
    ):
        put(store, *(new(task, **fields, **placement) for placement in states.values()))

    for state in states:
        found = store.insights.older_customer_jobs(state, 1, "acme", 10)
        assert sorted(task for _, task, *_ in found) == ["plain", "tagged"], state


def test_note_on_one_group_of_similar_failures_does_not_appear_on_another(store: Store):
    for error in ("broken", "timeout"):
        dead_job(store, error)
    store.track_causes()
    noted, bystander = cause_key("t", "broken"), cause_key("t", "timeout")

    assert store.note_cause(noted, "known", "ann")

    histories = store.insights.cause_histories([noted, bystander])
    assert (histories[noted].note, histories[bystander].note) == ("known", "")


def test_only_a_store_with_the_encryption_key_announces_a_new_error_to_webhooks(store: Store, bed: Bed):
    listen(store, "cause.new")
    with_key = keyed(bed, OLD)
    job_id = dead_job(with_key)

    for without_key in (store, keyed(bed, NEW)):
        without_key.track_causes()
        assert outbox(bed) == []
    with_key.track_causes()
    assert outbox(bed) == [("w", "cause.new", job_id, 1)]


def test_manually_resolved_dead_letter_stays_resolved_when_its_error_is_unmuted(store: Store):
    muted = dead_job(store)
    store.mute(cause_key("t", "broken"), "ann", "")
    store.resolve_dead(dead_job(store), True, "bob", "refunded")

    assert store.unmute(cause_key("t", "broken"), reopen=True) == 1
    assert [job_id for job_id, *_ in store.insights.failures()] == [muted]


def test_deleting_a_saved_view_keeps_the_other_views(store: Store):
    for name in ("dead", "ready"):
        store.save_view(name, f"state={name}", "ann")
    assert [store.delete_view(name) for name in ("dead", "dead", "ready")] == [True, False, True]


@pytest.fixture
def own_releases(bed: Bed) -> Iterator[None]:
    """Keep this test's releases apart from those of other tests, which share the PostgreSQL database."""
    bed.rows("delete from relet.deployment")
    yield
    bed.rows("delete from relet.deployment")


@pytest.mark.usefixtures("own_releases")
def test_release_list_includes_only_versions_first_deployed_since_the_given_time(store: Store, bed: Bed):
    store.mark_release("1.0")
    bed.advance(HOUR)
    for name in ("1.0", "1.1"):
        store.mark_release(name)
    assert store.insights.releases(store.now()) == [("1.1", store.now())]


def test_deleting_an_alert_channel_keeps_the_other_channels(store: Store):
    for name in ("dev", "ops"):
        store.put_alert_channel(name, SLACK, "warning", "", "ann")
    assert store.delete_alert_channel("dev")
    assert [store.alert_destination(name) for name in ("dev", "ops")] == [None, SLACK]


def test_alerts_cannot_be_postponed_beyond_the_maximum_delay(store: Store, bed: Bed):
    store.put_alert_channel("ops", SLACK, "warning", "", "ann")
    state = store.claim_alert_channel("ops", TOKEN, MINUTE)
    assert state is not None
    store.save_alert_state("ops", TOKEN, state, DAY)

    bed.advance(MAX_DELAY_US - SECOND)
    assert store.claim_alert_channel("ops", IDS.session(), MINUTE) is None
    bed.advance(SECOND)
    assert store.claim_alert_channel("ops", IDS.session(), MINUTE) == state


def test_token_list_includes_used_sign_in_links_but_not_unused_ones(store: Store):
    for name in ("used", "unused"):
        add(store, name, "link")
    store.redeem_link("hash of used", "visit", "csrf", DAY)
    assert [row.id for row in store.tokens()] == ["used"]


def test_sign_in_is_invalid_if_its_token_has_just_been_revoked(store: Store):
    add(store)
    store.revoke_token("t1", "bob")
    store.open_visit("visit", "t1", "csrf", DAY)
    assert store.find_visit("visit") is None


def test_audit_entries_about_one_queue_can_be_filtered_and_paged(store: Store):
    entries = IDS.jobs(4)
    actions = (("pause", "mail"), ("resume", "mail"), ("pause", "images"), ("pause", "mail"))
    for entry, (act, subject) in zip(entries, actions, strict=True):
        store.begin_audit(entry, "ann", "admin", "web", act, subject, "{}", "")

    assert [row.id for row in store.audits(subject="mail", act="pause")] == [entries[3], entries[0]]
    assert [row.id for row in store.audits(subject="mail", before=entries[3])] == [entries[1], entries[0]]
