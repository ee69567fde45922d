"""Test that large arguments and long lists of queues stay usable."""

import csv
import io
import json
from collections.abc import Callable
from typing import Any

import pytest

from relet import App
from tests.app.work import work_off
from tests.web.browser.shop import *  # noqa: F403  the `app` and `served` fixtures
from tests.web.browser.shop import open_live

pytestmark = pytest.mark.system

NewPage = Callable[..., Any]
TEXT = "lorem ipsum " * 2_000


@pytest.mark.smoke
def test_large_arguments_are_exported_whole_without_secrets(new_page: NewPage, served: str, app: App):
    app.enqueue_by_name("mail.send", {"to": "bad", "text": TEXT, "password": "hunter2-and-more"})
    work_off(app)
    page = new_page()
    expected = {"to": "bad", "text": TEXT, "password": "[redacted]"}

    def download(path: str, link: str) -> str:
        page.goto(served + path)
        with page.expect_download() as started:
            page.click(f"text={link}")
        return started.value.path().read_text("utf-8-sig")

    for path in ("/jobs", "/dead"):
        (row,) = csv.DictReader(io.StringIO(download(path, "Export CSV")))
        assert json.loads(row["args"]) == expected
    assert json.loads(download("/dead", "Export JSON lines"))["args"] == expected


def test_large_arguments_can_be_copied_and_edited(new_page: NewPage, served: str, app: App):
    job = app.enqueue_by_name("mail.send", {"to": "bad", "text": TEXT})
    work_off(app)
    page = open_live(new_page(), f"{served}/jobs/{job.id}")
    assert "enqueue_by_name" not in page.content()
    page.click("text=Load the whole arguments")
    page.click("text=Copy as code")
    assert repr({"to": "bad", "text": TEXT}) in page.locator("[data-copy]").last.text_content()
    page.click("text=Retry with other arguments")
    page.fill("[name=edited]", page.input_value("[name=edited]").replace('"bad"', '"ann"'))
    page.click("details button:text-is('Retry')")
    page.wait_for_selector(".said")
    work_off(app)
    assert job.result("60s") == f"sent {len(TEXT)} characters"


def test_many_queues_are_paged_sorted_as_a_whole_and_can_be_filtered(new_page: NewPage, served: str, app: App):
    for n in (*range(250), 249):
        app.enqueue_by_name("mail.send", {"to": "ann"}, queue=f"q{n:03}")
    page = new_page()
    for path in ("", "/health", "/queues"):
        page.goto(served + path)
        assert page.locator("td[data-l=Queue]").count() == 100, path
        page.click("a[rel=next]")
        page.wait_for_selector("text=101 to 200 of 250")
        assert page.inner_text("td[data-l=Queue]") == "q100"
    page.click("a.sort:text-is('Ready')")
    page.wait_for_selector("text=/^1 to 100 of 250/")
    assert page.inner_text("td[data-l=Queue]") == "q249"
    page.fill("[name=search]", "q24")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    assert page.locator("td[data-l=Queue]").count() == 10
