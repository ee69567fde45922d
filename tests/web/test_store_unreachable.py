"""Test the web interface while the store is unreachable."""

from collections.abc import Iterator

import pytest
from starlette.testclient import TestClient

from relet import App
from tests.web.conftest import ROOT

URL = "postgresql://ann:geheim@127.0.0.1:1/internal"


@pytest.fixture(params=[True, False], ids=["open", "closed"])
def site(request: pytest.FixtureRequest) -> Iterator[tuple[TestClient, bool]]:
    """Yield a client of a site whose store is unreachable, and whether sign-in is disabled."""
    asgi = App(URL).dashboard(open_to_all=request.param)
    with TestClient(asgi, base_url=ROOT, raise_server_exceptions=False) as client:
        yield client, request.param


def test_error_message_shows_the_database_address_only_to_authorized_callers(site: tuple[TestClient, bool]):
    client, known = site
    for path in ("/api/v1/status", "/admin/workers", "/metrics"):
        answer = client.get(path, headers={"authorization": "Bearer none"} if not known else {})
        assert answer.status_code == 503, path
        assert ("internal" in answer.text) is known, answer.text
        assert "geheim" not in answer.text
        assert known or "The database could not be reached" in answer.text


def test_liveness_check_passes_but_readiness_and_health_checks_fail_when_the_database_is_unreachable(
    site: tuple[TestClient, bool],
):
    client, _ = site
    assert [client.get(path).status_code for path in ("/livez", "/readyz", "/startupz")] == [200, 503, 503]
    health = client.get("/health")
    assert (health.status_code, health.json()["status"]) == (503, "unhealthy")
