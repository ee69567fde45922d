"""Test the decisions that a node derives from node reports, clock readings and writer queue tickets."""

import pytest

from relet.clock import HOUR, SECOND, ManualClock
from relet.store.cluster.etcd import KeyEvent, KeyValue
from relet.store.cluster.etcd_log import KEEP_BYTES, NodeReport, is_outvoted, trim_point
from relet.store.cluster.etcd_process import MemberVersions, Version, version_conflict
from relet.store.cluster.node.monitor import ClockWatch
from relet.store.cluster.node.state import WriterQueue


@pytest.mark.parametrize(("revisions", "small", "large"), [((5, 9, 7), 5, 7), ((9, 7), 0, 7), ((9,), 0, 0)])
def test_a_log_entry_is_kept_until_at_least_two_nodes_have_synced_it(
    revisions: tuple[int, ...], small: int, large: int
):
    reports = {node: NodeReport(1, revision) for node, revision in enumerate(revisions, 1)}
    assert (trim_point(reports, KEEP_BYTES), trim_point(reports, KEEP_BYTES + 1)) == (small, large)


@pytest.mark.parametrize(
    ("found", "outvoted"), [("1a 1a 1a", []), ("1a 1b 1a", [2]), ("1a 1b 1c", []), ("1a 1b", []), ("1a 2b 1a", [])]
)
def test_replica_counts_as_corrupt_only_if_both_other_replicas_contradict_it(found: str, outvoted: list[int]):
    """The other two must agree on one checksum for the same position in the log."""
    reports = {
        node: NodeReport(9, 9, compared=int(at), digest=digest) for node, (at, digest) in enumerate(found.split(), 1)
    }
    assert [node for node in reports if is_outvoted(node, reports)] == outvoted


def compare(watch: ClockWatch, *ahead: int) -> None:
    watch.compare({node: seconds * SECOND for node, seconds in enumerate(ahead, 2)}, watch.offset())


@pytest.mark.parametrize(
    ("ahead", "at_start", "once_confirmed"),
    [
        ((), False, True),
        ((0,), True, True),
        ((60,), False, True),
        ((9, 9), True, True),
        ((60, 0), True, True),
        ((60, 61), False, False),
        ((-60, -60), False, False),
        ((60, 600), False, True),
    ],
)
def test_node_keeps_trusting_its_clock_unless_both_other_nodes_disagree(
    ahead: tuple[int, ...], at_start: bool, once_confirmed: bool
):
    """One peer that agrees is enough to verify the clock."""
    watch = ClockWatch(ManualClock())
    compare(watch, *ahead)
    assert watch.is_trusted == at_start
    compare(watch, 0)
    compare(watch, *ahead)
    assert (watch.is_trusted, watch.error == "") == (once_confirmed, once_confirmed)


def test_node_stops_trusting_its_clock_after_the_clock_jumps():
    watch = ClockWatch(clock := ManualClock())
    compare(watch, 0)
    clock.advance(HOUR)
    assert watch.is_trusted
    clock.jump(HOUR)
    assert not watch.is_trusted
    compare(watch, -3600)
    assert watch.error == "has a clock that is more than 10 s ahead of node 2"


@pytest.mark.parametrize(
    ("program", "server", "cluster", "conflict"),
    [
        ((3, 7, 5), (), (), ""),
        ((3, 4, 22), (3, 4, 30), (3, 4, 0), ""),
        ((3, 5, 9), (3, 4, 23), (3, 4, 0), ""),
        ((3, 4, 23), (3, 5, 9), (3, 4, 0), ""),
        ((3, 7, 5), (3, 6, 11), (3, 6, 0), ""),
        ((3, 4, 23), (3, 5, 9), (3, 5, 0), "cannot be downgraded"),
        ((3, 6, 0), (3, 5, 30), (3, 4, 0), "one minor version at a time"),
        ((3, 7, 5), (3, 4, 23), (), "one minor version at a time"),
        ((4, 0, 0), (), (3, 7, 0), "one minor version at a time"),
        ((3, 6, 0), (3, 5, 25), (3, 5, 0), "3.5.26 or a later 3.5"),
        ((3, 7, 5), (3, 6, 10), (3, 6, 0), "3.6.11 or a later 3.6"),
    ],
)
def test_etcd_version_change_is_allowed_only_if_it_follows_the_etcd_upgrade_rules(
    program: Version, server: Version, cluster: Version, conflict: str
):
    found = version_conflict(program, MemberVersions(server, cluster))
    assert conflict in found if conflict else not found


def ticket(node: int, position: int) -> KeyValue:
    return KeyValue(b"line/%d/%d" % (node, position), b"1000", 1, position, position)


def test_processes_waiting_to_write_are_served_in_order_of_arrival():
    queue = WriterQueue(1, ManualClock())
    queue.reset([ticket(1, 4), ticket(2, 5), ticket(1, 6)], 6)
    queue.apply_event(KeyEvent(ticket(3, 2)))  # This is an old event that is delivered again.
    assert (queue.barrier(3), queue.barrier(6)) == (4, 5)
    queue.apply_event(KeyEvent(KeyValue(ticket(2, 5).key, mod_revision=7), "DELETE"))
    assert queue.barrier(7) == 8


def test_write_lock_is_timed_only_while_another_node_waits_for_it():
    queue = WriterQueue(1, clock := ManualClock())
    queue.apply_event(KeyEvent(ticket(2, 5)))
    assert queue.holder() is None
    clock.advance(SECOND)
    queue.apply_event(KeyEvent(ticket(3, 6)))
    assert queue.holder() == (2, SECOND, 1000, [ticket(2, 5)])
