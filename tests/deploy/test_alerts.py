"""The alerts and the Grafana dashboard stay correct when several servers report the same metrics, when one
Prometheus scrapes several stores, and when a counter resets.
"""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from string import Template

import pytest
import yaml

from tests.support.programs import require_program

DEPLOY = Path(__file__).parents[2] / "deploy"
RULES = DEPLOY / "prometheus" / "relet.rules.yml"
DASHBOARD = json.loads((DEPLOY / "grafana" / "relet.json").read_text("utf-8"))
PANEL_QUERIES = [target["expr"] for panel in DASHBOARD["panels"] for target in panel["targets"]]
ALERT_QUERIES = {
    rule["alert"]: rule["expr"]
    for group in yaml.safe_load(RULES.read_text("utf-8"))["groups"]
    for rule in group["rules"]
}


def aggregated_by(expression: str, place: int) -> str:
    """Return the innermost aggregation around this position of an expression, or "" if there is none."""
    depth = 0
    for at in range(place - 1, -1, -1):
        depth += {")": 1, "(": -1}.get(expression[at], 0)
        if depth < 0:
            depth = 0
            found = re.search(r"\b(sum|min|max|avg|count|topk|absent_over_time)(?: by \([^()]*\))? ?$", expression[:at])
            if found:
                return found[1]
    return ""


@pytest.mark.slow
@pytest.mark.parametrize("expression", [*PANEL_QUERIES, *ALERT_QUERIES.values()])
def test_alert_rules_do_not_double_count_metrics_from_several_web_servers(expression: str) -> None:
    asked = list(re.finditer(r"\brelet_\w+", expression))
    assert asked
    assert {aggregated_by(expression, one.start()) for one in asked} <= {"max", "min", "absent_over_time"}


def check_queries(folder: Path, series: dict[str, str], at: str, expected: dict[str, dict[str, float]]) -> None:
    """Assert with promtool that each query returns these values, by their labels, at that time.

    The values of a series are a minute apart.
    """
    checks = [
        {"expr": query, "eval_time": at, "exp_samples": [{"labels": key, "value": one} for key, one in values.items()]}
        for query, values in expected.items()
    ]
    inputs = [{"series": one, "values": values} for one, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    (folder / "test.yml").write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}), "utf-8")
    result = subprocess.run(
        [require_program("promtool"), "test", "rules", folder / "test.yml"], check=False, capture_output=True, text=True
    )
    assert result.returncode == 0, result.stdout + result.stderr


def check_alert(folder: Path, series: dict[str, str], name: str, at: str, *stores: str) -> None:
    """Assert that the alert fires once for each of the stores with these labels, and for no other."""
    query = f'count by (job, namespace) (ALERTS{{alertname="{name}",alertstate="firing"}})'
    check_queries(folder, series, at, {query: {f"{{{store}}}": 1 for store in stores}})


def scraped(store: str, series: dict[str, str]) -> dict[str, str]:
    """Return the series as Prometheus has them if two web servers of that store report them."""
    return {
        f'{name}{{instance="{server}",{store},{labels or "}"}': values
        for server in "ab"
        for one, values in series.items()
        for name, _, labels in [one.partition("{")]
    }


TWO_STORES = pytest.mark.parametrize(
    ("production", "staging"),
    [
        ('job="relet-web",namespace="production"', 'job="relet-web",namespace="staging"'),
        ('job="production"', 'job="staging"'),
    ],
    ids=["namespaces", "jobs"],
)
FAULTS = {
    "ReletNotHealthy": ("relet_healthy", "1x20", "1x5 0x15"),
    "ReletNoWorker": ('relet_workers{state="live"}', "1x20", "1x5 0x15"),
    "ReletNotScraped": ("relet_build_info", "1x20", "1x5 stale"),
    "ReletJobsWait": ('relet_queue_oldest_seconds{queue="mail"}', "0x20", "0x5 700x15"),
    "ReletWorkIsLate": ('relet_problem{kind="backlog",severity="warning"}', "_", "_x5 1x15"),
    "ReletJobsExpire": ('relet_problem{kind="jobs_failing",subject="sms/expired",severity="warning"}', "_", "_x5 1x15"),
    "ReletJobsFail": ('relet_problem{kind="jobs_failing",subject="sms/5f0c2a9b",severity="warning"}', "_", "_x5 1x15"),
    "ReletRunsFail": ('relet_jobs_total{queue="mail",outcome="failed"}', "0x20", "0x5 10+10x15"),
    "ReletDeadLetters": ('relet_dead_jobs{queue="mail"}', "0x20", "0x3 1x17"),
    "ReletWorkersDie": ("relet_reclaims_total", "500x20", "500x10 504x10"),
    "ReletLeasesLost": ("relet_leases_lost_total", "5x20", "5x10 6x10"),
    "ReletBreakerOpen": ('relet_breaker_state{name="smtp"}', "0x20", "0x5 2x15"),
    "ReletScheduleDisabled": ('relet_schedule_disabled{schedule="backup"}', "0x20", "0x5 1x15"),
    "ReletScheduleFails": ('relet_schedule_failures{schedule="report"}', "0x20", "0x5 1x15"),
    "ReletScheduleOverdue": ('relet_schedule_overdue_seconds{schedule="backup"}', "1x20", "1x5 60+60x15"),
    "ReletLinesBlocked": ("relet_lines_blocked", "0x20", "0x5 2x15"),
    "ReletUndoFailed": ("relet_undos_failed", "0x20", "0x5 1x15"),
    "ReletFlowsHeld": ("relet_flows_held", "0x20", "0x5 1x15"),
    "ReletCriticalProblem": ('relet_problem{kind="key_missing",severity="critical"}', "_", "_x5 1x15"),
}
"""For each alert, a series with its values in a healthy store, and in a store that fails after some minutes."""


