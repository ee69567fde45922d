"""The alerts and the Grafana dashboard stay correct when several servers report the same metrics, or a
counter resets.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.programs import require_program

DEPLOY = Path(__file__).parents[2] / "deploy"
RULES = DEPLOY / "prometheus" / "relet.rules.yml"


def expressions() -> Iterator[str]:
    """Yield every PromQL expression of the alerts and the dashboard."""
    dashboard = json.loads((DEPLOY / "grafana" / "relet.json").read_text("utf-8"))
    yield from (target["expr"] for panel in dashboard["panels"] for target in panel["targets"])
    yield from (rule["expr"] for group in yaml.safe_load(RULES.read_text("utf-8"))["groups"] for rule in group["rules"])


def aggregated_by(expression: str, place: int) -> str:
    """Return the innermost aggregation around this position of an expression, or "" if there is none."""
    depth = 0
    for at in range(place - 1, -1, -1):
        depth += {")": 1, "(": -1}.get(expression[at], 0)
        if depth < 0:
            depth = 0
            found = re.search(r"\b(sum|min|max|avg|count|topk|absent)(?: by \([^()]*\))? ?$", expression[:at])
            if found:
                return found[1]
    return ""


@pytest.mark.slow
@pytest.mark.parametrize("expression", list(expressions()))
def test_alert_rules_do_not_double_count_metrics_from_several_web_servers(expression: str) -> None:
    asked = list(re.finditer(r"\brelet_\w+", expression))
    assert asked
    assert {aggregated_by(expression, one.start()) for one in asked} <= {"max", "min", "absent"}


def alerts(folder: Path, series: dict[str, str], name: str, at: str) -> list[dict[str, Any]]:
    """Return the alerts of this name that promtool finds firing at that time.

    The values of a series are a minute apart.
    """
    told = [{"series": one, "values": values} for one, values in series.items()]
    wanted: dict[str, Any] = {"eval_time": at, "alertname": name, "exp_alerts": []}
    test: dict[str, Any] = {
        "rule_files": [str(RULES)],
        "tests": [{"interval": "1m", "input_series": told, "alert_rule_test": [wanted]}],
    }
    (folder / "test.yml").write_text(yaml.safe_dump(test), "utf-8")
    found = subprocess.run(
        [require_program("promtool"), "test", "rules", folder / "test.yml"], check=False, capture_output=True, text=True
    )
    said = found.stdout + found.stderr
    assert found.returncode == 0 or "got:[" in said, said
    return [] if found.returncode == 0 else [{"said": said}]


GONE = 'relet_reclaims_total{instance="%s"}'


@pytest.mark.system
def test_alert_does_not_overcount_dead_workers(
    tmp_path: Path,
) -> None:
    two = {GONE % "a": "500x5 502x20", GONE % "b": "500x5 502x20"}
    assert not alerts(tmp_path, two, "ReletWorkersDie", "12m"), "two workers are no four"
    assert not alerts(tmp_path, {GONE % "a": "500x5 499x20"}, "ReletWorkersDie", "12m")


@pytest.mark.system
def test_worker_death_alert_fires_when_several_workers_die(tmp_path: Path) -> None:
    assert alerts(tmp_path, {GONE % "a": "500x5 504x20"}, "ReletWorkersDie", "12m")
    assert alerts(tmp_path, {GONE % "a": "500x5 400x2 404x20"}, "ReletWorkersDie", "12m"), "also after a fall"


@pytest.mark.system
@pytest.mark.parametrize(
    ("name", "series", "values"),
    [
        ("ReletScheduleDisabled", 'relet_schedule_disabled{schedule="backup"}', "0x5 1x9"),
        ("ReletScheduleFails", 'relet_schedule_failures{schedule="backup"}', "0x5 1x9"),
        ("ReletScheduleOverdue", 'relet_schedule_overdue_seconds{schedule="backup"}', "1x5 60+60x9"),
        ("ReletLinesBlocked", "relet_lines_blocked", "0x5 2x9"),
        ("ReletUndoFailed", "relet_undos_failed", "0x5 1x9"),
        ("ReletFlowsHeld", "relet_flows_held", "0x5 1x9"),
        ("ReletWorkIsLate", 'relet_problem{kind="backlog",severity="warning"}', "_x5 1x9"),
        ("ReletJobsFail", 'relet_problem{kind="jobs_failing",subject="sms/5f0c2a9b",severity="warning"}', "_x5 1x9"),
        ("ReletJobsExpire", 'relet_problem{kind="jobs_failing",subject="sms/expired",severity="warning"}', "_x5 1x9"),
        ("ReletCriticalProblem", 'relet_problem{kind="key_missing",severity="critical"}', "_x5 1x9"),
    ],
)
def test_alert_rule_fires_only_after_work_gets_stuck(tmp_path: Path, name: str, series: str, values: str) -> None:
    assert not alerts(tmp_path, {series: values}, name, "4m")
    assert alerts(tmp_path, {series: values}, name, "12m")
