"""Open SQLite files that are locked or on a network file system, and check how the drivers count written rows."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from relet.errors import StoreUnavailable
from relet.runtime.platform.host import file_system
from relet.store.open import open_store
from relet.store.sqlite.driver import ERRORS, ApswDriver, StdlibDriver


@pytest.mark.parametrize(("scheme", "driver"), [("sqlite", ApswDriver), ("sqlite+stdlib", StdlibDriver)])
@pytest.mark.filterwarnings("ignore:SQLite")
def test_opening_a_locked_file_retries_enabling_wal_mode_until_the_other_writer_commits(
    scheme: str, driver: type[Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    path = tmp_path / "jobs.db"
    execute, refused = driver.execute, list[str]()
    with closing(
        driver(str(path))
    ) as other:  # Use the same library, because file locks do not apply between two libraries in one process.
        for sql in ("create table theirs (x)", "begin immediate", "insert into theirs values (1)"):
            other.execute(sql)

        def counted(self: Any, sql: str, values: Any = ()) -> Any:
            try:
                return execute(self, sql, values)
            except ERRORS:
                refused.append(sql)
                if len(refused) == 3:
                    execute(other, "commit")
                raise

        monkeypatch.setattr(driver, "execute", counted)
        open_store(f"{scheme}:///{path}").close()

    assert refused == ["pragma journal_mode = wal"] * 3


def test_network_file_system_is_detected_when_mount_path_has_spaces(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = (tmp_path / "my share").resolve()
    place.mkdir()
    mounts = f"/dev/vda / ext4 rw 0 0\nbucket {str(place).replace(' ', chr(92) + '040')} fuse.s3fs rw 0 0\n"
    read = Path.read_text
    monkeypatch.setattr(
        Path, "read_text", lambda self, *a, **k: mounts if str(self) == "/proc/mounts" else read(self, *a, **k)
    )
    assert (file_system(tmp_path), file_system(place)) == ("ext4", "fuse.s3fs")
    with pytest.raises(StoreUnavailable, match=r"network file system \(fuse\.s3fs\)"):
        open_store(f"sqlite:///{place}/jobs.db")


@pytest.mark.parametrize("driver", [ApswDriver, StdlibDriver])
@pytest.mark.parametrize("start", ["", "/* why */ ", "with unused as (select 1) "])
def test_driver_counts_inserted_rows_even_if_the_sql_does_not_start_with_insert(driver, start):
    write = f"{start}insert or ignore into t values (?), (?)"
    with closing(driver(":memory:")) as db:
        db.execute("create table t (n primary key)")
        db.execute(write, (1, 2))

        assert db.changes() == 2
        assert db.execute_each(write, [(1, 2), (2, 3)]) == [0, 1]
