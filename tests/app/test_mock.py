"""Test `app.mock`, which replaces calls to external services only while mocks are enabled."""

import asyncio
from pathlib import Path

import pytest

from relet import App
from relet.errors import SettingsError
from relet.testing import relet_test
from tests.support.apps import app_with


def make_app(folder: Path, mock: str) -> App:
    app = app_with(f"sqlite:///{folder}/jobs.db", env={"RELET_MOCK": mock}, cwd=folder)

    @app.mock(lambda prompt: f"mock of {prompt}")
    def ask(prompt: str) -> str:
        return f"real {prompt}"

    async def no_fetch(url: str) -> str:
        return "mock"

    @app.mock(no_fetch)
    async def fetch(url: str) -> str:
        return "real"

    @app.task(name="write")
    def write(prompt: str) -> str:
        return ask(prompt)

    @app.task(name="read")
    async def read() -> str:
        return await fetch("https://example.org")

    return app


@pytest.mark.parametrize(("mock", "answers"), [("0", "real"), ("", "real"), ("1", "mock"), ("always", "mock")])
def test_mock_functions_replace_the_real_ones_only_when_the_mock_setting_is_on(
    tmp_path: Path, mock: str, answers: str
) -> None:
    app = make_app(tmp_path, mock)
    assert app._mocks == ["ask", "fetch"]
    assert app.tasks["write"]("a page").startswith(answers)
    assert asyncio.run(app.tasks["read"]()) == answers


def test_harness_enables_mocks_unless_settings_disable_them(tmp_path: Path) -> None:
    for mock, answers in (("", "mock of a page"), ("0", "real a page")):
        app = make_app(tmp_path, mock)
        with relet_test(app) as t:
            app.tasks["write"].enqueue("a page")
            t.run_until_idle()
            assert t.result(app.tasks["write"]).value == answers
        assert app.tasks["write"]("a page") == "real a page"


def test_mock_mode_refuses_a_remote_database_unless_explicitly_forced(tmp_path: Path) -> None:
    def load(url: str, mock: str):
        return app_with(url, env={"RELET_MOCK": mock}, cwd=tmp_path).settings

    for url in ("postgresql://db/shop", "postgresql://u@localhost,other/shop", "postgresql:///shop?host=db"):
        with pytest.raises(SettingsError, match=r"(?s)into a store on another host.*RELET_MOCK=always"):
            load(url, "1")
        assert load(url, "always").mock == "always"
    for url in ("postgresql:///shop", "postgresql://u:p@127.0.0.1:5432/shop", "postgresql://[::1]/shop?host=/run"):
        assert load(url, "1").mock == "1"
