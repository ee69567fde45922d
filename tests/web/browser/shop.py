"""Provide a small shop on each engine, for the tests of live pages and of forms."""

from collections.abc import Iterator
from datetime import date
from typing import Annotated, Any

import msgspec
import pytest

from relet import App, Context, Flow, Limit
from tests.support.web_server import ServerThread

__all__ = ["app", "served"]


class Approval(msgspec.Struct):
    approved: bool
    amount: Annotated[int, msgspec.Meta(le=1000)] = 0
    comment: str = ""
    due: date | None = None

    def __post_init__(self) -> None:
        if self.amount == 13:
            raise ValueError("13 is unlucky")


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as app:

        @app.task(name="mail.send", queue="email", retry=1)
        def send(ctx: Context, to: str, text: str = "", password: str = "") -> str:
            ctx.cost("1")
            if to == "bad":
                raise ValueError("no mailbox")
            return f"sent {len(text)} characters"

        @app.task(name="crm.sync", limits=[Limit("crm", concurrency=1, per="{tenant}")], fair_by="{tenant}")
        def sync(tenant: str) -> None: ...

        @app.task(name="order")
        def order(flow: Flow) -> int:
            flow.step(lambda: 1, name="charge")
            amount = flow.wait_for("approval", Approval, timeout=None).amount
            flow.step(lambda: 2, name="ship")
            return amount

        yield app


@pytest.fixture
def served(app: App) -> Iterator[str]:
    with ServerThread(app, open_to_all=True) as server:
        yield server.base


def open_live(page: Any, address: str) -> Any:
    """Open a page, and wait for its first live update."""
    page.goto(address)
    page.wait_for_selector("#live[data-state=live]")
    return page
