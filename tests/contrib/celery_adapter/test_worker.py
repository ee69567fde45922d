"""The life of a worker with a Celery application: its settings, signals, schedules, shutdown and death."""

import sys

import pytest
from celery import chord
from celery.exceptions import WorkerLostError

from tests.contrib.celery_adapter.deployment import value
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow


def test_killed_task_runs_again_only_with_acks_late(shop):
    early = shop.tasks.wait.delay("early")
    late = chord([shop.tasks.wait_late.s("late"), shop.tasks.add.s(1, 1)])(shop.tasks.total.s())
    with shop.worker() as worker:
        shop.await_event("waiting early")
        shop.await_event("waiting late")
        worker.kill()

    with shop.worker():
        until(lambda: shop.events().count("waiting late") == 2)
        (shop.path / "late").touch()
        assert value(late) == 3
        with pytest.raises(WorkerLostError, match="acks_late"):
            value(early)
        assert (shop.events().count("waiting early"), shop.events().count("total 1 2")) == (1, 1)

        (shop.path / "early").touch()
        shop.job(early, "dead").retry()
        until(lambda: shop.celery.AsyncResult(early.id).successful())


def test_death_after_a_task_has_ended_neither_fails_it_nor_repeats_its_chain(shop):
    shop.extend("signals.task_postrun.connect(lambda task_id, task, **_: die_once(task_id), weak=False)")
    (shop.path / "exists").touch()
    result = (shop.tasks.die_and_return.s("exists") | shop.tasks.echo.s()).delay()

    with shop.worker():
        shop.job(result.parent, "succeeded")
        shop.job(result, "succeeded")


RETRY_AFTER_DEATH = """
@task(bind=True, acks_late=True, reject_on_worker_lost=True, after_return=lambda *_: die_once("died"))
def unlucky(self):
    if self.request.delivery_info["redelivered"]:
        raise self.retry(countdown=0)
"""


def test_retry_after_an_interruption_does_not_repeat_the_chain(shop):
    shop.extend(RETRY_AFTER_DEATH)
    result = (shop.celery.signature("shop.unlucky") | shop.tasks.echo.s()).delay()

    with shop.worker():
        assert shop.job(result.parent, "succeeded").info().claims == 3

    assert len(shop.jobs(result)) == 1


def test_shutdown_waits_for_the_task_and_sends_signals(shop):
    result = shop.tasks.wait.delay("go")
    with shop.worker() as worker:
        shop.await_event("waiting go")
        worker.terminate()
        shop.await_event("worker_shutting_down")
        (shop.path / "go").touch()
        assert worker.wait(WAIT_SECONDS) == 0

    assert value(result) == 1
    assert shop.events().count(f"received shop.wait {worker.pid}") == 1
    assert "on a signal jobs get 7d" in (shop.path / "0.log").read_text()
    signals = [each.removeprefix("worker_") for each in dict.fromkeys(shop.events()) if each.startswith("worker_")]
    assert signals == ["init", "ready", "shutting_down", "process_shutdown", "shutdown"]


def test_worker_follows_flags_and_settings(shop):
    pids = [shop.tasks.process.delay() for _ in range(4)]
    pickled = shop.tasks.total.apply_async([{1, 2}], serializer="pickle")
    elsewhere = shop.tasks.routed.delay()
    settings = {"worker_max_tasks_per_child": 2, "accept_content": ["json", "pickle"]}

    log = shop.command("worker", "-A", "shop.app", "--burst", "-Q", "celery,feeds", "-c", "1", **settings)

    assert "1 slot" in log
    assert "serves all queues" not in log
    assert len({value(each)[0] for each in pids}) == 2
    assert (value(pickled), elsewhere.state) == (3, "PENDING")


def test_worker_without_queues_names_those_that_celery_would_leave_out(shop):
    result = shop.tasks.routed.delay()

    log = shop.command("worker", "-A", "shop", "--burst")

    assert "would leave out mail. Instead, pass -Q celery,feeds" in log
    assert value(result) == "mail"


def test_receiver_can_add_a_queue_to_the_worker(shop):
    add_queue = "lambda instance, **_: instance.app.amqp.queues.select_add('own')"
    shop.extend(f"signals.celeryd_after_setup.connect({add_queue}, weak=False)")
    results = [shop.tasks.routed.apply_async(queue=queue) for queue in ("celery", "own", "mail")]

    shop.command("worker", "-A", "shop", "--burst", "-Q", "celery")

    assert [result.state for result in results] == ["SUCCESS", "SUCCESS", "PENDING"]


