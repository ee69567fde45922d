"""Check that a page still renders when some of its queries fail or time out. Only the affected panels show an error."""

from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

import apsw
import pytest
from starlette.testclient import TestClient

from relet import App, Flow, Limit
from relet.errors import Contended
from relet.web.pages import page as pages
from relet.web.pages.routes import ALL_PAGES
from relet.web.site import make_site
from tests.app.work import work_off
from tests.store.helpers import Worker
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


def time_out(_request: pages.PageRequest) -> NoReturn:
    raise Contended("the query was stopped")


@pytest.mark.slow
@pytest.mark.parametrize("page", [page for page in ALL_PAGES if page.panels], ids=lambda page: page.name)
def test_page_loads_whichever_of_its_panels_times_out(
    sqlite_app: App, monkeypatch: pytest.MonkeyPatch, page: pages.Page
):
    @sqlite_app.task(name="order", fair_by="{tenant}", limits=[Limit("api", concurrency=1)])
    def order(flow: Flow, tenant: str) -> None:
        flow.wait_for("paid")

    with sqlite_app.batch("import") as batch:
        batch.add_many(sqlite_app.tasks["mail.send"].call(to=to) for to in ("ann", "bad"))
    job = order.enqueue("acme")
    work_off(sqlite_app)
    with sqlite_app._shared_store.use() as store:
        Worker(store, "mailer")
    subject = {"job": job.id, "batch": batch.id, "queue": "email", "worker": "mailer", "limit": "api"}.get(page.name)
    address = BASE + page.path.format(id=subject, name=subject)

    with TestClient(make_site(sqlite_app, open_to_all=True).asgi, base_url=ROOT) as site:
        for names in (*([name] for name in page.panels), page.panels):
            with monkeypatch.context() as patch:
                for name in names:
                    patch.setitem(page.panels, name, time_out)
                response = site.get(address, params={"uncached": ",".join(names) + str(names is page.panels)})
            assert response.status_code == 200, names
            assert response.text.count("so the query was stopped") == len(names), names
