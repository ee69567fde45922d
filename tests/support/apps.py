"""Gives an app the settings that a test needs, whatever the environment variables of the test run are."""

from collections.abc import Mapping
from pathlib import Path

from relet import App
from relet.settings import Settings


def app_with(url: str, *, env: Mapping[str, str] | None = None, cwd: Path | None = None, **settings: object) -> App:
    """Create an app with these settings, which count as flags. `env` stands for the environment variables."""
    return App(settings=Settings.load({"url": url, **settings}, env=env or {}, cwd=cwd))


def configure(app: App, *, cwd: Path | None = None, **settings: object) -> None:
    """Replace all settings of an app that a module has created. Settings files are searched for from `cwd`."""
    app.settings = Settings.load(code=settings, env={}, cwd=cwd)
