"""Test the Prometheus metrics of language models, webhooks, workers, queues and schedules, with a manual clock."""

from relet import App
from relet.rules.monitoring.run_stats import COLUMNS
from relet.rules.webhooks import webhook
from relet.store.port.metrics import PendingStats
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the `bed` and `store` fixtures
from tests.store.helpers import Worker, put_new
from tests.support.units import DAY, MINUTE, SECOND
from tests.web.test_cost_figures import spend
from tests.web.test_metrics import families


def values(store: Store, name: str) -> dict[str, float]:
    """Return the samples of a metric that are not zero, by their label values."""
    samples = (sample for metric in families(store) for sample in metric.samples if sample.name == name)
    return {" ".join(sample.labels.values()): sample.value for sample in samples if sample.value}


def test_llm_metrics_ignore_other_currencies_and_costs_without_a_model(store: Store):
    spend(store, "300", unit="tokens", kind="input_tokens")
    spend(store, "20", unit="tokens", kind="output_tokens")
    spend(store, "0.5")
    spend(store, "0.25", kind="search")
    spend(store, "2", "large")
    spend(store, "40", unit="EUR")
    spend(store, "70", "")
    assert values(store, "relet_llm_tokens_total") == {"input small": 300, "output small": 20}
    assert values(store, "relet_llm_cost_dollars_total") == {"small": 0.75, "large": 2}


def test_webhook_metric_does_not_count_the_runs_of_other_tasks(store: Store):
    runs = [{"succeeded": 3, "failed": 1}.get(column, 0) for column in COLUMNS]
    store.add_run_stats(PendingStats({(webhook.QUEUE, webhook.TASK): runs, ("email", "mail.send"): runs}, {}))
    assert values(store, "relet_webhook_deliveries_total") == {"succeeded": 3, "failed": 1}


def test_worker_metrics_count_each_worker_in_exactly_one_state(bed: Bed, store: Store):
    """A worker whose lease has expired contributes no slots."""
    Worker(store, "twin")
    Worker(store, "twin")
    Worker(store, "spare", seat="main")
    store.request_worker_exit(Worker(store, "leaving", seat="main").id, "drain")
    store.request_worker_exit(Worker(store, "lost", lease_us=SECOND).id, "drain")
    bed.advance(2 * SECOND)
    assert values(store, "relet_workers") == {"live": 2, "standby": 1, "draining": 1, "lapsed": 1}
    assert values(store, "relet_slots") == {"twin": 20, "spare": 10, "leaving": 10}


def test_queue_age_is_that_of_its_oldest_ready_job(bed: Bed, store: Store):
    for queue in ("mail", "mail", "reports"):
        put_new(store, queue=queue)
        bed.advance(MINUTE)
    assert values(store, "relet_queue_oldest_seconds") == {"mail": 180, "reports": 60}


def test_only_a_schedule_past_its_due_time_is_reported_as_overdue(bed: Bed, store: Store):
    bed.advance(DAY - store.now() % DAY + MINUTE)
    with App(bed.url, clock=getattr(bed, "clock", None)) as app:
        app.schedules.upsert_by_name("early", "t", {}, cron="0 1 * * *", tz="UTC")
        app.schedules.upsert_by_name("late", "t", {}, cron="0 9 * * *", tz="UTC")
    bed.advance(61 * MINUTE)
    assert values(store, "relet_schedule_overdue_seconds") == {"early": 120}
