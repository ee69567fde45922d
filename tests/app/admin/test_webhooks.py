"""Test adding and managing webhooks, and listing and resending their deliveries, through the app."""

from collections.abc import Iterator
from uuid import uuid4

import pytest

from relet import App
from relet.errors import NotFound, Refused, UsageError
from tests.support.apps import app_with

URL = "https://example.com/hook"


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with app_with(shared_url) as made:
        yield made


def test_webhook_can_be_added_updated_disabled_and_deleted(app: App) -> None:
    added = app.webhooks.add(URL, ["job.dead"], queues=["mail"], by="ann")
    assert (added.name, added.secret is not None) == ("example.com", True)
    assert app.webhooks.add(URL, ["*"], format="cloudevents").secret is None
    (hook,) = app.webhooks
    info = hook.info()
    assert (info.events, info.queues, info.format, info.active) == (("*",), (), "cloudevents", True)
    assert added.secret is not None
    assert added.secret not in repr(info)
    assert hook.rotate() != added.secret
    assert hook.disable("moved", by="ann") is True
    assert (hook.info().active, hook.info().disable_reason, hook.info().disabled_by) == (False, "moved", "ann")
    assert hook.disable() is False
    assert hook.enable() is True
    hook.delete()
    assert app.webhooks.list() == []


def test_delivery_can_be_listed_and_redelivered(app: App) -> None:
    app.webhooks.add(URL, ["job.dead"], name="alerts")
    delivery_id = app.webhooks["alerts"].test()
    (sent,) = app.webhooks.deliveries("alerts", state="pending")
    assert (sent.id, sent.event, sent.job_id, sent.attempts) == (delivery_id, "webhook.test", None, 0)
    assert app.webhooks.attempts(delivery_id) == []
    with pytest.raises(Refused):
        app.webhooks.redeliver(delivery_id)
    app.cancel(sent.sender_id, "no")
    assert app.webhooks.deliveries(state="dropped")[0].id == delivery_id
    assert app.webhooks.redeliver(delivery_id) == app.webhooks.deliveries()[0].sender_id


def test_unknown_webhook_or_invalid_argument_raises(app: App) -> None:
    hook = app.webhooks["none"]
    for method in (hook.info, hook.test, hook.rotate, hook.disable, hook.enable, hook.delete):
        with pytest.raises(NotFound):
            method()
    for read in (app.webhooks.attempts, app.webhooks.redeliver):
        with pytest.raises(NotFound):
            read(uuid4())
    with pytest.raises(UsageError):
        app.webhooks.add("ftp://example.com", ["*"])
    with pytest.raises(UsageError):
        app.webhooks.deliveries(state="sent")


def test_job_enqueued_with_a_notify_url_creates_a_webhook_delivery_when_it_ends(app: App) -> None:
    @app.task
    def work(n: int) -> int:
        return n

    with pytest.raises(UsageError):
        work.options(notify="file:///etc/passwd")
    job = work.options(notify=URL).options(tags={"a": "b"}).enqueue(1)
    job.cancel("no")
    with app._shared_store.use() as store:
        store.create_deliveries(app.ids.jobs, 10)
    assert [(sent.webhook, sent.event, sent.job_id) for sent in app.webhooks.deliveries(job=job.id)] == [
        ("", "job.cancelled", job.id)
    ]


def test_webhook_concurrency_can_be_limited_before_any_webhook_is_sent(app: App) -> None:
    app.limits["webhooks:receiver"].set(concurrency=10)
    assert [limit.name for limit in app.limits.list()] == ["webhooks:receiver"]


def test_each_distinct_url_on_same_host_gets_its_own_webhook_name(app: App) -> None:
    names = [
        app.webhooks.add(f"https://hooks.example.com/{path}", ["job.dead"]).name
        for path in ("alerts", "billing", "alerts", "else")
    ]
    assert names == ["hooks.example.com", "hooks.example.com-2", "hooks.example.com", "hooks.example.com-3"]
    assert len(app.webhooks.list()) == 3


@pytest.mark.parametrize("merge", [{"rerun": True}, {"debounce": "1h"}])
@pytest.mark.parametrize("urls", [(URL, None), (None, URL)])
def test_merged_job_notifies_if_either_call_gave_a_url(app: App, merge: dict, urls: tuple) -> None:
    @app.task(unique="one", **merge)
    def work(n: int) -> None: ...

    job, _ = (work.options(notify=url).enqueue(n) for n, url in enumerate(urls))
    job.cancel("no")
    with app._shared_store.use() as store:
        store.create_deliveries(app.ids.jobs, 10)
    assert [sent.event for sent in app.webhooks.deliveries(job=job.id)] == ["job.cancelled"]
