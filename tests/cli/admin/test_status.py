"""`relet status` says which store it describes."""

from pathlib import Path

import pytest

from tests.cli.conftest import Cli


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize("command", [("status",), ("top", "--once")])
def test_text_has_the_absolute_path_of_a_sqlite_file_and_json_keeps_the_url(
    cli: Cli, tmp_path: Path, command: tuple[str, ...]
):
    url = "sqlite:///relet.db"
    assert cli(*command, "--url", url).out.splitlines()[0] == f"sqlite:///{tmp_path / 'relet.db'}"
    assert cli(*command, "--url", url, "--json").json["url"] == url
