"""Test the sweep, with which a burst worker runs all maintenance once before it exits."""

from relet.errors import StoreUnavailable
from relet.maintain.reclaim import Reclaim
from relet.store.port.store import Store
from tests.maintain.rig import Rig
from tests.support.units import HOUR, SECOND
from tests.support.waiting import WAIT_SECONDS


class Unreliable:
    """A maintenance task that fails for as long as the database is down."""

    name, every_us, is_down = Reclaim.name, HOUR, True

    def run(self, store: Store) -> None:
        if self.is_down:
            raise StoreUnavailable("The database is down.")


def test_maintenance_stops_reporting_a_failure_once_the_failed_task_succeeds(rig: Rig) -> None:
    task = Unreliable()
    runner = rig.runner(task)
    runner.start()
    try:
        assert runner.sweep().result(WAIT_SECONDS).failed
        task.is_down = False
        assert not runner.sweep().result(WAIT_SECONDS).failed
    finally:
        runner.finish(30 * SECOND)
