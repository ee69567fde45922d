"""How many connections a Celery application holds, and how it notices that the store is down."""

import psycopg
import pytest
from kombu.exceptions import OperationalError

from relet.contrib.celery import Celery
from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.commands import migrate
from tests.support.waiting import until

pytestmark = pytest.mark.slow

MANY_OBJECTS = """
import gc, weakref
from {module} import Celery
from relet import App

opened = []
open_store = App.open_store
App.open_store = lambda app: opened.append(app.url) or open_store(app)

def client():
    return Celery("client", broker="memory://", backend="relet", set_as_current=False)

results = [client().send_task("shop.add", [n, n]) for n in range(20)]
with client() as closed:
    results[0] = closed.send_task("shop.add", [0, 0])
del closed
assert [result.state for result in results] == ["PENDING"] * 20
assert len(opened) == 1, opened

last = client()
last.control.revoke(results[0].id)
last.control.ping(timeout=0.01)
clients = [weakref.ref(each) for each in (last, *(result.app for result in results))]
del results, last
gc.collect()
assert not any(each() for each in clients)
"""


@pytest.mark.parametrize("module", ["celery", "relet.contrib.celery"])
def test_celery_objects_share_a_connection_and_can_be_collected(tmp_path, shared_url, module):
    with deployed(tmp_path, shared_url, has_loader=module == "celery") as shop:
        shop.folder().python("-c", MANY_OBJECTS.format(module=module))

        assert len(shop.relet.jobs.list()) == 21


SEPARATE_OBJECTS = """
from relet.contrib.celery import Celery

moved, other = Celery("moved", broker="memory://"), Celery("other", broker="memory://")
elsewhere = Celery("elsewhere", broker="memory://", relet="sqlite:///elsewhere.db")
for each in (moved, other, elsewhere):
    each.send_task(f"{each.main}.before")

moved.relet.settings = moved.relet.settings.override({"url": "sqlite:///moved.db"})
moved.relet.task(name="native")(lambda: None)
elsewhere.close()
for each in (moved, other, elsewhere):
    each.send_task(f"{each.main}.after")

def tasks(app):
    return sorted(job.task for job in app.relet.jobs.list())

assert tasks(moved) == ["moved.after"]
assert tasks(other) == ["moved.before", "other.after", "other.before"]
assert tasks(elsewhere) == ["elsewhere.after", "elsewhere.before"]
assert not other.relet.tasks
"""


def test_changing_one_celery_object_leaves_the_others_alone(tmp_path):
    with deployed(tmp_path, f"sqlite:///{tmp_path}/jobs.db") as shop:
        shop.folder().python("-c", SEPARATE_OBJECTS)


BACKEND_PID = """
@task
def backend_pid():
    other = Celery("other", broker="memory://", set_as_current=False)
    other.send_task("shop.add", [1, 2], queue="unserved")
    pids = set()
    for each in (app, other):
        with each.relet_adapter.bridge.app._shared_store.use("read") as store:
            pids.add(store._db.wire.connection.info.backend_pid)
    (pid,) = pids
    return pid

@task
def backend_pids():
    return [backend_pid() for _ in range(3)]
"""


def test_child_keeps_one_connection_while_it_is_busy_and_gives_it_up_when_idle(tmp_path, migrated_pg_url):
    with deployed(tmp_path, migrated_pg_url, has_loader=True) as shop:
        shop.extend(BACKEND_PID)
        with shop.worker("-c", "1", "-Q", "celery"), psycopg.connect(shop.url, autocommit=True) as server:
            (pid,) = set(value(shop.celery.send_task("shop.backend_pids")))

            until(lambda: not server.execute("select from pg_stat_activity where pid = %s", [pid]).rowcount)
            assert value(shop.celery.send_task("shop.backend_pid")) != pid


@pytest.fixture
def url(own_pg):
    url = own_pg.url(own_pg.create_database())
    migrate(url)
    return url


@pytest.mark.parametrize("has_loader", [True, False], ids=["loader", "class"])
def test_health_check_fails_while_the_store_is_down(tmp_path, own_pg, url, has_loader):
    intervals = []
    with deployed(tmp_path, url, has_loader=has_loader) as shop, shop.celery.connection() as connection:
        assert connection.ensure_connection(max_retries=0) is connection
        own_pg.stop(immediate=True)

        with pytest.raises(OperationalError, match="PostgreSQL"):
            connection.ensure_connection(lambda _, interval: intervals.append(interval), 2, 0.25, interval_step=0.125)
        with pytest.raises(OperationalError):
            connection.ensure_connection(timeout=0.1, interval_start=0.2)
        with pytest.raises(ConnectionError):
            connection.connect()

        connection.ensure_connection(lambda *_: own_pg.start(), max_retries=1, interval_start=0)
        connection.connect()
    assert intervals == [0.25, 0.375]


def test_health_check_passes_before_the_first_migration(pg_url):
    with Celery("shop", broker="memory://", relet=pg_url, set_as_current=False) as app, app.connection() as connection:
        assert connection.ensure_connection(max_retries=0).connected


DUE_NOW = """
from datetime import UTC, datetime
app.conf.beat_schedule = {
    "daily": {"task": "shop.process", "schedule": 86400, "last_run_at": datetime(2020, 1, 1, tzinfo=UTC)}
}
"""


def test_beat_and_worker_wait_for_the_store(tmp_path, own_pg, url):
    with deployed(tmp_path, url, has_loader=True) as shop:
        shop.extend(DUE_NOW)
        own_pg.stop(immediate=True)
        beat = ("-m", "celery", "-A", "shop", "beat", "--scheduler", "celery.beat:Scheduler")
        with shop.folder().running(*beat), shop.worker():
            until(lambda: "Beat sends nothing" in shop.log(0) and "Cannot connect to relet://" in shop.log(1))
            own_pg.start()

            until(lambda: [job.task for job in shop.relet.jobs.list(state="succeeded")] == ["shop.process"])


def test_channels_client_has_no_messages_to_show(shop):
    shop.tasks.add.delay(1, 2)
    client = shop.celery.connection().channel().client

    assert (client.llen("celery"), client.lindex("celery", -1), client.lrange("celery", 0, -1)) == (1, None, [])
