"""Tokens, sign-ins, links, open streams and signed timestamps stop working when they expire or are revoked."""

import asyncio
import hmac
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from starlette.testclient import TestClient

from relet import App, Received
from relet.clock import ManualClock
from relet.operations.tokens import IssuedToken, make_link, make_token
from relet.store.port.store import Store
from relet.web.site import make_site
from relet.web.visitor import Role
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the `bed` and `store` fixtures
from tests.support.units import DAY, HOUR, MINUTE, SECOND

pytestmark = pytest.mark.parametrize("engine", ["file", "postgres"])

API = "/api/v1"
HOOK_SECRET = "a shared secret that is long enough"
LIVE_PAGE = "/admin/workers/events?at=/admin/workers/queues"


@pytest.fixture
def clock(bed: Bed) -> ManualClock:
    """The app's clock. On PostgreSQL, the store has a separate one."""
    return getattr(bed, "clock", None) or ManualClock()


@pytest.fixture
def app(bed: Bed, clock: ManualClock) -> Iterator[App]:
    with App(bed.url, clock=clock) as app:

        @app.task(name="resize", executor="remote", queue="images")
        def resize() -> None: ...

        @app.inbound("billing", secret=HOOK_SECRET)
        def billing(event: Received) -> None: ...

        yield app


@pytest.fixture
def site(app: App) -> Iterator[TestClient]:
    with TestClient(make_site(app).asgi, follow_redirects=False) as client:
        yield client


def headers_of(token: IssuedToken) -> dict[str, str]:
    return {"authorization": f"Bearer {token.text}"}


def sign_in(site: TestClient, **form: str) -> bool:
    return site.post("/sign-in", data=form).status_code == 303


def is_accepted(site: TestClient, headers: dict[str, str] | None = None) -> bool:
    return site.get(f"{API}/whoami", headers=headers).status_code == 200


def test_browser_session_expires_together_with_the_token_that_was_used_to_sign_in(
    bed: Bed, store: Store, site: TestClient
):
    token = make_token(store, "ann", Role.VIEWER, "root", lasts_us=HOUR)
    assert sign_in(site, token=token.text)
    bed.advance(HOUR - SECOND)
    assert (is_accepted(site), is_accepted(site, headers_of(token))) == (True, True)
    bed.advance(SECOND)
    assert (is_accepted(site), is_accepted(site, headers_of(token))) == (False, False)
    assert not sign_in(site, token=token.text)


@pytest.mark.parametrize("field", ["token", "code"])
def test_browser_session_started_with_a_token_or_a_sign_in_link_lasts_seven_days(
    bed: Bed, store: Store, site: TestClient, field: str
):
    issued = make_link(store, Role.VIEWER, "ann") if field == "code" else make_token(store, "ann", Role.VIEWER, "root")
    assert sign_in(site, **{field: issued.text})
    bed.advance(7 * DAY - SECOND)
    assert is_accepted(site)
    bed.advance(SECOND)
    assert not is_accepted(site)


def test_sign_in_link_expires_after_fifteen_minutes(bed: Bed, store: Store, site: TestClient):
    early, late = (make_link(store, Role.VIEWER, "ann") for _ in range(2))
    bed.advance(15 * MINUTE - SECOND)
    assert sign_in(site, code=early.text)
    bed.advance(SECOND)
    assert not sign_in(site, code=late.text)


def test_sign_in_link_code_cannot_be_used_as_an_api_token_or_the_other_way_round(store: Store, site: TestClient):
    link = make_link(store, Role.ADMIN, "ann")
    assert not is_accepted(site, headers_of(link))
    assert not sign_in(site, token=link.text)
    assert not sign_in(site, code=make_token(store, "ann", Role.VIEWER, "root").text)


def test_browser_session_has_the_same_role_and_scopes_as_the_token_used_to_sign_in(store: Store, site: TestClient):
    assert sign_in(site, token=make_token(store, "ann", Role.VIEWER, "root", scopes=["jobs.*", "tokens.*"]).text)
    assert [site.get(f"{API}/{noun}").status_code for noun in ("jobs", "queues", "tokens")] == [200, 403, 403]


def test_request_with_a_revoked_bearer_token_is_rejected_even_if_it_has_a_valid_cookie(store: Store, site: TestClient):
    revoked, valid = (make_token(store, name, Role.ADMIN, "root") for name in ("ann", "bob"))
    assert sign_in(site, token=valid.text)
    store.revoke_token(revoked.id, "root")
    assert (is_accepted(site, headers_of(revoked)), is_accepted(site)) == (False, True)


@pytest.mark.slow
def test_rate_limiting_after_too_many_invalid_tokens_ends_after_a_minute(clock: ManualClock, site: TestClient):
    def status() -> int:
        return site.get(f"{API}/jobs", headers={"authorization": "Bearer relet_wrong"}).status_code

    assert [status() for _ in range(10)] == [401] * 10
    clock.advance(59 * SECOND)
    assert [status() for _ in range(10)] == [429] * 10
    for pause_us in (SECOND, HOUR):
        clock.advance(pause_us)
        assert status() == 401


def test_remote_worker_claims_nothing_after_its_token_is_revoked(app: App, store: Store, site: TestClient):
    token = make_token(store, "node", Role.OPERATOR, "root", scopes=["turns.*"])
    headers = headers_of(token)
    session = site.post(f"{API}/turns", json={"worker": "node", "tasks": ["resize"]}, headers=headers).json()["session"]
    job = app.tasks["resize"].enqueue()
    store.revoke_token(token.id, "root")
    assert site.post(f"{API}/turns/{session}", json={"holding": [], "take": 1}, headers=headers).status_code == 401
    assert job.state == "ready"


