"""How a queue's `max_wait` and `counts` are set, and who reads them."""

import re
from datetime import timedelta

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.cli import main
from relet.errors import UsageError
from relet.maintain.declarations import declare
from relet.operations.demand import DemandSnapshot
from relet.rules.limits.limits import QueueRule
from relet.testing import relet_test
from relet.web.site import make_site
from tests.problems.incidents import Shop


def deploy(shop: Shop, **options) -> None:
    app = App(shop.bed.url)
    app.queue("mail", **options)
    declare(shop.store, app, app.settings)


def shown(shop: Shop) -> tuple[str | None, str | None]:
    (queue,) = [queue for queue in shop.app.status().queues if queue.name == "mail"] or [None]
    return (queue.max_wait, queue.limit) if queue else (None, None)


def test_max_wait_follows_the_code_and_does_not_limit_claims(shop: Shop):
    deploy(shop, max_wait="90s")
    assert shown(shop) == ("1m30s", None)
    assert shop.bed.rows("select name from relet.limit_rule where active = 1") == []
    shop.store.declare_queue_limits({"mail": QueueRule(2)}, "a worker of an earlier release")
    assert shown(shop) == ("1m30s", "2 at once")
    deploy(shop)
    assert shown(shop) == (None, None)


def test_operator_overrides_the_max_wait_and_leaves_the_limits_to_the_code(shop: Shop):
    mail = shop.app.queues["mail"]
    mail.limit(max_wait=timedelta(minutes=5))
    deploy(shop, max_wait="1m", concurrency=3)
    assert shown(shop) == ("5m", "3 at once")
    mail.unlimit()
    assert shown(shop) == ("5m", None)
    mail.limit(max_wait=None)
    deploy(shop, max_wait="2m")
    assert shown(shop) == (None, None)
    mail.unlimit(forget=True)
    assert shown(shop) == ("2m", None)


@pytest.mark.parametrize("engine", ["file"])
@pytest.mark.parametrize("max_wait", ["soon", 0, "-1m"])
def test_invalid_max_wait_changes_nothing(shop: Shop, max_wait):
    with pytest.raises(UsageError, match="max_wait"):
        shop.app.queue("mail", max_wait=max_wait)
    with pytest.raises(UsageError, match="max_wait"):
        shop.app.queues["mail"].limit(concurrency=1, max_wait=max_wait)
    assert shown(shop) == (None, None)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["file"])
def test_command_sets_the_max_wait_and_the_page_shows_and_removes_it(shop: Shop, capsys):
    assert main(["queues", "limit", "mail", "--max-wait", "5m", "--url", shop.bed.url]) == 0
    assert "5m" in capsys.readouterr().out
    with TestClient(make_site(shop.app, open_to_all=True).asgi) as site:
        assert 'relet_queue_max_wait_seconds{queue="mail"} 300.0' in site.get("/metrics").text
        page = site.get("/admin/workers/queues/mail").text
        assert "<dt>Max wait</dt><dd>5m</dd>" in page
        (form_of_max_wait,) = (form for form in page.split("<form") if 'name="max_wait"' in form)
        assert 'name="concurrency"' not in form_of_max_wait, "setting one must leave the other to the code"
        csrf = re.findall(r'name="csrf" value="(.*?)"', page)[0]
        form = {"csrf": csrf, "name": "mail", "filled": "max_wait", "max_wait": ""}
        site.post("/admin/workers/do/queues.limit", data=form)
    assert shown(shop) == (None, None)


def test_scale_hint_counts_the_free_calls_of_a_queue():
    app = App("sqlite:///:memory:")
    app.queue("default", concurrency=8, counts="calls")
    ready: list[int] = []

    @app.chunk_task(name="embed", size=20)
    def embed(rows: list[int]) -> None:
        with app._shared_store.use("read") as store:
            ready.append(DemandSnapshot.of(store).load().ready)

    with relet_test(app) as t:
        app.enqueue_many(embed.call(n) for n in range(60))
        t.run_at_most({embed: 20})
    assert ready == [7]
