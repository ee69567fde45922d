"""Commands show which store they use, and name routines that have no timeout or no schedule."""

from __future__ import annotations

from pathlib import Path

import pytest

from relet import App
from relet.cli.processes.worker import routines_without_schedule, routines_without_timeout
from relet.settings import Settings
from tests.cli.conftest import Cli, SampleStore, text


@pytest.mark.parametrize("url", ["sqlite:///own.db", "sqlite:///./own.db"])
def test_sqlite_url_is_shown_with_absolute_path(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert Settings.load({"url": url}, env={}).whole_url == f"sqlite:///{tmp_path}/own.db"


def test_in_memory_url_is_shown_unchanged_and_a_postgres_url_without_its_password() -> None:
    assert Settings.load({"url": "sqlite:///:memory:"}, env={}).whole_url == "sqlite:///:memory:"
    assert "geheim" not in Settings.load({"url": "postgresql://ann:geheim@db/shop"}, env={}).whole_url


def test_why_command_prints_the_url_of_the_database_that_it_reads(cli: Cli, shop: SampleStore) -> None:
    job_id = text(shop.add()[0])
    for words in (("why", job_id), ("jobs", "why", job_id)):
        assert f"store {shop.url}" in cli(*words).err


@pytest.mark.usefixtures("fresh_modules")
@pytest.mark.parametrize("source", ["default", "code", "environment"])
def test_relet_why_prints_the_database_url_only_once(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    url = shop.url if source == "code" else None
    Path("shop_tasks.py").write_text(f"from relet import App\napp = App({url!r})\n")
    if source == "environment":
        monkeypatch.setenv("RELET_URL", shop.url)
    assert cli("why", text(shop.add()[0]), "-A", "shop_tasks").err.count(f"store {shop.url}") == 1


def test_missing_timeout_check_lists_the_scheduled_tasks_that_have_none() -> None:
    app = App("sqlite:///:memory:")

    @app.routine(every="1h")
    def endless() -> None: ...

    @app.routine(every="1h", timeout="1m")
    def bounded() -> None: ...

    assert routines_without_timeout(app) == ["endless"]


def test_only_on_demand_tasks_are_listed_as_having_no_schedule() -> None:
    app = App("sqlite:///:memory:")

    @app.routine(every="1h")
    def hourly() -> None: ...

    @app.routine(continuous=True)
    def always() -> None: ...

    @app.routine()
    def on_request() -> None: ...

    assert routines_without_schedule(app) == ["on-request"]
