"""Celery's own worker and Beat under Relet's loader. `test_running.py` covers the features of tasks."""

import signal
from contextlib import ExitStack, closing
from threading import Thread

import celery
import kombu
import pytest
from celery import chord
from celery.exceptions import TaskRevokedError, TimeLimitExceeded, WorkerLostError

from relet.errors import UsageError
from tests.contrib.celery_adapter.deployment import COLD_START, deployed, value
from tests.store.helpers import Worker
from tests.support.commands import migrate
from tests.support.proxy import PostgresProxy
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

NODE = "main@box"


@pytest.fixture
def shop(tmp_path, shared_url):
    with deployed(tmp_path, shared_url, has_loader=True) as deployment:
        yield deployment


@pytest.fixture
def small_shop(tmp_path):
    """The application on SQLite only, for behaviour that does not depend on the store."""
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db", has_loader=True) as deployment:
        yield deployment


def ask(shop, command, **arguments):
    """Send a command to the worker, and return its reply."""
    options = {"destination": [NODE], "reply": True, "timeout": WAIT_SECONDS}
    return shop.celery.control.broadcast(command, arguments, **options)[0][NODE]


def live_workers(shop):
    return [(worker.queues, worker.slots) for worker in shop.relet.workers.list() if worker.live]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGQUIT], ids=["kill", "cold shutdown"])
def test_interrupted_task_runs_again_or_becomes_a_dead_letter(shop, number):
    early = shop.tasks.wait.delay("early")
    late = chord([shop.tasks.wait_late.s("late"), shop.tasks.add.s(1, 1)])(shop.tasks.total.s())
    with shop.worker("-n", NODE) as worker:
        until(lambda: {"waiting early", "waiting late"} <= set(shop.events()))
        until(lambda: len(ask(shop, "active")) == 2)
        worker.send_signal(number)
        worker.wait(WAIT_SECONDS)

    # With a recent billiard, the cold shutdown of Celery 5.4 fails the task, as it does on any broker.
    if celery.VERSION < (5, 5) and (member := shop.job(late.parent[0])).state == "dead":
        shop.relet.dead.retry(member.id)

    with shop.worker():
        until(lambda: shop.events().count("waiting late") == 2)
        (shop.path / "late").touch()
        until(lambda: shop.celery.AsyncResult(late.id).successful())
        assert value(late) == 3
        with pytest.raises(WorkerLostError, match="acks_late" if celery.VERSION >= (5, 5) else None):
            value(early)
        shop.job(early, "dead")
    assert (shop.events().count("waiting early"), shop.events().count("total 1 2")) == (1, 1)


def test_task_that_has_not_begun_survives_a_kill(shop):
    shop.extend("signals.worker_process_init.connect(lambda **_: wait_for_file('started'), weak=False)")
    result = shop.tasks.add.delay(1, 2)
    bridge = shop.celery.relet_adapter.bridge
    with shop.worker(worker_proc_alive_timeout=600) as worker:
        until(lambda: bridge.get(f"celery-run-{shop.job(result).id.hex}"))
        worker.kill()
    (shop.path / "started").touch()

    with shop.worker():
        assert value(result) == 3


def test_task_that_began_late_is_not_repeated_after_a_kill(small_shop):
    shop = small_shop
    shop.extend("signals.worker_process_init.connect(lambda **_: wait_for_file('started'), weak=False)")
    result = shop.tasks.wait.delay("go")
    bridge = shop.celery.relet_adapter.bridge
    with shop.worker(worker_proc_alive_timeout=600) as worker:
        key = f"celery-run-{shop.job(result).id.hex}"
        mark = until(lambda: bridge.get(key))
        (shop.path / "started").touch()
        until(lambda: bridge.get(key) != mark)
        worker.kill()

    with shop.worker():
        shop.job(result, "dead")


def test_warm_shutdown_finishes_the_running_task_and_takes_no_other(shop):
    running = shop.tasks.wait.delay("go")
    with shop.worker() as worker:
        shop.await_event("waiting go")
        worker.terminate()
        until(lambda: "draining" in shop.log())
        worker.terminate()
        later = shop.tasks.add.delay(1, 2)
        (shop.path / "go").touch()
        assert worker.wait(WAIT_SECONDS) == 0

    assert (shop.job(running).state, shop.job(later).state) == ("succeeded", "ready")
    assert live_workers(shop) == []


