"""Tables fit the terminal, colours can be turned off, and printed text is safe for a terminal."""

from __future__ import annotations

import io
import os

import pytest

from relet.cli.output import PLAIN, Column, Output, Style, format_table
from relet.formats.moment import from_at
from relet.records.formatting import ago
from relet.records.record import safe_text
from tests.cli.conftest import Cli, SampleStore

COLUMNS = [
    Column("id", lambda row: row["id"]),
    Column("state", lambda row: row["state"], state=True),
    Column("note", lambda row: row["note"], flexible=True),
    Column("count", lambda row: row["count"], right=True),
    Column("extra", lambda row: row["extra"], optional=True),
]
ROW = {"id": "0123456789", "state": "running", "note": "n" * 60, "count": 999, "extra": "e" * 20}


@pytest.mark.parametrize("width", [200, 100, 80, 60, 40])
def test_table_fits_terminal_width(width: int) -> None:
    lines = format_table([ROW, {**ROW, "note": ""}], COLUMNS, PLAIN, width)
    assert all(len(line) <= width for line in lines)
    assert all("0123456789" in line for line in lines[1:])


def test_optional_columns_are_dropped_on_narrow_terminal() -> None:
    head = format_table([ROW], COLUMNS, PLAIN, 45)[0]
    assert "EXTRA" not in head
    assert "NOTE" in head


def test_table_is_not_truncated_when_the_output_is_not_a_terminal() -> None:
    assert "n" * 60 in format_table([ROW], COLUMNS, PLAIN, None)[1]


def test_table_stays_aligned_when_a_cell_contains_double_width_characters() -> None:
    rows = [{**ROW, "note": "日本語" * 20}, {**ROW, "note": "x"}]
    lines = format_table(rows, COLUMNS, PLAIN, 60)
    first = lines[1].index("999") + sum(ord(c) > 0x2E80 for c in lines[1])
    assert abs(first - lines[2].index("999")) <= 1


def test_job_state_is_shown_with_a_symbol_and_colour_only_in_terminal_output() -> None:
    painted = format_table([ROW], COLUMNS, Style(colour=True, glyphs=True), None)[1]
    assert "\x1b[36m▶ running" in painted
    plain = format_table([ROW], COLUMNS, PLAIN, None)[1]
    assert "running" in plain
    assert "▶" not in plain
    assert "\x1b" not in plain


class Terminal(io.StringIO):
    encoding = "utf-8"

    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("name", ["NO_COLOR", "TERM", "flag"])
def test_colours_can_be_turned_off(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    from argparse import Namespace

    monkeypatch.setenv("TERM", "dumb" if name == "TERM" else "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setattr("sys.stdout", Terminal())
    assert Output.for_process(Namespace()).style.colour is (name != "TERM")
    if name == "NO_COLOR":
        monkeypatch.setenv("NO_COLOR", "1")
    assert Output.for_process(Namespace(no_color=name == "flag")).style.colour is False


def test_columns_environment_variable_sets_width(cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch) -> None:
    shop.add(task="a.very.long.name.of.a.task.that.does.not.fit.a.narrow.screen.at.all")
    monkeypatch.setenv("COLUMNS", "70")
    assert all(len(line) <= 70 for line in cli("jobs", "ls").out.splitlines())
    monkeypatch.delenv("COLUMNS")
    assert "at.all" in cli("jobs", "ls").out


@pytest.mark.slow
def test_closed_output_pipe_prints_no_error(shop: SampleStore) -> None:
    import subprocess
    import sys

    shop.add(500)
    command = [sys.executable, "-m", "relet", "jobs", "ls", "--limit", "500", "--json", "--url", shop.url]
    read, write = os.pipe()
    os.close(read)
    done = subprocess.run(command, stdout=write, stderr=subprocess.PIPE, text=True, timeout=30, check=False)
    os.close(write)
    assert done.stderr == ""


def test_text_for_the_terminal_has_control_characters_escaped_and_secrets_redacted() -> None:
    assert safe_text("a\nb\x1b[1m token=abc") == "a\\nb\\x1b[1m token=[redacted]"


@pytest.mark.parametrize(("ahead_us", "text"), [(-3_000_000, "3s"), (30_000, "0s"), (3_000_000, "in 3s")])
def test_time_just_after_the_command_started_is_not_shown_as_future(ahead_us: int, text: str) -> None:
    now = 1_700_000_000_000_000
    assert ago(from_at(now + ahead_us), now) == text
