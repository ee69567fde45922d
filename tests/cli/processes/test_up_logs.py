"""`relet up logs` merges the output of supervised programs."""

from pathlib import Path

import pytest

from tests.cli.conftest import Cli

AT = "2026-01-02T03:04:{:02}.000000Z"


@pytest.fixture
def logs(cli: Cli, tmp_path: Path) -> Path:
    folder = tmp_path / ".relet" / "logs"
    folder.mkdir(parents=True)
    (folder / "mail.log").write_text(f"{AT.format(1)} one\n{AT.format(4)} Four\x1b[2J password=hunter2\n")
    (folder / "mail-2.log").write_text(f"{AT.format(2)} two\n")
    (folder / "web.log").write_text(f"{AT.format(3)} three\n")
    return folder


def test_lines_from_all_processes_are_merged_in_time_order(cli: Cli, logs: Path) -> None:
    assert [line["text"] for line in cli("up", "logs", "--json").json["lines"]][:3] == ["one", "two", "three"]
    assert [line["slot"] for line in cli("up", "logs", "mail", "--json").json["lines"]] == ["mail", "mail-2", "mail"]
    assert [line["text"] for line in cli("up", "logs", "--lines", "1", "--grep", "TH", "--json").json["lines"]] == [
        "three"
    ]


def test_log_output_contains_no_terminal_escape_codes_or_secrets(cli: Cli, logs: Path) -> None:
    for form in ((), ("--json",)):
        shown = cli("up", "logs", "--grep", "four", *form).out
        assert "\x1b" not in shown
        assert "hunter2" not in shown


def test_timestamp_is_printed_once_per_line(cli: Cli, logs: Path) -> None:
    lines = (
        f"{AT.format(5)} 05:04:05.001 INFO     serving 12:00:00.000 times",
        f"{AT.format(6)} began 12:00:00.000 today",
    )
    (logs / "web.log").write_text("\n".join((*lines, "")))
    shown = cli("up", "logs", "web").out
    assert "began 12:00:00.000 today" in shown, "only our own lines begin with it"
    assert "05.000 web      | INFO     serving 12:00:00.000 times" in shown


def test_asking_for_the_logs_of_an_unknown_program_fails_and_lists_the_available_logs(cli: Cli, logs: Path) -> None:
    ran = cli("up", "logs", "nobody")
    assert ran.status == 3
    assert "mail, mail-2, web" in ran.err


def test_flush_command_empties_only_the_logs_of_the_given_program(cli: Cli, logs: Path) -> None:
    assert cli("up", "flush", "mail").status == 0
    assert [line["text"] for line in cli("up", "logs", "--json").json["lines"]] == ["three"]