def test_remote_worker_needs_a_token_that_covers_all_of_its_queues(store: Store, site: TestClient):
    full = headers_of(make_token(store, "full", Role.OPERATOR, "root", scopes=["turns.*"]))
    scopes = ["turns.open", "turns.take", "turns.close", "turns.queue.images"]
    partial = headers_of(make_token(store, "partial", Role.OPERATOR, "root", scopes=scopes))
    worker = {"worker": "node", "tasks": ["resize"], "queues": ["images", "videos"]}
    turn = {"holding": [], "take": 1}
    session = f"{API}/turns/" + site.post(f"{API}/turns", json=worker, headers=full).json()["session"]
    for refused in (
        site.post(f"{API}/turns", json=worker, headers=partial),
        site.post(session, json=turn, headers=partial),
        site.delete(session, headers=partial),
    ):
        assert (refused.status_code, "turns.queue.videos" in refused.text) == (403, True)
    assert site.post(session, json=turn, headers=full).status_code == 200


@pytest.mark.parametrize("sender", ["standard", "stripe", "slack"])
def test_incoming_webhook_is_accepted_only_if_its_timestamp_is_within_five_minutes_of_now(
    app: App, site: TestClient, sender: str
):
    def signature(prefix: str) -> str:
        return hmac.new(HOOK_SECRET.encode(), f"{prefix}{{}}".encode(), "sha256").hexdigest()

    def is_verified(offset_s: int) -> bool:
        at = str(app.clock.now() // SECOND + offset_s)
        headers = {
            "standard": {
                "webhook-id": "a",
                "webhook-timestamp": at,
                "webhook-signature": f"v1,{signature(f'a.{at}.')}",
            },
            "stripe": {"stripe-signature": f"t={at},v1={signature(f'{at}.')}"},
            "slack": {"x-slack-request-timestamp": at, "x-slack-signature": f"v0={signature(f'v0:{at}:')}"},
        }
        return site.post("/hooks/billing", content=b"{}", headers=headers[sender]).is_success

    assert [is_verified(offset_s) for offset_s in (-301, -300, 300, 301)] == [False, True, True, False]


class StreamRefused(Exception):
    """The server responded with this error status instead of a stream."""


@contextmanager
def open_stream(site: TestClient, url: str, token: IssuedToken) -> Iterator[Callable[[], bytes]]:
    """Start a streaming request, and yield a function that returns its next chunk, or b"" at its end.

    `TestClient` cannot do this, because it waits for the end of a response.
    """
    path, _, query = url.partition("?")
    scope = {
        "type": "http",
        "method": "GET",
        "scheme": "http",
        "path": path,
        "raw_path": path.encode(),
        "query_string": query.encode(),
        "headers": [(b"host", b"testserver"), (b"authorization", f"Bearer {token.text}".encode())],
    }
    messages: asyncio.Queue[Any] = asyncio.Queue(1)  # The server cannot get far ahead of the test.

    async def next_message() -> Any:
        return await asyncio.wait_for(messages.get(), 30)

    request = site.portal.start_task_soon(site.app, scope, asyncio.Queue().get, messages.put)
    try:
        if (status := site.portal.call(next_message)["status"]) != 200:
            raise StreamRefused(status)
        yield lambda: site.portal.call(next_message)["body"]
    finally:
        request.cancel()


@pytest.fixture(params=["job events", "live page"])
def stream_url(request: pytest.FixtureRequest, app: App, monkeypatch: pytest.MonkeyPatch) -> str:
    """The URL of each kind of event stream, made to send a chunk every few milliseconds."""
    if request.param == "live page":
        monkeypatch.setattr("relet.web.pages.live.REFRESH_INTERVAL_S", 0.02)
        return LIVE_PAGE
    monkeypatch.setattr("relet.web.events.KEEP_ALIVE_US", -1)
    monkeypatch.setattr("relet.web.events.MIN_POLL_INTERVAL_US", 0)
    return f"{API}/jobs/{app.tasks['resize'].enqueue().id}/events"


@pytest.mark.slow
def test_open_event_stream_ends_when_its_token_is_revoked(store: Store, site: TestClient, stream_url: str):
    token = make_token(store, "ann", Role.VIEWER, "root")
    with open_stream(site, stream_url, token) as read:
        assert all(read() for _ in range(3))
        store.revoke_token(token.id, "root")
        assert not all(read() for _ in range(8))


def test_closed_event_stream_no_longer_counts_toward_the_maximum_number_of_streams(
    store: Store, site: TestClient, stream_url: str, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("relet.web.pages.live.MAX_STREAMS", 1)
    monkeypatch.setattr("relet.web.events.MAX_STREAMS", 1)
    first, second = (make_token(store, name, Role.VIEWER, "root") for name in ("ann", "bob"))
    with open_stream(site, stream_url, first) as read:
        assert read()
        with pytest.raises(StreamRefused, match="429"), open_stream(site, stream_url, second):
            pass
        store.revoke_token(first.id, "root")
        assert not all(read() for _ in range(8))
    with open_stream(site, stream_url, second) as read:
        assert read()


def test_event_stream_returns_403_for_a_token_that_lacks_the_required_scope(
    store: Store, site: TestClient, stream_url: str
):
    token = make_token(store, "ann", Role.ADMIN, "root", scopes=["costs.*"])
    with pytest.raises(StreamRefused, match="403"), open_stream(site, stream_url, token):
        pass
