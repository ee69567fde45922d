"""What `relet doctor` and a starting worker say about the features that an application uses."""

import pytest

from relet.contrib.celery import Celery
from relet.operations.doctor.examine import has_fixable_warning
from tests.contrib.celery_adapter.deployment import deployed
from tests.support.waiting import until

pytestmark = pytest.mark.slow

FEATURES = """
import sentry_sdk
from celery.worker.control import control_command
from sentry_sdk.integrations.celery import CeleryIntegration
sentry_sdk.init(integrations=[CeleryIntegration(monitor_beat_tasks=True)], auto_enabling_integrations=False)

@control_command()
def reload_rules(state): ...

@task(Strategy="celery.worker.strategy.default")
def batched(): ...

for each in (signals.beat_init, signals.celeryd_init, signals.after_setup_task_logger):
    each.connect(lambda **_: None, weak=False)
app.conf.update(
    beat_schedule={"yearly": {"task": "shop.process", "schedule": 365 * 86400}},
    beat_cron_starting_deadline=10,
    worker_pool_start_method="spawn",
    broker_transport_options={"queue_order_strategy": "priority"},
)
"""
ONLY_IN_CELERY = (
    "reload_rules",
    "shop.batched",
    "monitor_beat_tasks",
    "beat_init",
    "celeryd_init",
    "worker_redirect_stdouts",
    "beat_cron_starting_deadline",
    "worker_process_init",
    "worker_pool_start_method",
)
PRIORITIES = "priorities apply only within a queue"


@pytest.fixture
def url(tmp_path):
    return f"sqlite:///{tmp_path}/jobs.db"


def test_doctor_and_worker_point_to_celerys_own_worker(tmp_path, url):
    with deployed(tmp_path, url) as shop:
        shop.extend(FEATURES)
        log = shop.command("worker", "-A", "shop", "--burst")
        findings = shop.command("doctor", "-A", "shop")

    for text in (*ONLY_IN_CELERY, PRIORITIES, "CELERY_LOADER=relet.contrib.celery:Loader"):
        assert text in findings
        assert text in log
    assert "warning celery  " not in findings  # Only that check would fail `--strict`.


def test_celerys_own_worker_reports_only_what_concerns_it(tmp_path, url):
    with deployed(tmp_path, url, has_loader=True) as shop:
        shop.extend(FEATURES)
        with shop.worker("-P", "threads"):
            until(lambda: "ready." in shop.log())

    assert PRIORITIES in shop.log()
    assert "CELERY_LOADER" not in shop.log()


@pytest.mark.parametrize(
    ("broker", "is_reported"), [("redis://broker.invalid", True), ("amqp://broker.invalid", False)]
)
def test_priorities_are_reported_only_where_they_crossed_queues(tmp_path, url, broker, is_reported):
    with deployed(tmp_path, url) as shop:
        shop.celery.conf.update(broker_url=broker, task_routes={"shop.add": {"queue": "mail", "priority": 0}})

        findings = [each for each in shop.celery.relet_adapter.findings() if PRIORITIES in each.found]

    assert [each.level for each in findings] == ["warning"] * is_reported
    assert not has_fixable_warning(findings)


@pytest.mark.parametrize(("backend", "is_reported"), [("django-db", True), ("relet", False)])
def test_backend_that_counts_a_repeated_member_twice_is_reported(url, backend, is_reported):
    with Celery("shop", backend=backend, relet=url, set_as_current=False) as celery:

        @celery.task(acks_late=True, shared=False)
        def add(): ...

        findings = [each for each in celery.relet_adapter.findings() if "chord's member" in each.found]

    assert [each.level for each in findings] == ["warning"] * is_reported
    assert not has_fixable_warning(findings)


TWO_BROKERS = """
from celery import Celery
own = Celery("shop", broker="amqp://ann:hunter2@shop.invalid")
same = Celery("reports", broker="amqp://bob:hunter2@shop.invalid")
unnamed = Celery()
billing = Celery("billing", broker="memory://billing", {arguments})
"""
SEND = """
from brokers import *
for _ in range(3):
    billing.send_task("billing.charge")
print("in the other broker:", billing.connection("memory://").SimpleQueue("celery").qsize())
"""


@pytest.mark.parametrize("is_exempt", [False, True])
def test_second_broker_is_named_unless_its_object_is_exempt(tmp_path, url, is_exempt):
    (tmp_path / "brokers.py").write_text(TWO_BROKERS.format(arguments="loader='app'" * is_exempt))
    with deployed(tmp_path, url, has_loader=True) as shop:
        doctor = shop.command("doctor", "-A", "brokers:own")
        sender = shop.folder().python("-c", SEND)

        assert len(shop.relet.jobs.list()) == (0 if is_exempt else 3)

    assert f"in the other broker: {3 if is_exempt else 0}" in sender
    for output in (sender, " ".join(doctor.split())):
        for text in ("billing (memory://billing)", "shop (amqp://shop.invalid)", 'Celery(loader="app")'):
            assert output.count(text) == (0 if is_exempt else 1)
        assert "hunter2" not in output


DJANGO = """
from django.conf import settings
settings.configure(DATABASES={{"default": {{"ENGINE": "django.db.backends.{engine}", "NAME": "unused"}}}})
import django.db
from relet.contrib.celery import Celery
from relet.operations.doctor.examine import has_fixable_warning
{code}
findings = [each for each in Celery("shop", broker="memory://").relet_adapter.findings() if "psycopg2" in each.found]
assert not has_fixable_warning(findings)
print("levels:", [each.level for each in findings])
"""


@pytest.mark.parametrize(
    ("engine", "code", "levels"),
    [("postgresql", "import psycopg2", ["warning"]), ("postgresql", "", ["note"]), ("sqlite3", "import psycopg2", [])],
)
def test_djangos_change_of_driver_is_named(tmp_path, url, engine, code, levels):
    (tmp_path / "psycopg2.py").touch()  # Django never imports it, because it finds psycopg 3 first.
    with deployed(tmp_path, url) as shop:
        assert f"levels: {levels}" in shop.folder().python("-c", DJANGO.format(engine=engine, code=code))
