"""Only the holder of a bulk action's lease changes it, and only finished bulk actions are pruned."""

import pytest

from relet.clock import DAY, SECOND
from relet.store.port.admin import BulkItem, BulkRow
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS

LEASE_US = 30 * SECOND
FIRST, SECOND_HOLDER = IDS.session(), IDS.session()


def leased(store: Store, token: bytes = FIRST) -> BulkRow:
    """Create a bulk action and take its lease."""
    action = IDS.job()
    store.begin_bulk(action, "{}", "ann")
    row = store.lease_bulk(action, token, LEASE_US)
    assert row is not None
    return row


def items(count: int = 1) -> list[BulkItem]:
    return [BulkItem(job_id, "pending", "[]") for job_id in IDS.jobs(count)]


def passes_fence(store: Store, row: BulkRow, token: bytes) -> bool:
    with store.fence_bulk(row, token) as record:
        return record is not None


def current(store: Store, row: BulkRow) -> BulkRow:
    (found,) = store.insights.bulk_actions(1, row.id)
    return found


def test_a_second_process_cannot_take_over_a_bulk_action_until_the_lease_of_the_first_expires(bed: Bed, store: Store):
    row = leased(store)
    bed.advance(LEASE_US - 1)
    assert store.lease_bulk(row.id, SECOND_HOLDER, LEASE_US) is None
    bed.advance(1)
    assert store.lease_bulk(row.id, SECOND_HOLDER, LEASE_US) is not None


def test_large_backward_clock_jump_expires_the_lease_on_a_bulk_action(bed: Bed, store: Store):
    row = leased(store)
    bed.jump(-LEASE_US + SECOND)
    assert store.lease_bulk(row.id, SECOND_HOLDER, LEASE_US) is None
    bed.jump(-2 * SECOND)
    assert store.lease_bulk(row.id, SECOND_HOLDER, LEASE_US) is not None


def test_finished_bulk_action_cannot_run_again_but_can_be_undone(store: Store):
    row = leased(store)
    store.settle_bulk(row, FIRST, (), "done")
    assert store.lease_bulk(row.id, FIRST, LEASE_US) is None
    assert store.move_bulk(row.id, ["done"], "undoing")
    assert store.lease_bulk(row.id, FIRST, LEASE_US) is not None


def test_a_process_that_lost_the_lease_on_a_bulk_action_may_no_longer_write(bed: Bed, store: Store):
    row = leased(store)
    bed.advance(LEASE_US)
    store.lease_bulk(row.id, SECOND_HOLDER, LEASE_US)
    leased(store, FIRST)  # The same token on another action must not count.
    assert (passes_fence(store, row, FIRST), passes_fence(store, row, SECOND_HOLDER)) == (False, True)


@pytest.mark.parametrize("state", ["stopped", "undoing"])
def test_worker_cannot_continue_a_bulk_action_that_was_stopped_or_undone(store: Store, state: str):
    row = leased(store)
    assert passes_fence(store, row, FIRST)
    assert store.move_bulk(row.id, ["selecting"], state)
    assert not passes_fence(store, row, FIRST)


def test_a_process_that_lost_the_lease_on_a_bulk_action_cannot_save_progress(bed: Bed, store: Store):
    row = leased(store)
    bed.advance(LEASE_US)
    store.lease_bulk(row.id, SECOND_HOLDER, LEASE_US)
    store.settle_bulk(row._replace(position="late"), FIRST, items(), "running")
    assert (current(store, row), store.insights.bulk_counts(row.id)) == (row, {})
    assert passes_fence(store, row, SECOND_HOLDER)


def test_saving_progress_does_not_restart_a_bulk_action_that_was_stopped_meanwhile(store: Store):
    row, other = leased(store), leased(store)
    store.move_bulk(row.id, ["selecting"], "stopped")
    store.settle_bulk(row, FIRST, (), "running")
    assert (current(store, row).state, store.insights.open_bulk_actions()) == ("stopped", [other.id])
    assert passes_fence(store, other, FIRST)


def test_starting_the_same_bulk_action_again_keeps_its_progress(store: Store):
    row = leased(store)
    store.settle_bulk(row._replace(position="half"), FIRST, items(), "running")
    store.begin_bulk(row.id, "{}", "bob")
    assert current(store, row) == row._replace(position="half", state="running")


def test_cleanup_deletes_only_bulk_actions_that_finished_long_enough_ago(bed: Bed, store: Store):
    old, recent, running, undoing = rows = [leased(store) for _ in range(4)]
    shared_items = items(2)
    for row, state in zip(rows, ("done", "running", "running", "done"), strict=True):
        store.settle_bulk(row, FIRST, shared_items, state)
    bed.advance(2 * DAY)
    store.move_bulk(recent.id, ["running"], "done")
    store.move_bulk(undoing.id, ["done"], "undoing")

    assert [store.prune_admin(DAY, 10) for _ in range(2)] == [True, False]

    kept = {row.id: store.insights.bulk_counts(row.id) for row in store.insights.bulk_actions(10)}
    assert kept == {row.id: {"pending": 2} for row in (recent, running, undoing)}
    assert store.insights.bulk_counts(old.id) == {}


def test_cleanup_deletes_a_bulk_action_only_after_deleting_its_list_of_jobs(bed: Bed, store: Store):
    row = leased(store)
    store.settle_bulk(row, FIRST, items(3), "done")
    bed.advance(2 * DAY)
    store.prune_admin(DAY, 2)
    assert (current(store, row).state, store.insights.bulk_counts(row.id)) == ("done", {"pending": 1})
    store.prune_admin(DAY, 2)
    assert (store.insights.bulk_actions(10), store.insights.bulk_counts(row.id)) == ([], {})