@pytest.mark.system
@TWO_STORES
@pytest.mark.parametrize("name", ALERT_QUERIES)
def test_alert_names_the_failing_store_beside_a_healthy_one(
    tmp_path: Path, name: str, production: str, staging: str
) -> None:
    faulty, good, bad = FAULTS[name]
    paused, succeeded = 'relet_queue_paused{queue="mail"}', 'relet_jobs_total{queue="mail",outcome="succeeded"}'
    excuses = {paused: "1x20", succeeded: "0+1000x20", 'relet_schedule_disabled{schedule="report"}': "1x20"}
    if name == "ReletScheduleDisabled":
        excuses = {}
    series = scraped(production, {faulty: bad, paused: "0x20", succeeded: "0+10x20"})
    series |= scraped(staging, {faulty: good, **excuses})
    check_alert(tmp_path, series, name, "4m")
    check_alert(tmp_path, series, name, "20m", production)


@pytest.mark.system
def test_rule_for_scaling_to_zero_fires_only_while_a_worker_is_wanted(tmp_path: Path) -> None:
    groups = yaml.safe_load(RULES.read_text("utf-8"))["groups"]
    (rule,) = [rule for group in groups for rule in group["rules"] if rule.get("alert") == "ReletNoWorker"]
    adapted = rule["expr"] + rule["annotations"]["description"].partition("end this rule with:")[2]
    series = {}
    for store, wanted in (('job="idle"', "0x9"), ('job="stuck"', "1x9")):
        series |= scraped(store, {'relet_workers{state="live"}': "0x9", 'relet_workers_wanted{queue="mail"}': wanted})

    check_queries(tmp_path, series, "5m", {adapted: {'{job="stuck"}': 0}})


@pytest.mark.system
def test_missing_metrics_raise_one_alert_for_as_long_as_the_store_is_expected(tmp_path: Path) -> None:
    check_alert(tmp_path, {}, "ReletNotScraped", "10m", "")
    broken = scraped('job="broken"', {"relet_build_info": "1x5 stale", "up": "1x5 0x1500"})
    check_alert(tmp_path, broken, "ReletNotScraped", "20m", 'job="broken"')
    retired = scraped('job="retired"', {"relet_build_info": "1x5 stale", "up": "1x5 stale"})
    one_server_left = scraped('job="healthy"', {"relet_build_info": "1x5 stale", "up": "1x5 0x1500"})
    one_server_left['relet_build_info{job="healthy",instance="c"}'] = "1x1500"
    check_alert(tmp_path, broken | retired | one_server_left, "ReletNotScraped", "25h", 'job="broken"')


@pytest.mark.system
def test_dead_workers_are_counted_once_and_despite_a_fall_of_the_counter(tmp_path: Path) -> None:
    store = 'job="relet"'
    for values, stores in {"500x5 502x20": [], "500x5 499x20": [], "500x5 400x2 404x20": [store]}.items():
        check_alert(tmp_path, scraped(store, {"relet_reclaims_total": values}), "ReletWorkersDie", "12m", *stores)


def test_every_query_of_the_dashboard_selects_one_store() -> None:
    variables = {one["name"]: one for one in DASHBOARD["templating"]["list"]}
    assert not any(variables[name]["multi"] or variables[name]["includeAll"] for name in ("job", "namespace"))
    for query in (*PANEL_QUERIES, variables["queue"]["query"]["query"]):
        assert not re.findall(r'\brelet_\w+\b(?!\{job=~"\$job",namespace=~"\$namespace")', query), query


@pytest.mark.system
@TWO_STORES
def test_dashboard_shows_only_the_chosen_store(tmp_path: Path, production: str, staging: str) -> None:
    live, ready = 'relet_workers{state="live"}', 'relet_queue_jobs{queue="mail",state="ready"}'
    series = scraped(production, {live: "0", ready: "7"}) | scraped(staging, {live: "3", ready: "100"})
    # Grafana leaves a variable empty if no series has its label.
    variables = {"namespace": "", "queue": ".*", "__rate_interval": "5m"}
    variables |= re.findall(r'(\w+)="(.*?)"', production)
    expected: dict[str, dict[str, float]] = {}
    for template in PANEL_QUERIES:
        values = expected[Template(template).substitute(variables)] = {}
        if "relet_workers{" in template:
            values['{state="live"}'] = 0
        elif 'state="ready"' in template:
            values['{queue="mail"}' if template.startswith("sum by (queue)") else "{}"] = 7
    assert sum(map(len, expected.values())) == 3
    check_queries(tmp_path, series, "1m", expected)