def test_operator_can_drain_the_worker(small_shop):
    with small_shop.worker("-n", NODE) as worker:
        until(lambda: live_workers(small_shop))
        small_shop.command("workers", "drain", NODE)

        assert worker.wait(WAIT_SECONDS) == 0


@pytest.mark.parametrize("is_signalled", [False, True], ids=["finishes", "signal starts the grace"])
def test_drained_worker_waits_for_its_task_beyond_the_grace(small_shop, is_signalled):
    running = small_shop.tasks.wait_late.delay("go")
    with small_shop.worker("-n", NODE, RELET_GRACE="1ms", RELET_LEASE="6s") as worker:
        small_shop.await_event("waiting go")
        small_shop.relet.workers.drain(NODE)
        until(lambda: "draining" in small_shop.log())
        renewals = set()
        until(lambda: renewals.update(each.renewed_at for each in small_shop.relet.workers.list()) or len(renewals) > 2)
        assert small_shop.job(running).state == "running"

        if is_signalled:
            worker.terminate()
            small_shop.job(running, "ready")
        (small_shop.path / "go").touch()
        assert worker.wait(WAIT_SECONDS) == 0

    assert small_shop.job(running).state == ("ready" if is_signalled else "succeeded")


def test_lost_job_is_killed_and_left_to_its_next_run(shop):
    result = shop.tasks.wait_late.delay("go")
    with shop.worker("-c", "1", RELET_LEASE="3s") as worker:
        shop.await_event("waiting go")
        worker.send_signal(signal.SIGSTOP)
        until(lambda: not live_workers(shop))
        worker.send_signal(signal.SIGCONT)

        until(lambda: shop.events().count("waiting go") == 2)
        assert result.state == "PENDING"
        (shop.path / "go").touch()
        assert value(result) == 1


@pytest.mark.parametrize("pool", ["solo", "threads", "gevent"])
def test_other_pools_report_how_tasks_end(shop, pool):
    retried, failed = shop.tasks.flaky.delay(2), shop.tasks.read.delay("missing")

    with shop.worker("-P", pool, "-n", NODE, **COLD_START):
        assert shop.job(retried, "succeeded").result() == 2
        assert "in read" in shop.job(failed, "dead").attempts[0].stack
        assert value(shop.tasks.requeue_once.delay()) == "done"
        assert ask(shop, "ping") == {"ok": "pong"}


def test_gevent_pool_stops_tasks(small_shop):
    shop = small_shop
    limited, revoked = shop.tasks.wait.apply_async(["never"], time_limit=0.5), shop.tasks.wait.delay("revoked")

    with shop.worker("-P", "gevent", "-n", NODE, **COLD_START):
        shop.await_event("waiting revoked")
        revoked.revoke(terminate=True)
        shop.await_event(f"revoked {revoked.id}")
        with pytest.raises(TimeLimitExceeded):
            value(limited)
        ask(shop, "pool_grow", n=1)
        until(lambda: [slots for _, slots in live_workers(shop)] == [3])


def test_time_limit_is_left_to_a_pool_that_ignores_it(small_shop):
    small_shop.extend("@task\ndef nap(): time.sleep(0.5)")
    result = small_shop.celery.send_task("shop.nap", time_limit=0.01)

    with small_shop.worker("-P", "threads"):
        until(lambda: small_shop.job(result).state in ("succeeded", "dead"))

    assert small_shop.job(result).state == "succeeded"


def test_job_that_an_operator_runs_early_does_not_wait_for_its_countdown(small_shop):
    result = small_shop.tasks.add.apply_async((1, 2), countdown=3600)
    small_shop.command("jobs", "snooze", result.id, "--due", "now")

    with small_shop.worker():
        assert value(result) == 3


EXTENSIONS = """
from celery import bootsteps
from celery.worker.control import control_command

class Probe(bootsteps.StartStopStep):
    def start(self, _worker):
        record("boot step")

app.steps["worker"].add(Probe)
control_command(name="reload_rules")(lambda state, version: record("rules", version) or {"ok": version})
"""