def test_beat_schedule_follows_the_code(shop):
    def entry(label, **more):
        return {label: {"task": "shop.periodic", "schedule": 1, "args": [label], **more}}

    first = entry("old") | entry("relative", relative=True) | entry("rare", schedule=100 * 365 * 86400)
    with shop.worker(worker_pool="solo", beat_schedule=first):
        shop.await_event("periodic old acme")
        shop.await_event("periodic relative acme")
    assert "periodic rare acme" not in shop.events()
    before = len(shop.relet.jobs.list(args={"label": "old"}))

    shop.extend("app.on_after_finalize.connect(lambda **_: app.add_periodic_task(1, periodic.s('new')), weak=False)")
    with shop.worker(worker_pool="threads"):
        until(lambda: shop.events().count("periodic new acme") >= 2)

    assert len(shop.relet.jobs.list(args={"label": "old"})) == before


LOCKING_SCHEDULER = """
from celery.beat import Scheduler
class Locking(Scheduler):
    lock_key = "redbeat::lock"
signals.beat_init.connect(lambda sender, **_: record("lock", sender.scheduler.lock_key), weak=False)
"""


def test_scheduler_takes_no_lock_of_its_own(shop):
    shop.extend(LOCKING_SCHEDULER)

    with shop.worker(beat_scheduler="shop:Locking"):
        shop.await_event("lock None")


def test_app_is_finalized_only_after_its_tasks_are_imported(shop):
    shop.extend("import celery; app.set_current(); shared = celery.shared_task(record)")
    (shop.path / "later.py").write_text(
        "from shop import *; app.on_after_finalize.connect(lambda **_: record('final'), weak=False)"
    )

    shop.command("status", "-A", "shop", imports=["later"])

    assert shop.events() == ["final"]


UNSUPPORTED = """
from celery.bootsteps import Step
from kombu.common import Broadcast
app.steps["worker"].add(type("Probe", (Step,), {}))
app.conf.update(task_queues=[Broadcast("everyone")], worker_send_task_events=True, worker_pool="gevent")
app.conf.redbeat_redis_url = "redis://unused"
"""


@pytest.mark.parametrize("command", [["doctor"], ["worker", "--burst"]])
def test_unsupported_features_are_reported(shop, command):
    shop.extend(UNSUPPORTED)

    with shop.folder().running("-m", "relet", *command, "-A", "shop") as process:
        process.wait(WAIT_SECONDS)

    for text in ("boot steps do not run: Probe", "everyone", "Flower shows", "gevent pool", "stamp", "RedBeat"):
        assert text in (shop.path / "0.log").read_text()


def test_plain_celery_app_is_told_which_import_to_change(shop):
    (shop.path / "plain.py").write_text("import celery\napp = celery.Celery(broker='memory://')")

    assert "from relet.contrib.celery import Celery" in shop.command("worker", "-A", "plain", status=3)


LOGGING = """
import logging
signals.after_setup_logger.connect(lambda logger, **_: logger.addHandler(logging.FileHandler("events")), weak=False)
signals.task_success.connect(lambda **_: logging.getLogger("shop").info("it has worked"), weak=False)
"""


def test_logging_signal_gets_each_record_once(shop):
    shop.extend(LOGGING)
    shop.tasks.add.delay(1, 2)

    shop.command("worker", "-A", "shop", "--burst")

    assert shop.events().count("it has worked") == 1


NAMED_LOGGER = """
import logging
logging.getLogger("shop").addHandler(logging.FileHandler("events"))
signals.task_success.connect(lambda **_: logging.getLogger("shop.mail").warning("it has worked"), weak=False)
"""


def test_handlers_of_a_named_logger_and_of_the_worker_get_each_record_once(shop):
    shop.extend(NAMED_LOGGER)
    shop.tasks.add.delay(1, 2)

    log = shop.command("worker", "-A", "shop", "--burst", "-l", "INFO")

    assert (shop.events().count("it has worked"), log.count("it has worked")) == (1, 1)


