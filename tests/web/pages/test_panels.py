"""Check that a page still renders when some of its queries fail or time out. Only the affected panels show an error."""

from collections.abc import Iterator
from pathlib import Path

import apsw
import pytest
from starlette.testclient import TestClient

from relet import App
from relet.web.pages import page as pages
from relet.web.site import make_site
from tests.web.conftest import ROOT, make_app

BASE = "/admin/workers"
PANEL_ERROR = "This panel could not be loaded."


@pytest.fixture
def sqlite_app(tmp_path: Path) -> Iterator[App]:
    with make_app(f"sqlite:///{tmp_path / 'jobs.db'}") as app:
        yield app


def overview_of(app: App) -> str:
    with TestClient(make_site(app, open_to_all=True).asgi, base_url=ROOT) as site:
        page = site.get(BASE)
        assert page.status_code == 200
        return page.text


def test_failed_query_shows_error_only_in_affected_panels(sqlite_app: App, tmp_path: Path):
    sqlite_app.enqueue_by_name("mail.send", {"to": "ann"})
    connection = apsw.Connection(str(tmp_path / "jobs.db"))
    connection.execute("drop table relet_figure; create table relet_figure (wrong_column)")
    connection.close()
    page = overview_of(sqlite_app)
    assert page.count(PANEL_ERROR) == 3  # The problems, the key metrics and the charts read the run statistics.
    assert "No job is running." in page
    assert 'href="/admin/workers/queues/email"' in page


@pytest.mark.slow
def test_slow_query_shows_a_timeout_in_its_own_dashboard_panel_while_other_panels_still_load(
    sqlite_app: App, monkeypatch: pytest.MonkeyPatch
):
    send = sqlite_app.tasks["mail.send"]
    sqlite_app.enqueue_many(send.call(to=str(n)) for n in range(3_000))
    monkeypatch.setattr(pages, "PANEL_TIMEOUT_US", 0)
    page = overview_of(sqlite_app)
    assert "The store took longer than 0 s, so the query was stopped" in page
    assert "No job is running." in page
