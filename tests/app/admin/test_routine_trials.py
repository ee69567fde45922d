"""Test the trial runs of a routine that its default failure limit has disabled."""

from __future__ import annotations

from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any

import pytest

from relet import App, Context
from relet.errors import Refused
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import BedHarness, bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres"]
pytestmark = postgres_in_ci


class Partner:
    """A service that fails until the test repairs it, and notes the time of each call."""

    def __init__(self, app: App, **options: Any) -> None:
        self.is_broken = True
        self.calls: list[datetime] = []
        self.causes: list[str] = []

        @app.routine(name="sync", retry=1, **options)
        def sync(ctx: Context) -> None:
            assert ctx.fire is not None
            self.calls.append(ctx.fire.at)
            self.causes.append(ctx.fire.cause)
            if self.is_broken:
                raise OSError("500 Internal Server Error")

        self.routine = app.routines["sync"]

    def gaps(self) -> list[int]:
        """Return the minutes between the calls."""
        return [round((after - before) / timedelta(minutes=1)) for before, after in pairwise(self.calls)]


@pytest.fixture
def app() -> App:
    return App("sqlite:///:memory:")


def play_until_disabled(t: Harness, partner: Partner, step: str) -> None:
    while partner.routine.status().enabled:
        t.play(step)


@pytest.mark.slow
def test_failing_scheduled_task_is_retried_at_growing_intervals_of_a_few_minutes_until_it_succeeds(
    app: App, bed: Bed
) -> None:
    partner = Partner(app, cron="* * * * *")
    with BedHarness(app, bed) as t:
        t.play("20m")
        assert partner.gaps() == [1, 1, 1, 1, 1, 2, 4, 4, 4]
        assert partner.causes == ["due"] * 5 + ["trial after failures"] * 5
        status = partner.routine.status()
        assert (status.state, status.next_trial_at) == ("disabled", partner.calls[-1] + timedelta(minutes=4))
        assert "tries again at" in " ".join(partner.routine.why())
        partner.is_broken = False
        t.play("8m")
        status = partner.routine.status()
    assert (status.state, status.consecutive_failures, status.next_trial_at) == ("idle", 0, None)
    assert set(partner.gaps()[10:]) == {1}


def test_failing_daily_task_runs_only_at_its_due_times(app: App, bed: Bed) -> None:
    partner = Partner(app, cron="0 3 * * *")
    with BedHarness(app, bed) as t:
        t.play("7d")
        assert not partner.routine.status().enabled
        partner.is_broken = False
        t.play("2d")
        assert partner.routine.status().enabled
    assert partner.gaps() == [24 * 60] * 8


@pytest.mark.parametrize("limit", [2, 5])
def test_periodic_task_stays_disabled_after_reaching_max_consecutive_failures(app: App, bed: Bed, limit: int) -> None:
    partner = Partner(app, every="1m", max_consecutive_failures=limit)
    with BedHarness(app, bed) as t:
        t.play("10m")
        partner.is_broken = False
        t.play("3h")
        assert len(partner.calls) == limit
        partner.routine.trigger(force=True)
        t.play("3h")
        assert (partner.routine.status().state, len(partner.calls)) == ("disabled", limit + 1)


@pytest.mark.parametrize("by", ["ada", "relet"])
def test_failing_scheduled_task_is_no_longer_retried_after_an_operator_disables_it(app: App, bed: Bed, by: str) -> None:
    partner = Partner(app, every="1m")
    with BedHarness(app, bed) as t:
        play_until_disabled(t, partner, "30s")
        partner.routine.disable("broken for good", by=by)
        t.play("3h")
    assert len(partner.calls) == 5


@pytest.mark.slow
def test_failing_scheduled_task_is_not_retried_while_it_is_paused(app: App, bed: Bed) -> None:
    partner = Partner(app, cron="0 3 * * *")
    with BedHarness(app, bed) as t:
        play_until_disabled(t, partner, "50m")
        partner.routine.pause()
        t.play("27h")
        partner.routine.resume()
        t.play("3h")
        assert len(partner.calls) == 5
        t.play("1d")
    assert len(partner.calls) == 6


def test_failing_scheduled_task_is_not_retried_while_its_queue_is_closed(app: App, bed: Bed) -> None:
    partner = Partner(app, every="1m", queue="partners")
    with BedHarness(app, bed) as t:
        play_until_disabled(t, partner, "30s")
        app.queues["partners"].drain()
        t.play("10m")
        assert len(partner.calls) == 5
        app.queues["partners"].resume()
        t.play("1m")
    assert len(partner.calls) == 6


def test_manually_triggered_task_is_disabled_for_a_while_after_repeated_failures(app: App, bed: Bed) -> None:
    partner = Partner(app)
    with BedHarness(app, bed) as t:
        for _ in range(5):
            partner.routine.trigger()
            t.play("1s")
        with pytest.raises(Refused, match="disabled"):
            partner.routine.trigger()
        t.play("3h")
        assert len(partner.calls) == 5
        partner.is_broken = False
        partner.routine.trigger()
        t.play("1s")
        assert partner.routine.status().enabled


@pytest.mark.slow
def test_all_replicas_of_a_continuous_task_restart_when_it_recovers_from_failures(app: App, bed: Bed) -> None:
    partner = Partner(app, continuous=True, replicas=2, idle="10s")
    with BedHarness(app, bed) as t:
        play_until_disabled(t, partner, "1s")
        failed = len(partner.calls)
        t.play("150s")  # The sixth failure, that of the other replica, has doubled the wait.
        assert len(partner.calls) == failed + 1
        partner.is_broken = False
        t.play("5m")
        assert partner.routine.status().enabled
    assert partner.calls[-1] - partner.calls[-2] == timedelta(microseconds=1)  # Both replicas were started together.


def test_disabled_schedule_has_only_one_recovery_job_pending_at_a_time(app: App, bed: Bed) -> None:
    partner = Partner(app, every="1m", queue="partners")
    with BedHarness(app, bed) as t:
        play_until_disabled(t, partner, "30s")
        app.queues["partners"].pause()
        t.play("10m")
        assert [job.state for job in app.jobs.list() if job.state != "dead"] == ["ready"]
