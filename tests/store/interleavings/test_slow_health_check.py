"""Run a slow health evaluation, as with thousands of queues.

This test uses PostgreSQL, whose clocks keep advancing within a transaction.
"""

import pytest

from relet.rules.monitoring.health import Rules
from relet.runtime.clock import SECOND
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.interleavings.stepping import Stepper


@pytest.fixture
def engine() -> str:
    return "postgres"


def test_slow_health_check_records_the_time_at_which_it_started(bed: Bed, store: Store, other: Store):
    began = other.now()
    Stepper(store).at(3, lambda: bed.advance(3 * SECOND))

    store.evaluate_health(Rules())

    assert other.now() == began + 3 * SECOND
    assert other.insights.health_report(Rules()).looked_at == began
