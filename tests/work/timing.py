"""Leases and timeouts for tests of real workers, which must also pass when a busy machine stalls for some seconds."""

from relet.runtime.clock import SystemClock
from relet.work.worker import Worker
from tests.support.units import DAY
from tests.support.waiting import until

SHORT_LEASE_S = 6
SHORT_LEASE = {"lease": f"{SHORT_LEASE_S}s", "heartbeat": "250ms"}
"""Settings for a test that has to wait for a whole lease. The frequent renewals let it survive a stall of 5 seconds."""
SHORT_LEASE_FLAGS = tuple(word for name, value in SHORT_LEASE.items() for word in (f"--{name}", value))

BUSY_HEARTBEAT = {"lease": "60s", "heartbeat": "250ms"}
"""Settings for a test that needs renewals, but no lease that can expire."""


def expire_timeouts(worker: Worker) -> None:
    """Let the timeouts of the running jobs expire now, so that a test can first wait until its task is ready."""
    runner = worker._runner
    until(lambda: runner.timers)
    runner.sweep(SystemClock().steady() + DAY)
