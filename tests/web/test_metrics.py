"""Test `/metrics` with Prometheus's own parsers, and check that the metrics used by the Grafana dashboard and the alert
rules exist.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import cast

import pytest
from prometheus_client import Metric
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families as read_plain
from starlette.testclient import TestClient

from relet import App, __version__
from relet.clock import ManualClock
from relet.operations.tokens import IssuedToken
from relet.rules.monitoring.health import Rules
from relet.rules.monitoring.run_stats import COLUMNS
from relet.rules.webhooks import webhook
from relet.store.open import open_store
from relet.store.port.metrics import PendingStats
from relet.store.port.store import Store
from relet.web import metrics
from relet.web.metrics import exposition
from relet.web.rising import Rising
from tests.store.helpers import Worker
from tests.support.units import SECOND

Read = Callable[[str], Iterable[Metric]]
read_open = cast("Read", getattr(openmetrics, "text_string_to_metric_families"))  # noqa: B009  it has no types of its own
DEPLOY = Path(__file__).parents[2] / "deploy"
OPEN = "application/openmetrics-text; version=1.0.0"
AWKWARD = 'say "hi"\\\nthere'


@pytest.fixture
def store(app: App) -> Iterator[Store]:
    row = dict.fromkeys(COLUMNS, 0) | {"succeeded": 3, "failed": 1, "run_us": 2_500_000, "run_0": 1, "run_9": 2}
    with closing(app.open_store()) as store:
        store.add_run_stats(
            PendingStats({("email", "mail.send"): [row[column] for column in COLUMNS]}, {"job.fenced": 2})
        )
        store.close_queue(AWKWARD, "ann", "")
        yield store


def families(store: Store, accept: str = "") -> list[Metric]:
    """Return the metric families as Prometheus parses them."""
    read: Read = read_open if accept else read_plain
    return list(read(exposition(store, Rules(), accept)[0].decode()))


def sampled(found: list[Metric], name: str, **labels: str) -> float:
    """Return the value of the only sample with this name and these labels."""
    (value,) = (
        sample.value
        for metric in found
        for sample in metric.samples
        if sample.name == name and labels.items() <= sample.labels.items()
    )
    return float(value)


@pytest.mark.parametrize(("accept", "read"), [("", read_plain), (OPEN, read_open)])
def test_metrics_output_gives_the_expected_values_when_read_by_the_prometheus_parsers(
    store: Store, accept: str, read: Read
) -> None:
    text, kind = exposition(store, Rules(), accept)
    assert kind.startswith("application/openmetrics-text" if accept else "text/plain")
    found = list(read(text.decode()))
    assert sampled(found, "relet_jobs_total", queue="email", task="mail.send", outcome="succeeded") == 3
    assert sampled(found, "relet_jobs_total", queue="email", task="mail.send", outcome="failed") == 1
    assert sampled(found, "relet_job_run_seconds_sum", queue="email", task="mail.send") == 2.5
    assert sampled(found, "relet_job_run_seconds_count", queue="email", task="mail.send") == 3
    assert sampled(found, "relet_job_run_seconds_bucket", queue="email", le="0.001") == 1
    assert sampled(found, "relet_job_run_seconds_bucket", queue="email", le="2.5") == 3
    assert sampled(found, "relet_fenced_writes_total") == 2
    assert sampled(found, "relet_workers", state="live") == 0
    assert sampled(found, "relet_build_info", version=__version__) == 1
    assert sampled(found, "relet_healthy") == 0, "no worker has ever run"
    assert sampled(found, "relet_queue_jobs", queue=AWKWARD, state="ready") == 0


def test_truncated_metrics_output_never_contains_a_partial_histogram(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.add_run_stats(PendingStats({(f"q{n}", "t"): [1] * len(COLUMNS) for n in range(20)}, {}))
    monkeypatch.setattr(metrics, "MAX_SAMPLES", 50)
    found = families(store, OPEN)
    assert max(len(metric.samples) for metric in found) <= 50
    assert sampled(found, "relet_samples_left_out") > 0
    waits = [sample for metric in found if metric.name == "relet_job_wait_seconds" for sample in metric.samples]
    whole = {sample.labels["queue"] for sample in waits if sample.name.endswith("_sum")}
    assert whole
    assert {sample.labels["queue"] for sample in waits} == whole, "no histogram is cut"


def test_counters_accumulate_and_gauges_follow_current_state(app: App, store: Store) -> None:
    app.tasks["mail.send"].enqueue(to="ann")
    found = families(store)
    assert sampled(found, "relet_queue_jobs", queue="email", state="ready") == 1
    store.add_run_stats(PendingStats({("email", "mail.send"): [1] * len(COLUMNS)}, {}))
    store.evaluate_health(Rules(failure_percent=90))
    found = families(store)
    assert sampled(found, "relet_jobs_total", queue="email", task="mail.send", outcome="succeeded") == 4
    assert sampled(found, "relet_healthy") == 1


def test_metrics_endpoint_requires_token_with_matching_scope(
    open_site: TestClient, closed_site: TestClient, token: Callable[..., IssuedToken]
) -> None:
    assert "relet_build_info" in open_site.get("/metrics").text
    assert closed_site.get("/metrics").status_code == 401
    allowed = {"Authorization": f"Bearer {token().text}"}
    answer = closed_site.get("/metrics", headers={**allowed, "Accept": OPEN})
    assert answer.headers["content-type"].startswith("application/openmetrics-text")
    assert list(read_open(answer.text))
    narrow = token(scopes=["jobs.*"], name="bob")
    assert closed_site.get("/metrics", headers={"Authorization": f"Bearer {narrow.text}"}).status_code == 403


@pytest.mark.parametrize("file", ["grafana/relet.json", "prometheus/relet.rules.yml"])
def test_metrics_used_by_grafana_dashboard_and_alerts_exist(store: Store, file: str) -> None:
    found = read_plain(exposition(store, Rules())[0].decode())
    known = {metric.name for metric in found} | {"relet_llm_tokens", "relet_llm_cost_dollars"}
    text = (DEPLOY / file).read_text("utf-8")
    asked = set(re.findall(r"\brelet_[a-z_]+", text))
    assert len(asked) > 5
    assert {re.sub(r"_(total|bucket|sum|count)$", "", name) for name in asked} <= known


def test_grafana_dashboard_has_valid_panels() -> None:
    dashboard = json.loads((DEPLOY / "grafana" / "relet.json").read_text("utf-8"))
    ids = [panel["id"] for panel in dashboard["panels"]]
    assert len(set(ids)) == len(ids)
    places = [panel["gridPos"] for panel in dashboard["panels"]]
    assert all(place["x"] + place["w"] <= 24 for place in places)
    assert all(target["expr"] for panel in dashboard["panels"] for target in panel["targets"])


def test_counter_never_decreases_when_a_database_failover_loses_recent_writes(store: Store) -> None:
    """Simulate a failover to a database server that lacks the last second of writes."""

    def fenced(of: Store) -> float:
        return sampled(
            list(read_plain(exposition(of, Rules(), rising=rising)[0].decode())), "relet_fenced_writes_total"
        )

    rising = Rising()
    assert fenced(store) == 2
    with closing(open_store("sqlite:///:memory:", ManualClock())) as behind:
        behind.add_run_stats(PendingStats({}, {"job.fenced": 1}))
        assert fenced(behind) == 2
        behind.add_run_stats(PendingStats({}, {"job.fenced": 3}))
        assert fenced(behind) == 5
    assert fenced(store) == 5


def test_workers_are_counted_by_state(app: App, store: Store) -> None:
    Worker(store, "busy")
    Worker(store, "leaving")
    Worker(store, "spare", seat="main")
    Worker(store, "gone", lease_us=-SECOND)
    app.workers.drain("leaving")
    found = families(store)
    assert [sampled(found, "relet_workers", state=state) for state in ("live", "draining", "standby", "lapsed")] == [
        1
    ] * 4


def test_webhook_delivery_counter_leaves_out_other_jobs(store: Store) -> None:
    row = dict.fromkeys(COLUMNS, 0) | {"succeeded": 7}
    store.add_run_stats(PendingStats({(webhook.QUEUE, webhook.TASK): list(row.values())}, {}))
    assert sampled(families(store), "relet_webhook_deliveries_total", outcome="succeeded") == 7
