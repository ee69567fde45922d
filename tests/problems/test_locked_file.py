"""`relet status`, `relet health` and `relet leases` agree about a worker that cannot get SQLite's write lock."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from relet.cli.admin.workers import lease_left
from relet.operations.doctor.health import health_of
from relet.rules.monitoring.health import Rules
from relet.testing.manual_worker import ManualWorker
from tests.problems.incidents import Shop
from tests.store.beds import Bed
from tests.support.units import SECOND

pytestmark = pytest.mark.parametrize("engine", ["file"])

LEASE_US = 6 * SECOND
LOCKED = "worker test is alive but cannot write, because a transaction keeps the SQLite file locked"


@pytest.fixture
def shop(bed: Bed) -> Iterator[Shop]:
    """Provide a shop whose only worker has a short lease, and runs a job."""
    with closing(Shop(bed)) as made:
        made.stop_worker()
        made.worker.close()
        made.worker = ManualWorker(bed.open, made.ids.session(), made.app.tasks, made.clock, LEASE_US, ())
        made.add()
        assert made.worker.claim(["work"])
        yield made


def wait_for_lock(shop: Shop, us: int) -> None:
    shop.advance(us)
    assert shop.store.extend_lease_in_file(shop.worker.session_id, LEASE_US)


def test_health_fails_as_soon_as_the_lock_is_critical(shop: Shop):
    shop.store.evaluate_health(Rules())
    for wait_us, severity, because in ((3 * LEASE_US, "warning", ""), (SECOND, "critical", LOCKED)):
        wait_for_lock(shop, wait_us)
        assert [problem.severity for problem in shop.problems() if problem.what == LOCKED] == [severity]
        health = health_of(shop.store, Rules())
        assert [(one.healthy, one.because) for one in (health, *health.workers)] == [(not because, because)] * 2


def test_health_does_not_blame_a_missing_worker_if_the_lock_came_before_its_first_check(shop: Shop):
    wait_for_lock(shop, LEASE_US + SECOND)
    assert health_of(shop.store, Rules()).because == LOCKED


def test_lease_shows_the_lock_instead_of_the_time_since_its_end(shop: Shop):
    def shown() -> list[str]:
        return [lease_left(lease, shop.store.now()) for lease in shop.app.leases.list()]

    assert shown() == ["in 6s"]
    wait_for_lock(shop, 100 * SECOND)
    assert shown() == ["locked out"]
    shop.advance(LEASE_US + SECOND)
    assert shown() == ["lapsed"]
