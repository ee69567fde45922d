"""Check that every page is accessible and fits the screen, in both themes and at three widths.

The pages show the sample shop from `incident.py`. This file also takes the screenshots for the documentation:
`RELET_TEST_PICTURES=docs/images pytest -k pictures`.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from relet import App
from tests.support.pages import ROOT
from tests.support.web_server import page_paths
from tests.web.browser.conftest import DISABLE_LIVE_UPDATES
from tests.web.browser.incident import incident

pytestmark = pytest.mark.system
NewPage = Callable[..., Any]

RULES = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"]
REPEATED_ELEMENTS = [
    "tbody tr:nth-child(n+4)",
    "section > details:nth-of-type(n+4)",
    "section[id] ~ section[id] ~ section[id]",
]
"""Selectors for repeated elements. The accessibility check skips them because they resemble the preceding ones."""
PARTS = 8
PICTURES = os.environ.get("RELET_TEST_PICTURES")


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[App]:
    with incident(tmp_path_factory.mktemp("incident") / "shop.db") as app:
        yield app


def addresses(app: App) -> dict[str, str]:
    """Return the path of each page by name, including alternative views of some pages."""
    dead = app.dead.list()[0].id
    return page_paths() | {
        "queue": "/queues/imports",
        "routine": "/routines/nightly_report",
        "schedule": "/schedules/yearly",
        "limit": "/limits/psp",
        "worker": "/workers/shop-1",
        "job": f"/jobs/{dead}",
        "running": f"/jobs/{app.jobs.list(state='running')[0].id}",
        "flow": f"/jobs/{app.jobs.list(task='shop.refund')[0].id}",
        "compare": f"/jobs/{dead}/compare",
        "cause": f"/dead?cause={app.dead.causes()[0].key}",
        "resolved": "/dead?view=resolved",
        "search": "/jobs?q=customer:acme",
        "slip": "/jobs?q=stat:dead",
        "batch": f"/batches/{app.batches.list()[0].id}",
        "action": f"/bulk/{app.bulk.list()[0].id}",
        "missing": "/nothing",
    }


def test_pages_shown_in_the_documentation_pictures_render_without_errors(
    new_page: NewPage, served: str, app: App, tmp_path: Path
):
    page, places = new_page(java_script_enabled=False), addresses(app)
    for name, theme, width, height in (
        ("overview", "light", 1_540, 1_100),
        ("overview", "dark", 1_540, 1_100),
        ("customers", "light", 1_400, 720),
        ("cause", "dark", 1_400, 720),
        ("flow", "light", 1_400, 720),
        ("job", "light", 820, 760),
        ("dead", "dark", 390, 760),
    ):
        page.emulate_media(color_scheme=theme)
        page.set_viewport_size({"width": width, "height": height})
        assert page.goto(served + places[name]).ok
        assert page.locator(".panel-error").count() == 0
        page.screenshot(path=(ROOT / PICTURES if PICTURES else tmp_path) / f"{name}-{theme}.png")


@pytest.mark.parametrize("part", range(PARTS))
def test_pages_are_accessible_and_fit_the_screen_without_console_errors(
    new_page: NewPage, served: str, empty: str, app: App, axe: str, errors: list[str], part: int
):
    """Pages of an empty store get only the accessibility check, because they contain a subset of the same elements."""
    page = new_page()
    page.add_init_script(DISABLE_LIVE_UPDATES)

    def judged(theme: str, rules: list[str]) -> list[Any]:
        page.emulate_media(color_scheme=theme)
        asked = {"runOnly": rules, "resultTypes": ["violations"], "preload": False}
        found = page.evaluate("([some, asked]) => axe.run(some, asked)", [{"exclude": REPEATED_ELEMENTS}, asked])[
            "violations"
        ]
        return [(one["id"], one["nodes"][0]["html"], one["nodes"][0]["failureSummary"]) for one in found]

    app.webhooks.add("https://hooks.example.com/in", ["job.dead"], name=f"ops{part}")
    app.webhooks[f"ops{part}"].test()
    places = addresses(app) | {"delivery": f"/deliveries/{app.webhooks.deliveries()[0].id}"}
    bare = {f"{name}, empty": empty + path for name, path in page_paths().items()}
    wrong: dict[str, Any] = {}
    for name, address in [*((name, served + path) for name, path in places.items()), *bare.items()][part::PARTS]:
        assert page.goto(address).ok or name == "missing", name
        page.evaluate(f"{axe};0")
        for width in () if name in bare else (390, 820, 1_400):
            page.set_viewport_size({"width": width, "height": 900})
            wrong[f"{name}, wider than {width}"] = page.evaluate("document.documentElement.scrollWidth") > width
            if width == 390:
                wrong[f"{name}, dark phone"] = judged("dark", ["color-contrast", "target-size"])
        wrong[name] = judged("light", RULES)
    assert not any(wrong.values()), "\n".join(f"{name}: {found}" for name, found in wrong.items() if found)
    assert [error for error in errors if "404" not in error] == []


def test_chart_shows_values_on_hover_and_opens_jobs_on_click(new_page: NewPage, served: str):
    page = new_page(java_script_enabled=False)
    page.goto(f"{served}/queues/payments")
    assert "2.14.0" in page.text_content(".release")
    column = page.locator(".chart a:has(.t-dead)").nth(1)
    column.locator(".hit").hover(position={"x": 3, "y": 1}, force=True)
    assert column.locator(".tip").is_visible()
    assert column.locator(".tip").text_content().endswith("dead 2")
    column.locator(".hit").click(force=True)
    page.wait_for_url("**/jobs?*")
    assert page.locator("tbody .badge.s-dead").count() == 2
    page.emulate_media(media="print")
    assert page.locator("nav:visible, button:visible").count() == 0
