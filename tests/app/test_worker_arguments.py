"""Errors in the arguments of `app.worker` are described in terms of Python, and not of the command line."""

import pytest

from relet import App
from relet.errors import SettingsError


def test_concurrency_suggests_slots() -> None:
    with App() as app, pytest.raises(SettingsError, match=r"(?s)'concurrency' in the program.*Did you mean slots"):
        app.worker(concurrency=4)


def test_invalid_value_is_corrected_as_an_argument() -> None:
    with App() as app, pytest.raises(SettingsError, match=r"(?s)set by argument lease.*lease='"):
        app.worker(lease="soon")