def test_commands_take_effect_or_are_refused(shop):
    shop.extend(EXTENSIONS)
    shop.celery.control.broadcast("reload_rules", {"version": "old"})
    mail = shop.tasks.routed.delay()

    with shop.worker("-n", NODE, "-Q", "celery") as worker:
        shop.await_event("worker_ready")
        assert ask(shop, "reload_rules", version="new") == {"ok": "new"}
        assert ask(shop, "stats")["broker"]["transport"] == "relet"

        ask(shop, "pool_grow", n=2)
        until(lambda: live_workers(shop) == [(("celery",), 4)])
        ask(shop, "cancel_consumer", queue="celery")
        until(lambda: live_workers(shop) == [])
        unserved = shop.tasks.add.delay(1, 2)
        ask(shop, "add_consumer", queue="mail")
        assert value(mail) == "mail"
        with pytest.raises(UsageError, match="relet limits set"):
            shop.celery.control.rate_limit("shop.add", "1/s")

        shop.celery.control.shutdown()
        assert worker.wait(WAIT_SECONDS) == 0

    assert shop.job(unserved).state == "ready"
    assert [each for each in shop.events() if each.startswith(("boot", "rules"))] == ["boot step", "rules new"]


def test_tasks_can_be_revoked_by_stamp(small_shop):
    shop = small_shop
    with shop.worker("-n", NODE):
        shop.await_event("worker_ready")
        ask(shop, "revoke_by_stamped_headers", headers={"tenant_id": "7"})
        result = shop.tasks.add.s(1, 2).stamp(tenant_id="7").delay()

        with pytest.raises(TaskRevokedError):
            value(result)
        shop.job(result, "cancelled")


def test_monitor_receives_the_events_of_a_task(shop):
    events = []
    with shop.worker("-E"), shop.celery.connection() as connection:
        receiver = shop.celery.events.Receiver(connection, handlers={"*": events.append})
        monitor = Thread(target=receiver.capture)
        monitor.start()
        try:
            until(lambda: events)
            result = shop.tasks.add.delay(1, 2)
            until(lambda: any(event["type"] == "task-succeeded" for event in events))
        finally:
            receiver.should_stop = True
            monitor.join()

    kinds = [event["type"] for event in events if event.get("uuid") == result.id]
    assert kinds == ["task-received", "task-started", "task-succeeded"]


PAIRS = """
from celery.worker.request import Request

class Pairs(Task):
    def Strategy(self, task, app, consumer):
        waiting = []

        def receive(message, _body, ack, reject, _callbacks):
            waiting.append(Request(message, on_ack=ack, on_reject=reject, app=app, task=task))
            if len(waiting) == 2:
                record("pair", *sorted(request.args[0] for request in waiting))
                while waiting:
                    waiting.pop().acknowledge()

        return receive

@task(base=Pairs)
def pair(item): ...
"""


def test_own_strategy_gets_more_messages_than_the_pool_has_processes(small_shop):
    small_shop.extend(PAIRS)
    results = [small_shop.celery.send_task("shop.pair", [item]) for item in "ab"]

    with small_shop.worker("-c", "1"):
        for result in results:
            small_shop.job(result, "succeeded")

    assert "pair a b" in small_shop.events()


def test_only_beat_sends_periodic_tasks(small_shop):
    shop = small_shop
    schedule = {"beat_schedule": {"tick": {"task": "shop.periodic", "schedule": 0.5, "args": ["tick"]}}}
    shop.command("worker", "-A", "shop", "--burst", **schedule)
    assert not shop.relet.jobs.list()

    with ExitStack() as stack:
        stack.enter_context(shop.folder(**schedule).running("-m", "celery", "-A", "shop", "beat"))
        stack.enter_context(shop.worker(**schedule))
        shop.await_event("periodic tick acme")

    assert not shop.relet.schedules.list()
    assert "would run twice" not in shop.log(1)


def test_routines_of_an_earlier_relet_worker_end(small_shop):
    shop = small_shop
    schedule = {"beat_schedule": {"tick": {"task": "shop.periodic", "schedule": 1, "args": ["tick"]}}}
    with deployed(shop.path, shop.url) as earlier, earlier.worker(**schedule):
        shop.await_event("periodic tick acme")
    shop.extend("")

    with shop.worker(**schedule):
        until(lambda: not shop.relet.schedules.list())


