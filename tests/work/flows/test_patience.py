"""Test that only a decision undoes a flow quickly, and that a step whose answer was lost is undone too."""

import urllib.error
from datetime import timedelta

import httpx
import pytest

from relet import App, Flow, Reject, Retry
from relet.testing import Harness
from tests.work.flows.conftest import one_engine


class Declined(Exception):
    pass


class Shop:
    def __init__(self, app: App, t: Harness, errors: list[Exception], **options) -> None:
        self.refunds: list[str] = []
        self.tried_at: list[int] = []

        @app.task
        def charge() -> str:
            return "charge"

        @app.task
        def refund(receipt: str) -> None:
            self.refunds.append(receipt)

        @app.task(**options)
        def book() -> str:
            self.tried_at.append(t.clock.now())
            if errors:
                raise errors.pop(0)
            return "booking"

        @app.task
        def nested(flow: Flow) -> None:
            flow.step(book.call())

        @app.task
        def order(flow: Flow, how: str, has_undo: bool = True) -> None:
            flow.step(charge.call(), undo=refund if has_undo else None)
            _ = flow.run(nested.call()) if how == "nested" else getattr(flow, how)(book.call())

        self.order, self.book, self.refund = order, book, refund

    @property
    def span(self) -> timedelta:
        return timedelta(microseconds=self.tried_at[-1] - self.tried_at[0])


FIVE_MINUTES = timedelta(minutes=5)
every_way = pytest.mark.parametrize("how", ["step", "run", "nested"])


@every_way
@pytest.mark.parametrize("options", [{}, {"retry": Retry(give_up_on=KeyError)}], ids=["default", "no max"])
def test_last_attempt_comes_five_minutes_after_the_first_and_then_undoes(app: App, t: Harness, how: str, options):
    shop = Shop(app, t, [Declined()] * 9, **options)
    shop.order.enqueue(how)
    t.play("1h")
    assert (len(shop.tried_at), shop.span >= FIVE_MINUTES, shop.refunds) == (3, True, ["charge"])


@one_engine
@every_way
def test_other_error_after_quick_outages_does_not_undo_sooner(app: App, t: Harness, how: str):
    shop = Shop(app, t, [*[ConnectionRefusedError()] * 3, *[Declined()] * 9])
    shop.order.enqueue(how)
    t.play("1h")
    assert (len(shop.tried_at), shop.span >= FIVE_MINUTES, shop.refunds) == (6, True, ["charge"])


@every_way
def test_long_outage_holds_the_flow_and_a_retry_continues_it(app: App, t: Harness, how: str):
    shop = Shop(app, t, [ConnectionRefusedError()] * 10)
    job = shop.order.enqueue(how)
    t.play("1h")
    assert (job.state, shop.refunds) == ("dead", [])
    app.dead.retry(job.id)
    t.play("1m")
    assert (job.state, shop.refunds) == ("succeeded", [])


@one_engine
@every_way
@pytest.mark.parametrize(
    ("error", "options", "has_undo"),
    [
        (Reject("no"), {}, True),
        (Declined(), {"retry": Retry(give_up_on=Declined)}, True),
        (Declined(), {"max_attempts": 3}, True),
        (ConnectionRefusedError(), {"retry": Retry(3, cap=2)}, True),
        (Declined(), {}, False),
    ],
)
def test_decision_or_flow_without_an_undo_ends_quickly(app: App, t: Harness, how: str, error, options, has_undo: bool):
    shop = Shop(app, t, [error] * 9, **options)
    job = shop.order.enqueue(how, has_undo)
    t.play("10s")
    assert (job.state, shop.refunds) == ("dead", ["charge"] * has_undo)


def wrapped(error: Exception, cause: Exception) -> Exception:
    error.__context__ = cause
    return error


@pytest.mark.parametrize("how", ["step", "run"])
@pytest.mark.parametrize(
    ("error", "is_in_doubt"),
    [
        (httpx.ReadTimeout(""), True),
        (TimeoutError(), True),
        (wrapped(Declined(), ConnectionResetError()), True),
        (httpx.PoolTimeout(""), False),
        (wrapped(httpx.ConnectTimeout(""), TimeoutError()), False),
        (wrapped(urllib.error.URLError(""), TimeoutError()), False),
        (ConnectionRefusedError(), False),
    ],
    ids=repr,
)
def test_undo_repeats_and_reverses_only_a_call_whose_answer_was_lost(app: App, t: Harness, how, error, is_in_doubt):
    shop = Shop(app, t, [error, Declined()], max_attempts=2)

    @app.task
    def order(flow: Flow) -> None:
        getattr(flow, how)(shop.book.call(), undo=shop.refund)

    order.enqueue()
    t.play("10m")
    assert shop.refunds == ["booking"] * is_in_doubt
