"""In every maintenance task, an item that fails is isolated and reported, and the other items proceed."""

import importlib
import inspect
import pkgutil

import pytest

import relet.maintain
from relet.maintain.admin import MarkRelease
from relet.maintain.alerts import SendAlerts
from relet.maintain.metrics import PublishCounts
from relet.maintain.missing_keys import ReportMissingKeys
from relet.maintain.node_health import RecordNodeHealth
from relet.maintain.pending_check import PendingCheck
from relet.maintain.standby import AcquireSeat
from relet.work.loop_watch import ReportBlockedLoop
from tests.maintain.rig import Rig
from tests.maintain.scenarios import SCENARIOS, Scenario
from tests.support.units import MINUTE

WITHOUT_ITEMS = {
    PendingCheck: "It runs one statement that only reads.",
    ReportMissingKeys: "It only reads.",
    SendAlerts: "It only reads. Its own thread sends, and records a failure with the channel.",
    RecordNodeHealth: "It writes only the time of one check.",
    PublishCounts: "It updates only the row of this worker's session.",
    ReportBlockedLoop: "It writes only the one report of this worker.",
    AcquireSeat: "It updates only the one seat of this worker.",
    MarkRelease: "It writes only the one release of this worker.",
}


@pytest.mark.slow
@pytest.mark.parametrize(("task_class", "scenario"), SCENARIOS, ids=[function.__name__ for _, function in SCENARIOS])
def test_maintenance_skips_a_failing_item_until_it_is_repaired(rig: Rig, task_class: type, scenario: Scenario):
    """The item is reported once."""
    task, items, left = scenario(rig)
    assert type(task) is task_class

    def count_left() -> int:
        return rig.count(left) if isinstance(left, str) else left()

    def run_for_some_minutes() -> None:
        for _ in range(4):  # some tasks check only one page in each run
            rig.run_until_idle(task)
            rig.advance(MINUTE)

    assert count_left() > 1
    run_for_some_minutes()
    assert rig.named("chore.failed") == []
    assert (count_left(), rig.failed_items()) == (1, items)
    for report in rig.named("maintenance.item_failed"):
        assert report["name"] == task.name
        assert report["error"]
        assert "Traceback" in report["stack"]

    rig.repair()
    run_for_some_minutes()
    assert (count_left(), rig.failed_items(), rig.named("chore.failed")) == (0, items, [])


def test_failure_scenarios_cover_every_maintenance_task_that_needs_one():
    names = [module.name for module in pkgutil.walk_packages(relet.maintain.__path__, "relet.maintain.")]
    modules = [
        importlib.import_module(name) for name in (*names, "relet.work.maintenance", "relet.web.remote.maintenance")
    ]
    classes = {found for module in modules for _, found in inspect.getmembers(module, inspect.isclass)}
    tasks = {found for found in classes if hasattr(found, "run") and isinstance(getattr(found, "name", None), str)}

    assert tasks == {task for task, _ in SCENARIOS} | WITHOUT_ITEMS.keys()
