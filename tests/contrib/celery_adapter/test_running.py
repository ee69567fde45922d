"""Celery's features on both kinds of worker and both engines, with the default pool of processes."""

import math
from datetime import UTC, datetime
from decimal import Decimal
from uuid import uuid4

import pytest
from celery import chord, group
from celery.exceptions import ChordError, TaskRevokedError, TimeLimitExceeded, WorkerLostError
from kombu.exceptions import ContentDisallowed

from relet.contrib.celery import Celery
from relet.errors import PayloadError
from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.commands import migrate
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module", params=["sqlite-relet", "postgres-relet", "sqlite-celery", "postgres-celery"])
def shop(request, tmp_path_factory):
    engine, worker = request.param.split("-")
    path = tmp_path_factory.mktemp("shop")
    url = f"sqlite:///{path}/jobs.db"
    if engine == "postgres":
        server = request.getfixturevalue("pg")
        name = server.create_database()
        url = server.url(name)
    migrate(url)
    flags = ("-Q", "celery,default") if worker == "celery" else ()
    with deployed(path, url, has_loader=worker == "celery") as deployment, deployment.worker(*flags, RELET_GRACE="1s"):
        yield deployment
    if engine == "postgres":
        server.drop_database(name)


@pytest.mark.parametrize("options", [{}, {"compression": "gzip"}, {"serializer": "reversed"}, {"argsrepr": "()"}])
def test_arguments_arrive_as_they_were_sent(shop, options):
    assert value(shop.tasks.echo.apply_async((1, 2, 3), {"x": 4}, **options)) == [1, 2, [3], {"x": 4}]


def test_own_options_arrive_as_properties(shop):
    options = {"shop_branch": "main", "shop_roles": ["admin"], "shop_user": uuid4()}

    assert value(shop.tasks.own_options.apply_async(**options, shop_unserializable=object())) == options


def test_values_that_native_tasks_refuse_arrive_too(shop):
    for each in (datetime(2030, 1, 1, tzinfo=UTC), Decimal("1.10"), 10**30, math.inf, "\0\ud800", "x" * 7_000_000):
        assert value(shop.tasks.echo.delay(each))[0] == each
    assert value(shop.tasks.echo.delay(1, 2, 3, **{"rest": 4, "a b": 5}))[2:] == [[3], {"rest": 4, "a b": 5}]


def test_pickle_is_not_read_unless_accepted(shop):
    result = shop.tasks.add.apply_async((1, 2), serializer="pickle")

    with pytest.raises(ContentDisallowed):
        value(result)
    shop.job(result, "dead")


def test_retry_with_an_edited_preview_is_refused_at_once(shop):
    job = shop.job(shop.tasks.add.apply_async((1, "2"), serializer="reversed"), "dead")

    with pytest.raises(PayloadError, match="cannot be edited"):
        job.retry(patch={"y": 2})
    assert job.state == "dead"


def test_ignored_result_is_not_stored(shop):
    result = shop.tasks.unstorable.delay()

    assert shop.job(result, "succeeded").info().result is None
    assert result.state == "PENDING"


def test_task_sees_what_its_process_has_set_up(shop):
    pid, connection = value(shop.tasks.process.delay())

    assert connection == pid


def test_canvas_runs(shop):
    add, total = shop.tasks.add, shop.tasks.total

    assert value((add.s(1, 1) | group(add.s(1), add.s(2) | add.s(3)) | total.s()).delay()) == 10
    assert value(group([add.s(n, n) for n in range(3)]).delay()) == [0, 2, 4]


def test_retries_are_attempts_of_one_job(shop):
    result = shop.tasks.flaky.delay(4)

    assert value(result) == 4
    assert [each.error for each in shop.job(result, "succeeded").attempts[:4]] == ["OSError: down"] * 4
    until(lambda: ("retry: Retry in 0s" if shop.has_loader else "failed (attempt 4), next attempt") in shop.log())


def test_exhausted_retries_leave_a_dead_letter(shop):
    result = shop.tasks.flaky.delay(9)

    with pytest.raises(OSError, match="down"):
        value(result)
    assert shop.job(result, "dead").info().attempts == 5


def test_each_retry_with_other_arguments_runs(shop):
    shop.tasks.split.delay(["a", "b"])

    shop.await_event("item a")
    shop.await_event("item b")


def test_rejected_message_is_requeued(shop):
    assert value(shop.tasks.requeue_once.delay()) == "done"


def test_retrying_an_edited_dead_letter_completes_its_chord(shop):
    member = shop.tasks.read.s("missing")
    failing = member.freeze()
    result = chord([member, shop.tasks.add.s(1, 1)])(shop.tasks.total.s())
    with pytest.raises((ChordError, FileNotFoundError)):
        value(result)
    until(lambda: shop.celery.AsyncResult(result.id).failed())
    (shop.path / "present").write_text("40")

    shop.job(failing, "dead").retry(patch={"name": "present"})

    until(lambda: shop.celery.AsyncResult(result.id).result == 42)
    assert [each.split()[0] for each in shop.events() if failing.id in each] == ["call", "failed", "call"]


