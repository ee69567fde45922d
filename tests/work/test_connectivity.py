"""Test reporting of store connectivity: one event a second during an outage, and one event on recovery."""

from contextvars import Context
from typing import Any

import pytest

from relet.clock import ManualClock
from relet.errors import Contended, OutcomeUnknown, StoreError, StoreFull, StoreUnavailable
from relet.runtime.events import silent
from relet.store.connections.connectivity import Connectivity
from relet.work.connection import WorkerConnection
from tests.support.units import MS, SECOND
from tests.work.conftest import Sandbox


class Monitor:
    def __init__(self) -> None:
        self.clock = ManualClock()
        self.emitted: list[tuple[str, dict[str, Any]]] = []
        self.connectivity = Connectivity(self.clock, lambda event, /, **fields: self.emitted.append((event, fields)))

    def events(self) -> list[str]:
        return [event for event, _ in self.emitted]


@pytest.fixture
def monitor() -> Monitor:
    return Monitor()


def test_connection_failures_emit_one_event_per_second(monitor: Monitor) -> None:
    for _ in range(30):
        for error in (StoreUnavailable("a"), Contended("c")):
            assert monitor.connectivity.record_failure(error)
        monitor.clock.advance(100 * MS)
    assert monitor.events() == ["store.unavailable"] * 3
    assert [fields.get("more_failed") for _, fields in monitor.emitted] == [None, 19, 19]


def test_lost_reply_from_the_store_emits_a_different_event_than_an_unreachable_store(monitor: Monitor) -> None:
    for _ in range(3):
        monitor.connectivity.record_failure(OutcomeUnknown("b"))
        monitor.connectivity.record_failure(StoreUnavailable("a"))
    assert monitor.events() == ["store.unknown", "store.unavailable"]


def test_recovery_is_reported_once_with_outage_duration(monitor: Monitor) -> None:
    monitor.connectivity.record_success(monitor.connectivity.failure_count)
    monitor.connectivity.record_failure(StoreUnavailable("a"))
    monitor.clock.advance(2 * SECOND)
    for _ in range(3):
        monitor.connectivity.record_success(monitor.connectivity.failure_count)
    assert monitor.events() == ["store.unavailable", "store.back"]
    assert monitor.emitted[1][1] == {"after": "2.0s"}


def test_two_quick_connection_failures_are_reported_as_one_outage_and_one_recovery(monitor: Monitor) -> None:
    monitor.connectivity.record_failure(StoreUnavailable("one connection"))
    monitor.connectivity.record_success(monitor.connectivity.failure_count)
    monitor.connectivity.record_failure(StoreUnavailable("another one, a moment later"))
    monitor.connectivity.record_success(monitor.connectivity.failure_count)
    assert monitor.events() == ["store.unavailable", "store.back"]


@pytest.mark.parametrize("error", [StoreFull("x"), StoreError("x"), ValueError("x")])
def test_errors_unrelated_to_the_connection_are_not_reported_as_an_outage(monitor: Monitor, error: Exception) -> None:
    assert not monitor.connectivity.record_failure(error)
    assert monitor.events() == []


def test_successful_call_that_began_before_an_outage_does_not_count_as_recovery(monitor: Monitor) -> None:
    asked = monitor.connectivity.failure_count
    monitor.connectivity.record_failure(StoreUnavailable("a"))
    monitor.connectivity.record_success(asked)
    assert monitor.events() == ["store.unavailable"]


def test_only_a_write_shows_that_a_locked_file_is_back(monitor: Monitor, sandbox: Sandbox) -> None:
    monitor.connectivity.record_failure(Contended("locked"))
    connection = WorkerConnection(lambda: sandbox.store, monitor.connectivity, silent)
    Context().run(lambda: connection.store)  # Opening it marks the context as a worker's.
    connection.answered(has_written=False)
    assert monitor.events() == ["store.unavailable"]
    connection.answered(has_written=True)
    assert monitor.events() == ["store.unavailable", "store.back"]
