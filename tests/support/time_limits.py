"""Raises the time limits of operations, for tests that run them on the real clock."""

from collections.abc import Iterator

import pytest

from relet.clock import SECOND

TIME_LIMITS = (
    "operations.bulk_actions.FOREGROUND_TIME_US",
    "operations.bulk_actions.PREVIEW_TIME_LIMIT_US",
    "operations.customers.COUNT_TIME_LIMIT_US",
    "operations.jobs.SCAN_TIME_LIMIT_US",
    "operations.keys.REQUEST_TIME_LIMIT_US",
    "web.request_pool.DEFAULT_TIMEOUT_US",
    "web.pages.exports.TIME_BUDGET_US",
    "web.pages.job.TIME_LIMIT_US",
    "web.pages.page.PANEL_TIMEOUT_US",
    "web.perform.WRITE_TIMEOUT_US",
    "web.perform.BULK_TIME_BUDGET_US",
    "web.probes.READY_WITHIN_US",
)
"""The time limits after which a call or a request returns a partial result or fails."""


@pytest.fixture(scope="module", autouse=True)
def generous_time_limits() -> Iterator[None]:
    """Raise these time limits, so that a busy machine cannot change a result.

    A test of a limit sets that limit itself.
    """
    with pytest.MonkeyPatch.context() as patch:
        for budget in TIME_LIMITS:
            patch.setattr(f"relet.{budget}", 100 * SECOND)
        yield
