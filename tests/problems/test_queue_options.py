"""How the arguments of `app.queue` are set and cleared, and who reads them."""

import re
from datetime import timedelta
from inspect import signature

import pytest
from msgspec.structs import replace
from starlette.testclient import TestClient

from relet import App, Breaker
from relet.cli import main
from relet.errors import UsageError
from relet.maintain.declarations import declare
from relet.operations.demand import DemandSnapshot
from relet.rules.limits.limits import QueueRule
from relet.store.port.values import BreakerReport
from relet.testing import relet_test
from relet.web.site import make_site
from tests.problems.incidents import Shop


def deploy(shop: Shop, queues=(), **options) -> None:
    app = App(shop.bed.url)
    app.queue("mail", **options)
    declare(shop.store, app, replace(app.settings, queues=queues))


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


ARGUMENTS = {
    "concurrency": 3,
    "rate": "5/s",
    "per_worker": 2,
    "counts": "calls",
    "max_wait": "1m",
    "shares": {"gold": 3},
    "breaker": Breaker(failures=2),
}


def stored_arguments(shop: Shop) -> set[str]:
    mail = shop.app.queues["mail"]
    queue = mail.status()
    found = {
        "concurrency": queue.concurrency,
        "rate": queue.rate,
        "per_worker": queue.per_worker,
        "counts": shop.bed.rows("select name from relet.queue where counts_calls = 1"),
        "max_wait": queue.max_wait,
        "shares": mail.shares(),
        "breaker": shop.app.breakers.list(),
    }
    return {name for name, value in found.items() if value}


def test_deleting_any_argument_clears_it_whatever_else_is_declared(shop: Shop):
    assert {"self", "name", *ARGUMENTS} == set(signature(App.queue).parameters)
    for name in ARGUMENTS:
        for kept in (ARGUMENTS.keys() - {name}, {name}, set[str]()):
            deploy(shop, **ARGUMENTS)
            assert stored_arguments(shop) == set(ARGUMENTS)
            deploy(shop, **{one: ARGUMENTS[one] for one in kept})
            assert stored_arguments(shop) == kept


@pytest.mark.parametrize(
    ("declared", "kept"),
    [
        (["breaker"], set(ARGUMENTS)),
        (["shares"], set(ARGUMENTS)),
        (["shares", "max_wait"], ARGUMENTS.keys() - {"counts"}),
        (["rate"], {"rate", "shares", "breaker"}),
        ([], {"shares", "breaker"}),
    ],
)
def test_worker_of_another_queue_clears_less(shop: Shop, declared, kept):
    deploy(shop, **ARGUMENTS)
    deploy(shop, queues=("sms",), **{name: ARGUMENTS[name] for name in declared})
    assert stored_arguments(shop) == kept
    deploy(shop, queues=("mail",), **{name: ARGUMENTS[name] for name in declared})
    assert stored_arguments(shop) == set(declared)


def test_worker_of_another_queue_only_adds_shares(shop: Shop):
    deploy(shop, shares={"gold": 3})
    deploy(shop, queues=("sms",), shares={"silver": 2})
    assert len(shop.app.queues["mail"].shares()) == 2


def test_app_that_does_not_name_a_queue_leaves_its_declaration(shop: Shop):
    deploy(shop, **ARGUMENTS)
    shop.app.queue("other")
    declare(shop.store, shop.app, shop.app.settings)
    assert stored_arguments(shop) == set(ARGUMENTS)


def test_values_of_an_operator_outlast_the_arguments(shop: Shop):
    deploy(shop, **ARGUMENTS)
    shop.app.queues["mail"].limit(concurrency=1, rate=None, per_worker=None, max_wait="5m")
    shop.store.set_weight("mail", "gold", 2, "ann")
    shop.store.open_breaker("queue:mail", "ann", "the provider is down")
    deploy(shop)
    assert stored_arguments(shop) == {"concurrency", "max_wait", "shares", "breaker"}
    assert shop.store.insights.breaker("queue:mail").status.opened_at is not None


def test_deleting_a_breaker_that_has_tripped_lets_the_queue_run(shop: Shop):
    def trip() -> list[str]:
        shop.store.report_outcomes([BreakerReport("queue:mail", (-2,))])
        return [row.name for row in shop.store.insights.breakers() if row.status.opened_at is not None]

    deploy(shop, breaker=ARGUMENTS["breaker"])
    assert trip() == ["queue:mail"]
    deploy(shop)
    assert shop.bed.rows("select name from relet.breaker where opened_at is not null") == []
    assert trip() == ["queue:mail"], "a worker that still has the breaker in its code stays protected"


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
        form = {"csrf": csrf, "name": "mail", "shown:max_wait": "5m", "max_wait": ""}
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
