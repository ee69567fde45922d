"""Test that `.env` files are parsed as in Docker Compose, and that existing files keep their meaning."""

from pathlib import Path

import pytest

from relet.errors import UsageError
from relet.settings.envfile import read_env_file

WRITTEN = {
    "x": "x",
    "x # end": "x",
    "x# no end": "x# no end",
    "y\t# behind a tab": "y",
    "": "",
    " # nothing": "",
    '"s3cret"  # of the database': "s3cret",
    "'a # b' # two words": "a # b",
    '"one\\ntwo\\t\\"3\\""': 'one\ntwo\t"3"',
    "'one\\ntwo'": "one\\ntwo",
    "'Let\\'s go'": "Let's go",
    "it's": "it's",
    '"first\nsecond"': "first\nsecond",
    "'first # 1\nB=2'": "first # 1\nB=2",
    '{"a": 1}': '{"a": 1}',
    '"{"a": 1}"': '{"a": 1}',
    "pa$$w#rd$HOME": "pa$$w#rd$HOME",
    "${CITY}/${CITY:-x}": "Oslo/Oslo",
    '"${NOWHERE:-a b}\\n${EMPTY-c}${EMPTY:-d}"': "a b\nd",
    "'${CITY}'": "${CITY}",
    "C:\\new": "C:\\new",
    r'"CORP\mailer \d+\.csv C:\Users\\new"': r"CORP\mailer \d+\.csv C:\Users\new",
    r'"\${CITY} \\${CITY} \0101"': r"${CITY} \Oslo A",
    '"x"# end': "x",
    "${CITY:+on}${EMPTY:+a}${EMPTY+b}${NOWHERE+c}": "onb",
    "${CITY:?need}${EMPTY?need}": "Oslo",
    "${NOWHERE:-${EMPTY:-${CITY}}}!": "Oslo!",
    '${CITY:-{"a": ${NOWHERE}}}': "Oslo",
    "pa${ss:-word": "pa${ss:-word",
}


@pytest.mark.slow
@pytest.mark.parametrize("written", WRITTEN)
@pytest.mark.parametrize("form", ["A={}", "export A = {}", "A: {}"])
def test_quotes_comments_and_variables_in_values_are_parsed(tmp_path: Path, written: str, form: str) -> None:
    file = tmp_path / ".env"
    file.write_text(f"# first\n\nEMPTY=\n  {form.format(written)}\n# last\nZ=1")
    assert read_env_file(file, {"CITY": "Oslo"}) == {"EMPTY": "", "A": WRITTEN[written], "Z": "1"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("A=1\nB C", "line 2 .* is not NAME=value"),
        ("E=\nA=${E:?need}", "line 2 .* requires the variable E"),
        ('A="\\0000"', "line 1 .* NUL"),
        ("A=" + "${NOWHERE:-" * 30 + "}" * 30, "line 1 .* deeper than 20"),
        ("A='x\nB=2", "quotes that begin in line 1"),
        ("A='x' y", "quotes that begin in line 1"),
        ("\nA=${NOWHERE}", "line 2 .* is not set"),
    ],
)
def test_invalid_syntax_is_rejected_with_line_number(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / ".env").write_text(text)
    with pytest.raises(UsageError, match=message):
        read_env_file(tmp_path / ".env")


def test_env_file_value_can_start_with_a_hash_sign(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("PASSWORD=#x9k # of the database\n2FA=#")
    assert read_env_file(tmp_path / ".env") == {"PASSWORD": "#x9k", "2FA": "#"}


def test_env_file_line_with_only_a_name_copies_that_variable_from_the_environment(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("CITY\nNOWHERE\nA=1")
    assert read_env_file(tmp_path / ".env", {"CITY": "Oslo"}) == {"CITY": "Oslo", "A": "1"}
