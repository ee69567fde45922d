"""Errors in the arguments of `app.worker` are described in terms of Python, and not of the command line."""

import pytest

from relet import App
from relet.errors import SettingsError


def test_error_for_a_worker_argument_named_concurrency_suggests_slots_instead() -> None:
    with App() as app, pytest.raises(SettingsError, match=r"(?s)'concurrency' in the program.*Did you mean slots"):
        app.worker(concurrency=4)


def test_error_for_an_invalid_worker_argument_shows_the_fix_in_python_syntax() -> None:
    with App() as app, pytest.raises(SettingsError, match=r"(?s)set by argument lease.*lease='"):
        app.worker(lease="soon")
