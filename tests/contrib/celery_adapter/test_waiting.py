"""Waiting for a group or a chord with Relet's backend. The tests store the results themselves."""

import pickle

import pytest
from celery import Celery as PlainCelery
from celery import chord, group
from celery.exceptions import TaskRevokedError
from celery.exceptions import TimeoutError as CeleryTimeoutError
from celery.result import ResultSet

from relet.contrib.celery import backend
from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.proxy import PostgresProxy
from tests.support.waiting import WAIT_SECONDS


@pytest.fixture(autouse=True)
def small_polls(monkeypatch):
    monkeypatch.setattr(backend, "FRONT", 2)
    monkeypatch.setattr(backend, "SWEEP", 5)


def pending(shop, count):
    return shop.celery.GroupResult("group", [shop.celery.AsyncResult(str(n)) for n in range(count)])


def in_turn(*actions):
    """Return an `on_interval` that takes one of these actions at each call."""
    left = iter(actions)
    return lambda *_: next(left, int)()


def test_results_keep_the_order_of_the_members(shop):
    steps = [lambda n=n: shop.celery.backend.mark_as_done(str(n), n) for n in reversed(range(12))]
    result = pending(shop, 12)

    assert result.get(WAIT_SECONDS, interval=0.001, on_interval=in_turn(*steps)) == [*range(12)]


def test_failure_of_the_last_member_is_raised_while_the_others_wait(shop):
    fail = in_turn(lambda: shop.celery.backend.mark_as_failure("29", KeyError("last")))

    with pytest.raises(KeyError, match="last"):
        pending(shop, 30).get(WAIT_SECONDS, on_interval=fail)


def test_errors_are_values_without_propagate(shop):
    backend = shop.celery.backend
    backend.mark_as_failure("0", KeyError())
    backend.mark_as_revoked("1")
    backend.mark_as_done("2", 2)

    assert [type(each) for each in pending(shop, 3).get(WAIT_SECONDS, propagate=False)] == [
        KeyError,
        TaskRevokedError,
        int,
    ]


def test_on_message_gets_each_state_once_and_callback_each_result(shop):
    backend = shop.celery.backend
    steps = in_turn(
        lambda: backend.store_result("1", {"done": 1}, "PROGRESS"),
        int,
        lambda: backend.mark_as_done("1", "second"),
        lambda: backend.mark_as_done("0", "first"),
    )
    messages, values = [], []

    pending(shop, 2).get(
        WAIT_SECONDS, on_interval=steps, on_message=messages.append, callback=lambda *each: values.append(each)
    )

    assert [(each["task_id"], each["status"]) for each in messages] == [
        ("1", "PROGRESS"),
        ("1", "SUCCESS"),
        ("0", "SUCCESS"),
    ]
    assert values == [("1", "second"), ("0", "first")]


def test_timeout_comes_only_after_every_member_was_read(shop):
    shop.celery.backend.mark_as_done("29", "last")
    ended = pending(shop, 30).iter_native(timeout=0.000001)

    assert next(ended)[0] == "29"
    with pytest.raises(CeleryTimeoutError):
        next(ended)


def test_nested_ignored_and_foreign_results_are_joined(shop):
    other = PlainCelery("other", broker="memory://", backend="cache+memory://", loader="app", set_as_current=False)
    other.backend.mark_as_done("foreign", "abroad")
    for task_id in ("0", "1", "own"):
        shop.celery.backend.mark_as_done(task_id, task_id)
    ignored = shop.tasks.unstorable.delay()

    members = [shop.celery.AsyncResult("own"), pending(shop, 2), ignored, other.AsyncResult("foreign")]

    assert value(ResultSet(members)) == ["own", ["0", "1"], None, "abroad"]


def test_revoked_step_ends_the_wait_for_its_chain(shop):
    add = shop.tasks.add
    result = group(add.s(n, n) | add.s(1) for n in range(2)).delay()

    result.results[1].parent.revoke()

    with pytest.raises(TaskRevokedError):
        value(result)


def test_chord_raises_the_error_of_its_member(shop):
    result = chord(shop.tasks.add.s(n, n) for n in range(12))(shop.tasks.total.s())
    fail = in_turn(lambda: shop.celery.backend.mark_as_failure(result.parent.results[-1].id, KeyError("last")))

    with pytest.raises(KeyError, match="last"):
        result.get(WAIT_SECONDS, on_interval=fail)


def test_result_of_a_group_can_be_saved_and_pickled(shop):
    result = pending(shop, 2).save()

    assert shop.celery.GroupResult.restore("group") == result
    assert pickle.loads(pickle.dumps(result)).id == "group"


@pytest.mark.parametrize("kind", ["group", "chord"])
def test_members_are_read_together(tmp_path, migrated_pg_url, monkeypatch, kind):
    monkeypatch.undo()
    with PostgresProxy(migrated_pg_url) as proxy, deployed(tmp_path, proxy.url) as shop:
        result = pending(shop, 3000)
        if kind == "chord":
            result = shop.celery.AsyncResult("body", parent=result)
        shop.celery.backend.mget([b"one", b"other"])
        proxy.forget()

        with pytest.raises(CeleryTimeoutError):
            result.get(timeout=0.000001)

        assert proxy.traffic()[1] < 20