def test_failed_chord_does_not_revoke_its_body_for_good(shop):
    member = shop.tasks.read.s("later")
    failing = member.freeze()
    chord([member, shop.tasks.add.s(3, 4)], group(shop.tasks.total.s(), shop.tasks.echo.s())).delay()
    job = shop.job(failing, "dead")
    (shop.path / "later").write_text("70")

    job.retry()

    shop.await_event("total 70 7")


def test_soft_time_limit_is_raised_in_the_task(shop):
    assert value(shop.tasks.wait.apply_async(["never"], soft_time_limit=1)) == "soft limit"


def test_hard_time_limit_is_final_and_reaches_the_result(shop):
    result = shop.tasks.wait_late.apply_async(["never"], time_limit=0.5, link_error=shop.tasks.on_error.s())

    with pytest.raises(TimeLimitExceeded):
        value(result)
    shop.await_event(f"errback {result.id} TimeLimitExceeded")
    assert [each.outcome for each in shop.job(result, "dead").attempts] == ["timeout"]


def test_task_that_kills_its_process_returns_only_if_allowed(shop):
    assert value(shop.tasks.die_and_return.delay("first")) == "survived"
    with pytest.raises(WorkerLostError, match="SIGKILL" if shop.has_loader else "reject_on_worker_lost"):
        value(shop.tasks.die.delay("second"))


def test_expired_task_is_revoked(shop):
    result = shop.tasks.add.apply_async((1, 2), expires=datetime(2020, 1, 1, tzinfo=UTC))

    shop.job(result, "cancelled")
    assert result.state == "REVOKED"


def test_cancel_in_relet_reaches_the_result(shop):
    result = shop.tasks.add.apply_async((1, 2), countdown=3600)
    (scheduled,) = until(shop.celery.control.inspect().scheduled).values()
    assert result.id in [each["request"]["id"] for each in scheduled]

    shop.job(result, "scheduled").cancel()

    with pytest.raises(TaskRevokedError):
        value(result)
    shop.await_event(f"revoked {result.id}")


def test_revoke_spares_a_running_task_and_stops_a_later_step(shop):
    result = (shop.tasks.wait.s("go") | shop.tasks.add.s(1)).delay()
    shop.await_event("waiting go")

    shop.celery.control.revoke([result.id, result.parent.id])
    (shop.path / "go").touch()

    shop.job(result, "cancelled")
    assert (value(result.parent), result.state) == (1, "REVOKED")


def test_revoke_keeps_the_state_of_a_task_that_runs_on_the_old_broker(shop):
    shop.celery.backend.store_result("elsewhere", None, "STARTED")

    shop.celery.control.revoke("elsewhere")

    assert shop.celery.AsyncResult("elsewhere").state == "STARTED"


def test_active_task_can_be_inspected_and_terminated(shop):
    result = shop.tasks.wait.delay("terminated")
    shop.await_event("waiting terminated")
    inspect = shop.celery.control.inspect(timeout=WAIT_SECONDS, limit=1)
    (name,) = inspect.ping()
    assert (result.id, ["terminated"]) in [(each["id"], each["args"]) for each in inspect.active()[name]]
    assert inspect.query_task(result.id)[name][result.id][0] == "active"
    assert inspect.stats()[name]["pool"]["max-concurrency"] == 2
    assert "shop.add" in inspect.registered()[name]

    result.revoke(terminate=True)

    shop.await_event(f"revoked {result.id}")
    until(lambda: result.id in inspect.revoked()[name])


@pytest.mark.parametrize(("signal", "cleans_up"), [("SIGUSR1", True), ("KILL", False)])
def test_revoke_sends_a_signal_that_the_task_handles(shop, signal, cleans_up):
    result = shop.tasks.wait.delay(signal)
    shop.await_event(f"waiting {signal}")

    result.revoke(terminate=True, signal=signal)

    shop.job(result, "cancelled")
    until(lambda: (f"cleaned up {signal}" in shop.events()) is cleans_up)


def test_rate_limit_also_holds_for_a_sender_without_the_task(shop):
    assert value(shop.tasks.limited.delay()) == "ran"

    result = Celery(relet=shop.relet, set_as_current=False).send_task("shop.limited")

    until(lambda: shop.jobs(result)[0].state == "waiting")
    (held,) = until(lambda: [held for queue in shop.relet.status().queues for held in queue.held if held.name])
    assert (held.cause, held.name) == ("shared_limit", "shop.limited")


def test_native_tasks_and_flows_share_the_worker(shop):
    stranger = Celery(relet=shop.url, set_as_current=False)
    with stranger.relet:
        sent = [shop.celery.send_task("shop.double", [2]), stranger.send_task("shop.double", kwargs={"number": 2})]

    assert [shop.job(each).result(WAIT_SECONDS) for each in sent] == [4, 4]
    assert value(shop.celery.AsyncResult(shop.tasks.checkout.enqueue().result(WAIT_SECONDS))) == 42


def test_operator_can_enqueue_a_celery_task(shop):
    assert shop.relet.enqueue_by_name("shop.add", {"x": 1, "y": 2}).result(WAIT_SECONDS) == 3


def test_commands_take_a_celery_id_and_a_celery_task(shop):
    result = shop.tasks.add.delay(1, 2)

    assert str(shop.job(result).id) in shop.command("jobs", "show", result.id)
    assert "12345" in shop.command("run", "shop.add", "x=12000", "y=345", "-A", "shop")
