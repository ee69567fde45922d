"""`relet health` reports whether each queue and worker is healthy."""

from __future__ import annotations

from relet.records.health import Health, QueueHealth, WorkerHealth
from relet.rules.monitoring.health import Rules
from relet.rules.monitoring.run_stats import COLUMNS
from relet.store.port.metrics import PendingStats
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms


def ran(shop: SampleStore, succeeded: int, failed: int) -> None:
    row = dict.fromkeys(COLUMNS, 0) | {"succeeded": succeeded, "failed": failed}
    shop.store.add_run_stats(PendingStats({("mail", "send"): [row[column] for column in COLUMNS]}, {}))
    shop.store.evaluate_health(Rules())


def test_healthy_system_is_reported_as_healthy(cli: Cli, shop: SampleStore) -> None:
    shop.run()
    ran(shop, 100, 1)
    found = cli("health")
    assert found.status == 0
    assert found.out.startswith("healthy")
    record = cli("health", "--json").json
    assert conforms(record, Health)
    queue = next(one for one in record["queues"] if one["name"] == "mail")
    assert conforms(queue, QueueHealth)
    assert (queue["healthy"], queue["succeeded"], queue["failed"], queue["total_succeeded"]) == (True, 100, 1, 100)
    assert conforms(record["workers"][0], WorkerHealth)
    assert record["uptime_day"] == 1.0


def test_health_command_prints_the_reason_and_exits_with_status_6_when_a_queue_is_unhealthy(
    cli: Cli, shop: SampleStore
) -> None:
    ran(shop, 1, 9)
    found = cli("health")
    assert found.status == 6
    assert "not healthy: 1 queue has a problem" in found.out
    assert "9 of 10 runs have failed in 5m" in found.out
    assert cli("health", "--json").json["healthy"] is False


def test_store_is_unhealthy_if_no_worker_has_ever_run(cli: Cli, shop: SampleStore) -> None:
    assert shop.store.insights.health_report(Rules()).looked_at is None
    found = cli("health")
    assert found.status == 6
    assert "no worker has ever run" in found.out
