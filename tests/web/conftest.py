"""Provide a small app, test clients for its web interface, and access tokens."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.operations.tokens import IssuedToken, make_token
from relet.web.visitor import Role
from tests.support.time_limits import generous_time_limits

__all__ = ["generous_time_limits"]

ROOT = "http://testserver"


def make_app(url: str) -> App:
    app = App(url)

    @app.task(name="mail.send", queue="email", retry=1)
    def send(to: str, n: int = 1) -> str:
        if to == "bad":
            raise ValueError(f"no mailbox {to}")
        return f"sent {n} to {to}"

    @app.routine(every="1h", name="tick")
    def tick() -> None: ...

    del send, tick
    return app


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with make_app(shared_url) as app:
        yield app


@pytest.fixture
def open_site(app: App) -> Iterator[TestClient]:
    """Yield a non-browser client of a site that requires no sign-in, as on loopback."""
    with TestClient(app.dashboard(open_to_all=True), base_url=ROOT, raise_server_exceptions=False) as client:
        yield client


@pytest.fixture
def closed_site(app: App) -> Iterator[TestClient]:
    """Yield a client of a site that requires sign-in."""
    with TestClient(app.dashboard(), base_url=ROOT, raise_server_exceptions=False) as client:
        yield client


@pytest.fixture
def token(app: App) -> Callable[..., IssuedToken]:
    """Return a function that creates tokens, for example `token("operator", scopes=["jobs.*"])`."""

    def make(role: str = "viewer", name: str = "ann", **more: Any) -> IssuedToken:
        with app._shared_store.use() as store:
            return make_token(store, name, Role.read(role), "admin", **more)

    return make


@pytest.fixture
def bearer(token: Callable[..., IssuedToken]) -> Callable[..., dict[str, str]]:
    """Return a function that creates a token and returns its authorization header."""

    def headers(role: str = "viewer", **more: Any) -> dict[str, str]:
        return {"authorization": f"Bearer {token(role, **more).text}"}

    return headers