REPLACED_POOL = """
from celery import bootsteps

class Replace(bootsteps.Step):
    requires = ("relet.contrib.celery.hosted.step:ReletStep",)

    def create(self, consumer):
        del consumer.pool.apply_async

app.steps["consumer"].add(Replace)
"""
OTHER_MESSAGES = """
import kombu
from celery import bootsteps

class Listen(bootsteps.ConsumerStep):
    def get_consumers(self, channel):
        return [kombu.Consumer(channel, [Queue("sensors")])]

app.steps["consumer"].add(Listen)
"""


@pytest.mark.parametrize(
    ("code", "variables", "error"),
    [
        (REPLACED_POOL, {}, "cannot follow the tasks of this worker's pool"),
        (OTHER_MESSAGES, {}, "the queue 'sensors' cannot be read"),
        ("", {"RELET_URL": ""}, "no store is named"),
    ],
    ids=["pool", "consumer", "store"],
)
def test_worker_refuses_to_start_if_it_cannot_work(small_shop, code, variables, error):
    small_shop.extend(code)
    result = small_shop.tasks.add.delay(1, 2)

    with small_shop.worker(**variables) as worker:
        assert worker.wait(WAIT_SECONDS) == 1

    assert error in small_shop.log()
    assert small_shop.job(result).info().claims == 0


BYPASSED_POOL = """
def bypass(sender, **_):
    pool, watched = sender.pool, sender.pool.apply_async
    del pool.apply_async
    sender.update_strategies()
    pool.apply_async = watched

signals.worker_ready.connect(bypass, weak=False)
"""


def test_worker_shuts_down_if_a_task_bypasses_the_watched_pool(small_shop):
    small_shop.extend(BYPASSED_POOL)
    result = small_shop.tasks.add.delay(1, 2)

    with small_shop.worker() as worker:
        assert worker.wait(WAIT_SECONDS) == 1
    small_shop.extend("")

    assert "cannot follow the tasks" in small_shop.log()
    with small_shop.worker():
        assert small_shop.job(result, "succeeded").result() == 3


THREADS = """
import sys, threading

def in_relets_thread(*what):
    if os.getpid() == main_pid and threading.current_thread() is not threading.main_thread():
        record("in a thread:", *what)

main_pid = os.getpid()
sys.addaudithook(lambda event, args: event == "import" and in_relets_thread("import", args[0]))
signals.task_revoked.connect(lambda **_: in_relets_thread("task_revoked"), weak=False)
register("watched", json.dumps, lambda text: in_relets_thread("decode") or json.loads(text[::-1]), "application/x-reversed")
"""


def test_threads_of_the_forking_process_import_nothing_and_run_no_handler(shop):
    shop.extend(THREADS)
    cancelled = shop.tasks.add.apply_async((1, 2), countdown=3600)
    shop.job(cancelled).cancel()

    with shop.worker("-E", **COLD_START):
        shop.job(shop.tasks.flaky.apply_async([9], serializer="reversed"), "dead")
        assert value(shop.tasks.limited.delay()) == "ran"
        shop.await_event(f"revoked {cancelled.id}")
        seen = [each for each in shop.events() if each.startswith("in a thread")]

    assert seen == []


SUBCLASS = """
import celery

class Tenanted(celery.Celery):
    def send_task(self, name, *args, **options):
        return super().send_task(name, *args, **options | {"task_id": "acme-1"})

app = Tenanted("tenants", broker="memory://")
"""


def test_subclass_keeps_its_behaviour(small_shop):
    (small_shop.path / "tenants.py").write_text(SUBCLASS)

    small_shop.folder().python("-c", "from tenants import app; app.conf.timezone; app.send_task('shop.add', [1, 2])")

    assert small_shop.job(small_shop.celery.AsyncResult("acme-1")).info().task == "shop.add"
    advice = small_shop.command("worker", "-A", "tenants", status=3, CELERY_LOADER="")
    assert "CELERY_LOADER=" in advice
    assert "class App(Tenanted, relet.contrib.celery.Celery)" in advice


