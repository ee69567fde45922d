"""A task that never began, or that can still finish, does not become a dead letter under `relet worker`."""

import signal

import psycopg
import pytest
from celery.exceptions import WorkerLostError

from relet.contrib.celery.history import read_last_run
from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

BAD_START = """
@signals.worker_process_init.connect(weak=False)
def load_model(**_):
    if Path("dies").exists():
        os.kill(os.getpid(), signal.SIGKILL)
    while Path("hangs").exists():
        time.sleep(0.02)
"""


def marked_starts(shop, result):
    return read_last_run(shop.celery.relet_adapter.bridge, shop.job(result).id.bytes).starts


def test_task_waits_while_children_die_at_their_start(shop):
    shop.extend(BAD_START)
    (shop.path / "dies").touch()
    result = shop.tasks.add.delay(1, 2)

    with shop.worker():
        until(lambda: "before it could begin shop.add" in shop.log())
        (shop.path / "dies").unlink()
        assert value(result) == 3

    assert "SIGKILL" in shop.log()
    assert shop.job(result).info().attempts == 0


def test_task_waits_while_children_cannot_import_the_application(shop):
    shop.extend("assert os.environ.setdefault('LAUNCHER', str(os.getpid())) == str(os.getpid()), 'not set up'")
    result = shop.tasks.add.delay(1, 2)

    with shop.worker():
        until(lambda: "before it could begin shop.add" in shop.log())

    assert (result.state, shop.job(result).info().attempts) == ("PENDING", 0)
    assert "No job can run in them" in shop.log()
    assert "a module that does so, or run `celery worker`" in shop.log()


@pytest.mark.parametrize("last_signal", ["SIGKILL", "SIGINT"])
def test_task_runs_if_its_worker_ends_while_the_child_starts(shop, last_signal):
    shop.extend(BAD_START)
    (shop.path / "hangs").touch()
    result = shop.tasks.add.delay(1, 2)
    with shop.worker() as worker:
        until(lambda: marked_starts(shop, result))
        worker.terminate()
        shop.await_event("worker_shutting_down")
        worker.send_signal(signal.Signals[last_signal])
        worker.wait(WAIT_SECONDS)
    (shop.path / "hangs").unlink()

    with shop.worker():
        assert value(result) == 3


KILLS_ITS_WORKER = """
os.environ.setdefault("WORKER", str(os.getpid()))

@signals.worker_process_init.connect(weak=False)
def load_model(**_):
    if not Path("killed").exists():
        Path("killed").touch()
        os.kill(int(os.environ["WORKER"]), signal.SIGKILL)
"""


def test_task_runs_if_its_worker_is_killed_at_the_first_moment_of_the_childs_setup(shop):
    shop.extend(KILLS_ITS_WORKER)
    result = shop.tasks.add.delay(1, 2)
    with shop.worker() as worker:
        worker.wait(WAIT_SECONDS)

    with shop.worker():
        assert value(result) == 3


def test_task_is_not_repeated_if_an_outage_delays_the_end_of_its_mark(tmp_path, new_migrated_pg_url):
    with deployed(tmp_path, new_migrated_pg_url) as shop, psycopg.connect(new_migrated_pg_url) as other:
        shop.extend(BAD_START)
        (shop.path / "hangs").touch()
        result = shop.tasks.die.delay("died")
        with shop.worker():
            until(lambda: marked_starts(shop, result))
            # A sequence is not rolled back, so this refuses exactly one write.
            other.execute("create sequence writes")
            refusal = "case when key like 'celery-run-%' then nextval('public.writes') > 1 end"
            other.execute(f"alter table relet.adapter_value add check ({refusal}) not valid")
            other.commit()
            (shop.path / "hangs").unlink()
            with pytest.raises(WorkerLostError):
                value(result)
        assert len(shop.job(result, "dead").attempts) == 2  # The second run has only reported the loss.


def test_task_that_began_in_a_slow_child_is_not_repeated_and_names_its_signal(shop):
    shop.extend(BAD_START)
    (shop.path / "hangs").touch()
    result = shop.tasks.die.delay("died")

    with shop.worker():
        until(lambda: marked_starts(shop, result))
        (shop.path / "hangs").unlink()
        with pytest.raises(WorkerLostError, match="SIGKILL; out of memory"):
            value(result)


def test_second_sigterm_requeues_only_what_would_run_again(shop):
    early, late = shop.tasks.wait.delay("early"), shop.tasks.wait_late.delay("late")
    with shop.worker() as worker:
        shop.await_event("waiting early")
        shop.await_event("waiting late")
        worker.terminate()
        shop.await_event("worker_shutting_down")
        worker.terminate()
        shop.job(late, "ready")
        (shop.path / "early").touch()
        worker.wait(WAIT_SECONDS)

    assert (early.state, shop.job(early).state) == ("SUCCESS", "succeeded")


def test_sigint_after_sigterm_still_interrupts_every_task(shop):
    result = shop.tasks.wait.delay("never")
    with shop.worker("--worker", "mail@box") as worker:
        shop.await_event("waiting never")
        assert shop.celery.control.ping(["mail@box"]) == shop.celery.control.ping() == [{"mail@box": {"ok": "pong"}}]
        worker.terminate()
        shop.await_event("worker_shutting_down")
        worker.send_signal(signal.SIGINT)
        worker.wait(WAIT_SECONDS)

    assert shop.job(result).state == "ready"
    assert "without acks_late become dead letters" in shop.log()
