"""Test the messages that users see for untyped results, failed tasks and mistaken store URLs."""

import logging
from collections.abc import Iterator
from datetime import date
from typing import Any

import pytest

from relet import App
from relet.errors import SettingsError
from relet.testing import Harness, relet_test
from tests.support.apps import app_with


@pytest.fixture
def t() -> Iterator[Harness]:
    with relet_test(App("sqlite:///:memory:")) as harness:
        yield harness


@pytest.mark.parametrize(
    ("value", "change"),
    [
        (date(2026, 1, 1), "a date would arrive as a str"),
        ({"due": [date(2026, 1, 1)]}, "at due[0]: a date would arrive as a str"),
        ({"due": ["2026-01-01", 1.5, None]}, ""),
        ("text", ""),
    ],
)
def test_task_without_a_return_type_warns_once_if_json_changes_its_result(
    t: Harness, caplog: pytest.LogCaptureFixture, value: Any, change: str
) -> None:
    @t.app.task(name="report")
    def report():
        return value

    for _ in range(2):
        report.enqueue()
    with caplog.at_level(logging.WARNING, "relet.results"):
        t.run_until_idle()
    assert caplog.messages == (
        [f"task report has no return type hint: {change}. Add a return type hint."] if change else []
    )


@pytest.mark.parametrize("is_async", [True, False])
def test_dead_letter_stack_starts_in_user_code(t: Harness, is_async: bool) -> None:
    def charge() -> None:
        with t.app.transaction():
            raise KeyError("no such order")

    async def acharge() -> None:
        charge()

    job = t.app.task(retry=1)(acharge if is_async else charge).enqueue()
    t.run_until_idle()
    lines = t.app.dead.get(job.id).stack.splitlines()
    assert lines[0].startswith("Traceback")
    assert __file__ in lines[1]
    assert lines[-1].startswith("KeyError")


@pytest.mark.parametrize(
    ("url", "meant"),
    [
        ("sqlite+other:///shop.db", "sqlite:///shop.db"),
        ("mysql://ann@db/shop", "sqlite:///relet.db"),
    ],
)
def test_url_with_unsupported_driver_suggests_correct_url(url: str, meant: str) -> None:
    with pytest.raises(SettingsError, match="is not the URL of a store") as refused:
        app_with(url)
    assert f"--url {meant}," in str(refused.value)
