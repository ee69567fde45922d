"""A server that lets local requests in without sign-in still requires it from forwarded requests."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.operations.registry import OPERATIONS
from relet.operations.tokens import IssuedToken, make_link
from relet.web.remote.operations import TURNS
from relet.web.serve import LOOPBACK
from relet.web.visitor import Role

API = "/api/v1"
PAGES = "/admin/workers"
FORWARDED = {"x-forwarded-for": "203.0.113.9"}
FORWARDING_HEADERS = ("Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP", "Via", "CF-Connecting-IP")


def client_of(app: App, address: str = "127.0.0.1") -> TestClient:
    site = app.dashboard(open_to_local=True, hosts=LOOPBACK)
    return TestClient(site, base_url="http://localhost", client=(address, 50_000), follow_redirects=False)


@pytest.fixture
def site(app: App) -> Iterator[TestClient]:
    with client_of(app) as client:
        yield client


def test_request_with_a_forwarding_header_requires_sign_in(site: TestClient):
    for name in FORWARDING_HEADERS:
        for value in ("127.0.0.1", ""):
            answer = site.get(f"{API}/whoami", headers={name: value})
            assert answer.status_code == 401, name
    assert site.get(f"{API}/whoami").json()["role"] == "admin"


def test_request_from_a_non_local_ip_address_requires_sign_in(app: App):
    with client_of(app, "203.0.113.9") as site:
        assert site.get(f"{API}/whoami").status_code == 401


@pytest.mark.slow
def test_proxied_request_without_credentials_gets_401_on_every_api_route(site: TestClient):
    routes = [(one.method, API + re.sub(r"\{\w+\}", "1", one.path)) for one in (*OPERATIONS, *TURNS)]
    routes += [("GET", path) for path in ("/metrics", f"{API}/jobs/1/events", f"{PAGES}/events?at={PAGES}")]
    routes += [("GET", path) for path in ("/worker/stats", "/distributed/stats", "/jobs/1")]
    routes += [("GET", "/api/admin/workers/health"), ("POST", "/new-job"), ("POST", "/distributed/recover-orphans")]
    routes += [(method, "/api/admin/dead-letter-queue") for method in ("GET", "PATCH", "DELETE")]
    for method, path in routes:
        answer = site.request(method, path, headers=FORWARDED)
        assert answer.status_code == 401, path


def test_browser_behind_a_proxy_is_redirected_to_the_sign_in_page(site: TestClient):
    assert site.get(PAGES).status_code == 200
    for method, path in (("GET", ""), ("GET", "/export/jobs.csv"), ("POST", "/do/queues.pause")):
        answer = site.request(method, PAGES + path, headers=FORWARDED)
        assert answer.headers["location"].startswith("/sign-in"), path


def test_public_routes_treat_a_proxied_request_as_not_signed_in(site: TestClient, closed_site: TestClient):
    headers = {**FORWARDED, "host": "jobs.example"}
    routes = [("GET", path) for path in ("/livez", "/readyz", "/startupz", "/health", "/cluster/health")]
    for method, path in [*routes, ("POST", "/hooks/unknown")]:
        answer = site.request(method, path, headers=headers)
        expected = closed_site.request(method, path, headers=headers)
        assert (answer.status_code, answer.json().keys()) == (expected.status_code, expected.json().keys()), path
    assert "leader" in site.get("/cluster/health").json()


def test_database_error_does_not_reveal_the_database_location_to_a_proxied_request(tmp_path: Path):
    (tmp_path / "internal.db").mkdir()
    with client_of(App(f"sqlite:///{tmp_path}/internal.db")) as site:
        assert "internal" in site.get(f"{API}/status").text
        answer = site.get(f"{API}/status", headers={**FORWARDED, "authorization": "Bearer unknown"})
    assert (answer.status_code, "internal" in answer.text) == (503, False)


def test_proxied_request_with_a_viewer_token_gets_only_the_viewer_role(
    site: TestClient, bearer: Callable[..., dict[str, str]]
):
    headers = {**FORWARDED, **bearer("viewer"), "host": "jobs.example"}
    assert site.get(f"{API}/whoami", headers=headers).json()["role"] == "viewer"
    assert site.post(f"{API}/tokens", json={"name": "more"}, headers=headers).status_code == 403


@pytest.mark.parametrize(("credential", "host_header"), [("token", "host"), ("code", "x-forwarded-host")])
def test_browser_signs_in_and_sends_a_form_through_a_proxy(
    app: App, site: TestClient, token: Callable[..., IssuedToken], credential: str, host_header: str
):
    with app._shared_store.use() as store:
        link = make_link(store, Role.ADMIN, "ann")
    secret = link.text if credential == "code" else token("operator").text
    site.headers.update({**FORWARDED, host_header: "jobs.example", "origin": "http://jobs.example"})
    app.tasks["mail.send"].enqueue("ann")

    assert site.post("/sign-in", data={credential: secret}).status_code == 303
    csrf = re.findall(r'name="csrf" value="([^"]+)"', site.get(f"{PAGES}/queues/email").text)[0]
    form = {"csrf": csrf, "name": "email"}
    from_other_site = site.post(f"{PAGES}/do/queues.pause", data=form, headers={"origin": "http://other.example"})
    assert from_other_site.status_code == 403
    assert site.post(f"{PAGES}/do/queues.pause", data=form).status_code == 303
    assert app.queues["email"].status().paused_at is not None
    assert site.post("/sign-out", data={"csrf": csrf}).status_code == 303
    assert site.get(f"{API}/whoami").status_code == 401


def test_request_with_an_unknown_host_header_is_refused_with_advice_to_turn_auth_on(site: TestClient):
    answer = site.get(f"{API}/whoami", headers={"host": "jobs.example"})
    assert (answer.status_code, "Turn sign-in on" in answer.text) == (421, True)


def test_proxied_request_gets_admin_access_when_sign_in_is_disabled(open_site: TestClient):
    assert open_site.get(f"{API}/whoami", headers=FORWARDED).json()["role"] == "admin"
