"""The output of supervised programs is kept in rotated files of limited size, and is read as one stream."""

import gzip
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from relet.clock import ManualClock
from relet.supervise.child import MAX_LINE_BYTES, ProcessOutput
from relet.supervise.logfiles import LogFile, Logs, archives, flush
from tests.support.units import DAY, SECOND
from tests.support.waiting import until


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def log(tmp_path: Path, clock: ManualClock) -> Iterator[LogFile]:
    file = LogFile(tmp_path / "web-1.log", max_bytes=1000, keep=3, clock=clock)
    yield file
    file.close()


def texts(folder: Path, count: int = 1000) -> list[str]:
    logs = Logs(folder)
    try:
        return [line.text for line in logs.last(count)]
    finally:
        logs.close()


def write_lines(log: LogFile, path: Path, clock: ManualClock, *lines: str) -> None:
    """Write the lines one second apart, and wait until the last one is in the file."""
    for line in lines:
        clock.advance(SECOND)
        log.write(line.encode())

    def has_last_line() -> bool:
        try:
            return lines[-1] in path.read_text()
        except FileNotFoundError:  # The file is missing during each rotation.
            return False

    until(has_last_line)


def test_full_log_rotates_without_losing_or_reordering_lines(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    lines = [f"{number} {'x' * 70}" for number in range(25)]
    write_lines(log, tmp_path / "web-1.log", clock, *lines)
    assert texts(tmp_path) == lines
    assert sorted(archives(tmp_path / "web-1.log")) == [1, 2]
    assert {file.suffix for file in archives(tmp_path / "web-1.log").values()} == {".gz"}
    assert all(len(gzip.decompress(file.read_bytes())) <= 1000 for file in archives(tmp_path / "web-1.log").values())


def test_only_newest_archives_are_kept(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    write_lines(log, tmp_path / "web-1.log", clock, *(f"{number} {'x' * 70}" for number in range(100)))
    kept = sorted(archives(tmp_path / "web-1.log"))
    assert kept == [kept[-1] - 2, kept[-1] - 1, kept[-1]]
    assert kept[0] > 3
    assert texts(tmp_path)[-1].startswith("99 ")


def test_log_rotates_daily(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    write_lines(log, tmp_path / "web-1.log", clock, "yesterday")
    clock.advance(DAY)
    write_lines(log, tmp_path / "web-1.log", clock, "today")
    assert b"yesterday" in gzip.decompress((tmp_path / "web-1.log.1.gz").read_bytes())
    assert texts(tmp_path) == ["yesterday", "today"]


def test_reopen_recreates_moved_log_file(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    path = tmp_path / "web-1.log"
    write_lines(log, path, clock, "first")
    path.rename(tmp_path / "elsewhere")
    log.reopen()
    write_lines(log, path, clock, "second")
    assert texts(tmp_path) == ["second"]


def test_deleted_log_file_is_recreated(log: LogFile, tmp_path: Path) -> None:
    log.write(b"one")
    until(lambda: (tmp_path / "web-1.log").exists() and b"one" in (tmp_path / "web-1.log").read_bytes())
    (tmp_path / "web-1.log").unlink()
    log.write(b"two")
    until(lambda: (tmp_path / "web-1.log").exists() and b"two" in (tmp_path / "web-1.log").read_bytes())


def test_lines_lost_to_write_errors_are_counted(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    path = tmp_path / "web-1.log"
    path.mkdir()  # even root cannot open a directory for writing
    log.write(b"lost")
    until(lambda: log.lost == 1)
    path.rmdir()
    write_lines(log, path, clock, "kept")
    assert texts(tmp_path) == ["1 log lines were lost here: the disk was too slow, or full", "kept"]


def test_log_files_are_readable_only_by_owner(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    write_lines(log, tmp_path / "web-1.log", clock, *(f"{number} {'x' * 70}" for number in range(12)))
    assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o600}


def test_logs_of_several_processes_are_merged_by_time(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    other = LogFile(tmp_path / "mail-1.log", clock=clock)
    try:
        for number in range(4):
            write_lines(log, tmp_path / "web-1.log", clock, f"web {number}")
            write_lines(other, tmp_path / "mail-1.log", clock, f"mail {number}")
        assert texts(tmp_path, 3) == ["mail 2", "web 3", "mail 3"]
        chosen = Logs(tmp_path, lambda slot: slot == "web-1")
        assert [line.text for line in chosen.last(2, lambda text: "2" not in text)] == ["web 1", "web 3"]
        chosen.close()
    finally:
        other.close()


def test_following_logs_misses_no_line_when_files_are_rotated_emptied_or_added(
    log: LogFile, tmp_path: Path, clock: ManualClock
) -> None:
    path = tmp_path / "web-1.log"
    write_lines(log, path, clock, "before")
    logs = Logs(tmp_path)
    assert [line.text for line in logs.last(10)] == ["before"]
    lines = [f"{number} {'x' * 70}" for number in range(12)]
    write_lines(log, path, clock, *lines)
    assert [line.text for line in logs.more()] == lines
    flush(path)
    write_lines(log, path, clock, "after")
    (tmp_path / "new-1.log").write_text("2100-01-01T00:00:00.000000Z new\n2100-01-01T00:00:00.000000Z ha")
    assert [line.text for line in logs.more()] == ["after", "new"]
    with (tmp_path / "new-1.log").open("a") as file:
        file.write("lf\n")
    assert [(line.slot, line.text) for line in logs.more()] == [("new-1", "half")]
    logs.close()


def test_text_filter_applies_to_archived_and_new_lines(log: LogFile, tmp_path: Path, clock: ManualClock) -> None:
    path = tmp_path / "web-1.log"
    for day in range(3):
        clock.advance(DAY)
        write_lines(log, path, clock, f"ERROR {day}", f"fine {day}")
    with closing(Logs(tmp_path)) as logs:
        assert [line.text for line in logs.last(2, str.isupper)] == ["ERROR 1", "ERROR 2"]
        write_lines(log, path, clock, "ERROR 3", "fine 3")
        assert [line.text for line in logs.more(str.isupper)] == ["ERROR 3"]


def test_output_without_line_ends_is_split_and_nothing_is_lost(tmp_path: Path) -> None:
    path = tmp_path / "output"
    path.write_bytes(b"x" * MAX_LINE_BYTES + b"last words")
    output = ProcessOutput(os.open(path, os.O_RDONLY))
    assert [*iter(output.read, None), output.close()] == [[b"x" * MAX_LINE_BYTES], [], [b"last words"]]