SENTRY = """
import sentry_sdk
from sentry_sdk.integrations.celery import CeleryIntegration
from sentry_sdk.integrations.logging import LoggingIntegration
class Recorder(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            record("sentry", event["exception"]["values"][-1]["type"] if "exception" in event else "message")
integrations = [CeleryIntegration(), LoggingIntegration(event_level=40)]
sentry_sdk.init("http://key@sentry.invalid/1", transport=Recorder, integrations=integrations, auto_enabling_integrations=False)
"""


@pytest.mark.parametrize(
    "more", ["", "from relet.contrib.sentry import instrument; instrument(app.relet)"], ids=["alone", "both"]
)
def test_sentry_gets_one_event_for_each_failure(shop, more):
    shop.extend(SENTRY + more)
    results = [
        shop.tasks.flaky.delay(9),
        shop.tasks.die.delay("died"),
        shop.tasks.wait.apply_async(["never"], time_limit=0.5),
    ]

    with shop.worker():
        for result in results:
            shop.job(result, "dead")

    events = sorted(each for each in shop.events() if each.startswith("sentry"))
    assert events == ["sentry OSError", "sentry TimeLimitExceeded", "sentry WorkerLostError"]


def test_worker_runs_beside_sentry_1(shop):
    shop.extend("import sys, types; sys.modules['sentry_sdk'] = types.SimpleNamespace(flush=bool)")
    died = shop.tasks.die.delay("died")

    with shop.worker():
        assert value(shop.tasks.add.delay(1, 2)) == 3
        with pytest.raises(WorkerLostError):
            value(died)


UNTIDY_IMPORT = """
import atexit, logging.handlers, socket, tempfile, threading
importer = os.getpid()
lock, sockets, folder = open("lock", "w"), socket.socketpair(), tempfile.TemporaryDirectory(dir=".")
threading.Thread(target=threading.Event().wait, daemon=True).start()
marker = Path(folder.name, "marker")
marker.touch()
atexit.register(marker.unlink)
log = logging.getLogger("buffered")
log.propagate = False
log.addHandler(logging.handlers.MemoryHandler(100, target=logging.FileHandler("events")))

@task
def origin():
    log.warning("flushed")
    return os.getpid(), importer, marker.exists()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="applications are forked only on Linux")
def test_children_are_forked_whatever_the_import_leaves(shop):
    shop.extend(UNTIDY_IMPORT)
    results = [shop.celery.send_task("shop.origin") for _ in range(3)]

    shop.command("worker", "-A", "shop", "--burst", "-c", "1", worker_max_tasks_per_child=1)

    children, importers, has_marker = map(set, zip(*map(value, results), strict=True))
    assert (len(children), len(importers), has_marker) == (3, 1, {True})
    assert shop.events().count("flushed") == 3


LAZY_SETUP = """
import subprocess
helpers = []

@task
def use_helper():
    if not helpers:
        os.environ["HELPER"] = "started"
        helpers.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
    return os.environ.get("HELPER"), helpers[0].pid, helpers[0].poll()
"""


def test_task_keeps_its_environment_and_helper_process_for_the_next(shop):
    shop.extend(LAZY_SETUP)
    results = [shop.celery.send_task("shop.use_helper") for _ in range(2)]

    shop.command("worker", "-A", "shop", "--burst", "-c", "1")

    first, second = map(value, results)
    assert first == second
    assert (second[0], second[2]) == ("started", None)


EMBEDDED_WORKER = """
from celery.contrib.testing.worker import start_worker
from shop import add, app
add.delay(1, 1)
with start_worker(app, perform_ping_check=False):
    assert add.delay(2, 2).get(timeout=60) == 4
add.delay(3, 3)
"""


def test_embedded_test_worker_gets_the_tasks_while_it_runs(shop):
    output = shop.folder().python("-c", EMBEDDED_WORKER)

    assert sorted(job.args["x"] for job in shop.relet.jobs.list()) == [1, 3]
    assert "only drains" not in output


def test_own_worker_warns_that_relet_has_replaced_it(shop):
    with shop.folder().running("-m", "celery", "-A", "shop", "worker", "-P", "solo"):
        until(lambda: "only drains broker_url" in (shop.path / "0.log").read_text())


def test_own_beat_refuses_to_start(shop):
    assert "would run twice" in shop.folder().python("-m", "celery", "-A", "shop", "beat", status=1)
