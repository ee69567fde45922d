"""Usage errors and help output of the command line, including the modules that `--help` imports."""

from __future__ import annotations

import subprocess
import sys
from argparse import PARSER
from collections.abc import Iterator
from typing import Any

import pytest

from relet.cli.commands import BY_NAME, COMMANDS, GROUPS, SUGGESTED_COMMANDS
from relet.cli.parser import Parser
from relet.cli.program import build
from tests.cli.conftest import Cli


@pytest.mark.slow
def test_parser_can_be_built_for_every_command() -> None:
    missing = [command.name for command in COMMANDS if command.name != "demo"]
    for name in missing:
        assert build(name) is not None


@pytest.mark.parametrize(
    ("argv", "words"),
    [
        (["jbos"], ["no 'jbos'", "Did you mean 'jobs'?", "relet --help"]),
        (["jobs", "lss"], ["no 'lss'", "Did you mean 'ls'?", "relet jobs --help"]),
        (["jobs", "ls", "--qeue", "x"], ["no flag '--qeue'", "Did you mean '--queue'?"]),
        (["jobs", "ls", "--state", "redy"], ["--state", "'redy'", "Did you mean 'ready'?"]),
        (["jobs"], ["a command is required", "Choose from: ls, list, show, why"]),
        (["jobs", "ls", "--limit", "-3"], ["--limit", "'-3' is not a whole number of at least 1"]),
        (["leases", "--limit", "many"], ["--limit", "'many' is not a whole number of at least 1"]),
        (["--json", "status"], ["For example: relet status --json"]),
        (["jobs", "ls", "x"], ["'x' is an unexpected argument"]),
        (["--url", "sqlite:///x.db", "status"], ["'--url' must come after the command"]),
        (["completion", "tcsh"], ["no 'tcsh'", "Choose from: bash, zsh."]),
        (["jobs", "ls", "--workload", "x"], ["no flag '--workload'"]),
        (["calendar"], ["no 'calendar'", "Choose from: demo, init"]),
        (["jobs", "remove"], ["no 'remove'", "Did you mean 'rm'?"]),
        (["dead", "delete", "x"], ["no 'delete'", "Did you mean 'rm'?"]),
        (["logs"], ["no 'logs'", "Did you mean 'relet up logs'?"]),
        (["retry", "x"], ["no 'retry'", "Did you mean 'relet dead retry'?"]),
        (["worker", "tasks"], ["'tasks' is an unexpected argument", "Did you mean '-A tasks'?"]),
        (["worker", "--pool=solo"], ["no flag '--pool=solo'", "Set worker_pool"]),
        (["worker", "-Ofair"], ["no flag '-Ofair'", "Leave it out"]),
    ],
)
def test_usage_error_prints_at_most_three_lines_and_exits_with_2(cli: Cli, argv: list[str], words: list[str]) -> None:
    ran = cli(*argv)
    assert ran.status == 2
    assert ran.out == ""
    assert len(ran.err.splitlines()) <= 3
    for word in words:
        assert word in ran.err
    assert ("Did you mean" in ran.err) == any("Did you mean" in word for word in words), "a guess misleads"


def test_usage_error_does_not_echo_escape_sequences(cli: Cli) -> None:
    assert "\x1b" not in cli("jobs\x1b[2J").err
    assert "\x1b" not in cli("jobs", "ls", "--\x1b[2J").err


def leaves(parser: Parser) -> Iterator[Parser]:
    """Yield the parser of every runnable command and subcommand."""
    below: list[Any] = [action.choices for action in parser._actions if action.nargs == PARSER]
    if parser.get_default("run") is not None:
        yield parser
    for verbs in below:
        for verb in verbs.values():
            yield from leaves(verb)


def test_every_command_that_prints_data_accepts_the_json_flag() -> None:
    without = {"relet completion", "relet up", "relet up import", "relet web"}
    without |= {"relet cluster node", "relet import celery", "relet mcp"}
    found = {
        leaf.prog: {flag for action in leaf._actions for flag in action.option_strings} for leaf in leaves(build("*"))
    }
    assert len(found) > 30
    assert {prog for prog, flags in found.items() if "--json" not in flags} == without


def test_an_abbreviated_flag_is_refused(cli: Cli) -> None:
    assert cli("jobs", "ls", "--limi", "3").status == 2


def test_running_relet_without_arguments_prints_the_help(cli: Cli) -> None:
    ran = cli()
    assert ran.status == 0
    for command in COMMANDS:
        assert command.name in ran.out
    assert "124 timed out" in ran.out


def test_help_lists_each_command_under_exactly_one_heading(cli: Cli) -> None:
    assert sorted(name for _, names in GROUPS for name in names) == sorted(BY_NAME)
    assert cli("help").out == cli("--help").out
    assert cli("help", "jobs").out == cli("jobs", "--help").out


@pytest.mark.slow
def test_every_command_suggested_in_a_usage_error_exists(cli: Cli) -> None:
    for words in SUGGESTED_COMMANDS.values():
        assert cli(*words.split(), "--help").status == 0


def test_worker_help_lists_common_settings_first(cli: Cli) -> None:
    said = cli("worker", "--help-all").out.partition("common settings")[2]
    assert said.index("--app") < said.index("--slots") < said.index("--heartbeat")


def test_version_is_printed_as_text_and_json(cli: Cli) -> None:
    from relet import __version__

    assert cli("--version").out.startswith(f"relet {__version__}")
    assert cli("version", "--json").json["relet"] == __version__


def test_printing_the_help_does_not_import_the_database_app_or_worker_modules() -> None:
    code = (
        "import sys; from relet.cli import main; main(['--help']); "
        "print([m for m in sys.modules if m.startswith(('relet.store', 'relet.app', 'relet.work', 'apsw', 'psycopg'))],"
        " file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30, check=True)
    assert done.stderr.strip() == "[]"


def test_worker_help_is_short_and_says_how_to_see_all_options(cli: Cli) -> None:
    short = cli("worker", "--help").out
    assert len(short.partition("\nexplained by")[0].splitlines()) <= 40
    assert "--help-all" in short
    assert "[--turn-size]" in short
    assert "--turn-size " in cli("worker", "--help-all").out


@pytest.mark.parametrize("noun", ["jobs", "dead", "queues", "workers", "routines", "tokens"])
def test_list_subcommand_is_an_alias_for_ls(cli: Cli, noun: str) -> None:
    listed = cli(noun, "list", "--help")
    assert (listed.status, listed.out) == (0, cli(noun, "ls", "--help").out)
