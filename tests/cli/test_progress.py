"""A long search or bulk change goes on to its end, and shows its progress only on a terminal."""

import sys

import pytest

from relet.cli import host
from relet.operations import python
from tests.cli.conftest import Cli, SampleStore


@pytest.mark.parametrize("terminal", [True, False])
def test_progress_goes_to_stderr_only_if_that_is_a_terminal(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch, terminal: bool
):
    monkeypatch.setattr(host, "PROGRESS_INTERVAL_US", 0)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: terminal)
    shop.add(3)
    listed = cli("jobs", "ls", "--json", "--url", shop.url)
    assert (len(listed.json["jobs"]), "searched 3 jobs so far" in listed.err) == (3, terminal)
    cancelled = cli("jobs", "cancel", "--all", "--yes", "--json", "--url", shop.url)
    assert (len(cancelled.json["changes"]), "changed 3 jobs so far" in cancelled.err) == (3, terminal)


def test_list_continues_beyond_its_first_page(cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(python, "PAGE_SIZE", 2)
    shop.add(5)
    assert len(cli("jobs", "ls", "--url", shop.url).rows) == 5
