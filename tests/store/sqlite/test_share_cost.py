"""SQLite finds a free queue position quickly, even if there are more tenants than position offsets."""

# This test uses a private attribute because no public method exposes the work of a connection.
# pyright: reportPrivateUsage=false

from contextlib import closing
from typing import Any

import pytest

from relet.job.job import Options
from relet.store.open import open_store
from tests.store.helpers import Worker, new, put

OFFSETS = 16


def steps_for_one_more_tenant(tenants: int) -> int:
    """Return the steps of SQLite's virtual machine for one enqueue, if this many other tenants have a ready job."""
    steps: list[None] = []
    with closing(open_store("sqlite:///:memory:")) as store:
        put(store, *(new(options=Options(fair=str(tenant))) for tenant in range(tenants)))
        db: Any = store._db  # type: ignore[attr-defined]  # the SQLite store has this attribute
        with db.long_transaction() as tx:
            tx.connection.set_progress_handler(lambda: bool(steps.append(None)), 1)
            put(store, new(options=Options(fair="late")))
            store.resolve_dependencies(10)
            tx.connection.set_progress_handler(None, 1)
        assert len(Worker(store).claim(1000)) == tenants + 1
    return len(steps)


def test_enqueue_stays_fast_as_the_number_of_tenants_grows(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("relet.store.limits.shares.MAX_SALT", OFFSETS)

    assert steps_for_one_more_tenant(20 * OFFSETS) < 3 * steps_for_one_more_tenant(2 * OFFSETS)
