"""Files saved by Notepad, PowerShell or in other encodings are read like clean ones, or refused with the cause."""

from collections.abc import Callable
from pathlib import Path

import pytest

from relet.cli.processes.up import _import_programs
from relet.errors import UsageError
from relet.formats.textfile import decode_text_file
from relet.settings import Settings
from relet.settings.envfile import read_env_file


def settings(file: Path) -> object:
    return Settings.load({}, env={}, cwd=file.parent).slots


READERS: dict[str, tuple[str, Callable[[Path], object]]] = {
    "relet.toml": ("slots = 4 # Größe\nqueues = 'mail'\n", settings),
    "pyproject.toml": ("# Größe\n[tool.relet]\nslots = 4\n", settings),
    ".env": ("CITY=Málaga\nNOTE='a\nb'\n", read_env_file),
    "Procfile": ("# Größe\na: python a.py\n", lambda file: _import_programs(file, "")),
    "ecosystem.config.js": (
        "module.exports = {\n// Größe\napps: [{script: 'é.py'}]}",
        lambda file: _import_programs(file, ""),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", READERS)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_byte_order_marks_and_all_line_endings_are_accepted(tmp_path: Path, name: str, encoding: str, end: str) -> None:
    text, read = READERS[name]
    file = tmp_path / name
    file.write_bytes(text.encode())
    clean = read(file)
    file.write_bytes(text.replace("\n", end).encode(encoding))
    assert read(file) == clean


@pytest.mark.parametrize("name", READERS)
@pytest.mark.parametrize(("encoding", "cause"), [("cp1252", "line . has the byte 0x"), ("utf-16-le", "NUL bytes")])
def test_file_in_an_unsupported_encoding_is_refused_without_showing_its_content_in_the_error(
    tmp_path: Path, name: str, encoding: str, cause: str
) -> None:
    text, read = READERS[name]
    (tmp_path / name).write_bytes(text.encode(encoding))
    with pytest.raises(UsageError, match=rf"{name} .*{cause}.*Save it as UTF-8") as refused:
        read(tmp_path / name)
    assert "laga" not in str(refused.value)


def test_truncated_file_is_refused() -> None:
    with pytest.raises(UsageError, match="is truncated"):
        decode_text_file("ab".encode("utf-16")[:-1], "x")
