"""A log file that an earlier supervisor left behind is rotated by its own age and size."""

import gzip
import os
from pathlib import Path

import pytest

from relet.clock import ManualClock
from relet.supervise.logfiles import LogFile, archives
from tests.support.units import DAY, SECOND
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("age_us", "size", "is_rotated"),
    [(0, 100, False), (DAY, 100, True), (0, 990, True), (DAY, 0, False)],
    ids=["from today", "from yesterday", "full", "empty and from yesterday"],
)
def test_existing_log_is_rotated_if_it_is_full_or_from_an_earlier_day(
    tmp_path: Path, age_us: int, size: int, is_rotated: bool
) -> None:
    clock = ManualClock()
    path = tmp_path / "web-1.log"
    earlier = b"x" * size
    path.write_bytes(earlier)
    written_s = (clock.now() - age_us) // SECOND
    os.utime(path, (written_s, written_s))

    log = LogFile(path, max_bytes=1000, clock=clock)
    log.write(b"started")
    log.write(b"ready")
    log.close()
    until(lambda: path.exists() and b"ready" in path.read_bytes())

    archived = [gzip.decompress(file.read_bytes()) for file in archives(path).values()]
    assert archived == ([earlier] if is_rotated else [])
    assert path.read_bytes().count(b"x") == (0 if is_rotated else size)
