"""Test what the event streams of dashboard pages and of jobs send, and when they end."""

import json
from collections.abc import Callable, Iterator
from itertools import islice

import pytest
from starlette.testclient import TestClient

from relet import App, Flow
from relet.operations.tokens import IssuedToken
from relet.store.port.store import Store
from relet.web.site import Site, make_site
from tests.app.work import work_off
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the `bed` and `store` fixtures
from tests.store.helpers import Worker, put_new
from tests.support.units import MINUTE, SECOND
from tests.web.test_expiry_and_revocation import StreamRefused, open_stream

pytestmark = pytest.mark.parametrize("engine", ["file"])

LIVE = "/admin/workers/events?at=/admin/workers"
NewToken = Callable[..., IssuedToken]


@pytest.fixture
def app(bed: Bed) -> Iterator[App]:
    with App(bed.url, clock=bed.clock) as app:
        yield app


@pytest.fixture
def site(app: App, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setattr("relet.web.pages.live.REFRESH_INTERVAL_S", 0.005)
    monkeypatch.setattr("relet.web.events.MIN_POLL_INTERVAL_US", 0)
    return make_site(app)


@pytest.fixture
def client(site: Site) -> Iterator[TestClient]:
    with TestClient(site.asgi) as client:
        yield client


def chunks(read: Callable[[], bytes], limit: int = 10) -> Iterator[bytes]:
    return islice(iter(read, b""), limit)


def data_of(chunk: bytes):
    return json.loads(chunk.rpartition(b"\ndata: ")[2])


def test_live_page_sends_only_the_parts_that_changed(bed: Bed, store: Store, client: TestClient, token: NewToken):
    with open_stream(client, f"{LIVE}/queues", token()) as read:
        _, first, second = chunks(read, 3)
        assert data_of(first)
        assert data_of(second) == {}
        put_new(store, queue="invoices")
        bed.advance(30 * SECOND)
        assert any(b"invoices" in chunk for chunk in chunks(read))


def test_live_pages_of_different_jobs_do_not_share_their_data(store: Store, client: TestClient, token: NewToken):
    worker = Worker(store)
    urls = []
    for error in ("card declined", "disk full"):
        urls.append(f"{LIVE}/jobs/{put_new(store).hex()}")
        worker.bury(worker.take(), error)
    with open_stream(client, urls[0], token()) as first, open_stream(client, urls[1], token()) as second:
        pages = [b"".join(chunks(read, 2)) for read in (first, second)]
    assert [(b"card declined" in page, b"disk full" in page) for page in pages] == [(True, False), (False, True)]


def test_auto_refreshing_page_keeps_reporting_an_error_for_an_unknown_job(client: TestClient, token: NewToken):
    with open_stream(client, f"{LIVE}/jobs/{'0' * 32}", token()) as read:
        _, first, second = chunks(read, 3)
    assert first.startswith(b"event: load-error\n")
    assert "00000000" in data_of(first)
    assert second == first


def test_live_page_stream_ends_after_a_minute_and_can_be_opened_again(bed: Bed, client: TestClient, token: NewToken):
    for _ in range(2):
        with open_stream(client, f"{LIVE}/queues", token()) as read:
            assert len(list(chunks(read, 2))) == 2
            bed.advance(MINUTE - SECOND)
            assert len(list(chunks(read, 5))) == 5
            bed.advance(SECOND)
            assert len(list(chunks(read, 5))) < 5


def test_live_updates_of_an_unknown_page_are_refused(client: TestClient, token: NewToken):
    with pytest.raises(StreamRefused, match="404"), open_stream(client, f"{LIVE}/nothing", token()):
        pass


@pytest.mark.parametrize("url", [f"{LIVE}/queues", "/api/v1/jobs/{job}/events"])
def test_stream_ends_when_the_server_stops(store: Store, site: Site, client: TestClient, token: NewToken, url: str):
    with open_stream(client, url.format(job=put_new(store).hex()), token()) as read:
        assert read()
        client.portal.call(site.probes.drain)
        assert len(list(chunks(read, 5))) < 5


def test_job_stream_sends_each_new_state_and_ends_with_the_job(store: Store, client: TestClient, token: NewToken):
    worker = Worker(store)
    with open_stream(client, f"/api/v1/jobs/{put_new(store).hex()}/events", token()) as read:
        states = (data_of(chunk)["state"] for chunk in chunks(read) if not chunk.startswith(b":"))
        assert next(states) == "ready"
        claim = worker.take()
        assert next(states) == "running"
        worker.end(claim)
        assert list(states) == ["succeeded"]


def test_head_request_does_not_open_a_job_stream(app: App, open_site: TestClient):
    job = app.enqueue_by_name("mail", {})
    job.cancel()
    path = f"/api/v1/jobs/{job.id}/events"
    assert (open_site.head(path).status_code, open_site.get(path).status_code) == (204, 200)


def test_job_event_stream_hides_flow_steps_from_a_token_that_may_only_read_jobs(
    app: App, client: TestClient, bearer: Callable[..., dict[str, str]]
):
    @app.task(name="order")
    def order(flow: Flow) -> None:
        flow.step(lambda: 1, name="charge-card")

    job = order.enqueue()
    work_off(app)
    for scopes, shows_steps in ((["jobs.show"], False), (["*"], True)):
        text = client.get(f"/api/v1/jobs/{job.id}/events", headers=bearer(scopes=scopes)).text
        assert ("succeeded" in text, "charge-card" in text) == (True, shows_steps)
