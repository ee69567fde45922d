"""Test the HTTP endpoints for cluster health."""

from collections.abc import Callable
from contextlib import closing

from starlette.testclient import TestClient

from relet import App
from tests.support.proxy import PostgresProxy


def test_cluster_health_hides_addresses_from_unauthenticated_callers(
    app: App, closed_site: TestClient, bearer: Callable[..., dict[str, str]]
):
    viewer, expected = bearer(), app.cluster_health()

    for path in ("/cluster/health", "/hiqlite/health"):
        assert closed_site.get(path).json() == {"is_healthy": True, "node_count": 1, "has_leader": True}
    assert closed_site.get("/api/v1/cluster/health").status_code == 401
    for path in ("/cluster/health", "/api/v1/cluster/health"):
        assert closed_site.get(path, headers=viewer).json()["leader"] == expected.leader
    assert expected.summary in closed_site.get("/admin/workers/nodes", headers=viewer).text


def test_cluster_health_endpoint_reports_unhealthy_when_the_database_is_unreachable(pg_url: str):
    with PostgresProxy(pg_url) as proxy, closing(App(proxy.url)) as app, TestClient(app.dashboard()) as site:
        proxy.refuse()
        answer = site.get("/cluster/health", headers={"authorization": "Bearer unknown"})

    assert (answer.status_code, answer.json()) == (503, {"is_healthy": False, "node_count": 0, "has_leader": False})