@pytest.mark.parametrize(
    ("call", "state"),
    [
        ("app.control.revoke('first')", "cancelled"),
        ("assert app.connection_for_read().transport.driver_type == 'relet'", "ready"),
        ("assert app.connection().transport.driver_type == 'relet'", "ready"),
        ("app.send_task('shop.echo', ['ann', 'hunter2'])", "ready"),
    ],
)
def test_first_use_of_an_application_already_reaches_relet(small_shop, call, state):
    result = small_shop.tasks.add.apply_async((1, 2), task_id="first")

    small_shop.folder().python("-c", f"import celery; app = celery.Celery(broker='memory://'); {call}")

    assert small_shop.job(result).state == state
    shown = [job.args for job in small_shop.relet.jobs.list()]
    assert len(shown) == 1 + ("send_task" in call)
    assert "hunter2" not in str(shown)


def test_connection_to_another_broker_is_left_alone(small_shop):
    with small_shop.celery.connection_for_read("memory://other") as connection:
        assert type(connection) is kombu.Connection


def test_relets_commands_find_an_unchanged_application(shop):
    shop.extend(EXTENSIONS + "app.conf.worker_send_task_events = True")

    shop.command("migrate", "-A", "shop")
    report = shop.command("doctor", "-A", "shop")

    assert "boot steps" not in report
    assert "Flower" not in report
    with shop.folder().serving("-m", "relet", "web", "-A", "shop", "--auth", "off", "--port", "PORT") as client:
        shop.tasks.add.delay(1, 2)
        assert "shop.add" in client.get("/admin/workers/jobs").text


@pytest.mark.skipif(celery.VERSION < (5, 7), reason="older versions cannot spawn their children")
def test_spawned_children_run_tasks(small_shop):
    with small_shop.worker("-c", "1", worker_pool_start_method="spawn", worker_proc_alive_timeout=600, **COLD_START):
        assert small_shop.job(small_shop.tasks.flaky.delay(1), "succeeded").result() == 1


def test_task_and_worker_outlast_a_store_outage(tmp_path, own_pg):
    url = own_pg.url(own_pg.create_database())
    migrate(url)
    with deployed(tmp_path, url, has_loader=True) as shop, shop.worker("-n", NODE, "-E"):
        result = (shop.tasks.wait.s("go") | shop.tasks.add.s(1)).delay()
        shop.await_event("waiting go")
        own_pg.stop(immediate=True)
        (shop.path / "go").touch()
        until(lambda: "unavailable" in shop.log())
        own_pg.start()

        assert value(result) == 2
        assert ask(shop, "ping") == {"ok": "pong"}
        assert shop.events().count("waiting go") == 1


PAUSE_BEFORE_MAILBOX = """
from celery.worker.pidbox import Pidbox

def start_when_told(mailbox, consumer, start=Pidbox.start):
    record("connected")
    while not Path("go").exists():
        time.sleep(0.01)
    start(mailbox, consumer)

Pidbox.start = start_when_told
"""


def test_worker_outlasts_an_outage_that_begins_while_it_starts(tmp_path, migrated_pg_url):
    with PostgresProxy(migrated_pg_url) as proxy, deployed(tmp_path, migrated_pg_url, has_loader=True) as shop:
        shop.extend(PAUSE_BEFORE_MAILBOX)
        with shop.worker("-n", NODE, RELET_URL=proxy.url) as worker:
            shop.await_event("connected")
            proxy.refuse()
            (shop.path / "go").touch()
            until(lambda: "worker_ready" in shop.events() or worker.poll() is not None)
            assert worker.poll() is None
            proxy.restore()

            assert value(shop.tasks.add.delay(1, 2)) == 3
            # The mailbox takes commands only from its first poll after the outage.
            assert until(lambda: shop.celery.control.ping([NODE])) == [{NODE: {"ok": "pong"}}]


def test_relet_worker_for_all_queues_does_not_count_as_a_user_of_the_mailbox(small_shop):
    with closing(small_shop.relet.open_store()) as store:
        Worker(store, queues=(), tasks=["other"])
    with small_shop.worker():
        small_shop.await_event("worker_ready")

    assert "already using this process mailbox" not in small_shop.log()
