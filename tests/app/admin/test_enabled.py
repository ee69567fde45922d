"""A changed `enabled=` applies to routines and schedules, without overruling an operator."""

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from relet import App
from relet.maintain.schedules import report_declared_schedules
from relet.testing import relet_test
from tests.store.beds import Bed
from tests.work.flows.conftest import BedHarness, bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres"]

OPTIONS = {"True": {"enabled": True}, "False": {"enabled": False}, "omitted": {}}


def digest() -> None: ...


@pytest.mark.parametrize("kind", ["routines", "schedules"])
@pytest.mark.parametrize(
    ("history", "runs", "differs"),
    [
        ("True False", False, False),
        ("omitted False", False, False),
        ("False True", True, False),
        ("True False True", True, False),
        ("False omitted", False, "routines"),
        ("False omitted True", True, False),
        ("False enable False", True, True),
        ("False enable omitted False", False, False),
        ("omitted disable omitted", False, False),
        ("True disable False True", False, True),
        ("False disable True", False, True),
        ("False pause True", False, False),
    ],
)
@postgres_in_ci
def test_only_a_changed_value_applies(bed: Bed, kind: str, history: str, runs: bool, differs: bool | str) -> None:
    app = App("sqlite:///:memory:")
    task = app.task(digest)
    with BedHarness(app, bed) as t:
        for step in history.split():
            if step not in OPTIONS:
                getattr(getattr(app, kind)["digest"], step)()
            elif kind == "schedules":
                app.schedules.upsert("digest", task.call(), every="1m", **OPTIONS[step])
            else:
                app.routine(every="1m", **OPTIONS[step])(digest)
                BedHarness(app, bed).close()  # It declares the routine, as a starting worker does.
        t.advance("61s")
        assert bool(t.fire()) == runs
        levels = [finding.level for finding in app.doctor().findings if "enabled=" in finding.found]
        assert levels == (["note"] if differs in (True, kind) else [])


@postgres_in_ci
def test_disabling_ends_the_trials_of_a_failing_routine(bed: Bed) -> None:
    def deploy(enabled: bool) -> BedHarness:
        app = App("sqlite:///:memory:")
        app.routine(name="sync", every="1m", retry=1, enabled=enabled)(lambda: 1 / 0)
        return BedHarness(app, bed)

    with deploy(enabled=True) as t:
        t.play("6m")
        assert t.app.routines["sync"].status().next_trial_at is not None
    with deploy(enabled=False) as t:
        assert t.play("10m") == 0


@pytest.mark.parametrize("first", OPTIONS)
def test_rollback_in_a_test_undoes_the_change(first: str) -> None:
    app = App("sqlite:///:memory:")
    call = app.task(digest).call()
    with relet_test(app), Session(create_engine("sqlite://")) as session:
        schedule = app.schedules.upsert("digest", call, every="1m", **OPTIONS[first])
        before = schedule.status().enabled
        app.schedules.upsert("digest", call, every="1m", enabled=not before, tx=session)
        assert schedule.status().enabled != before
        session.rollback()
        assert schedule.status().enabled == before
        session.get_bind().dispose()


@postgres_in_ci
def test_worker_with_other_code_logs_its_change_and_the_doctor_names_the_routine(bed: Bed) -> None:
    def app_with(option: str) -> App:
        app = App("sqlite:///:memory:")
        app.routine(every="1m", **OPTIONS[option])(digest)
        return app

    def start_worker(option: str) -> list[str]:
        events = []
        declared = t._store.declare_schedules([*app_with(option)._declared_schedules.values()], "worker")
        report_declared_schedules(declared, lambda event, **fields: events.append(fields.get("state", event)))
        return events

    with BedHarness(app_with("True"), bed) as t:
        assert (start_worker("False"), start_worker("False")) == (["disabled"], [])
        assert any("routine digest is disabled" in finding.found for finding in t.app.doctor().findings)
        assert (start_worker("omitted"), start_worker("True")) == (["schedule.left_disabled"], ["enabled"])
