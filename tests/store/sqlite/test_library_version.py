"""Opening a store warns about a SQLite version that can corrupt files, and rejects one that is too old."""

from pathlib import Path

import pytest

from relet.errors import ReletWarning, SettingsError
from relet.store.open import open_store
from relet.store.sqlite.driver import StdlibDriver


@pytest.mark.slow
def test_sqlite_version_with_corruption_bug_warns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(StdlibDriver, "library", (3, 45, 1))

    with pytest.warns(ReletWarning, match=r"SQLite 3\.45\.1 .* can corrupt"):
        open_store(f"sqlite+stdlib:///{tmp_path}/jobs.db").close()


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
def test_sqlite_version_without_the_corruption_bug_gives_no_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(StdlibDriver, "library", (3, 51, 3))

    open_store(f"sqlite+stdlib:///{tmp_path}/jobs.db").close()
    open_store(f"sqlite:///{tmp_path}/other.db").close()


def test_too_old_sqlite_is_rejected_before_file_is_created(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(StdlibDriver, "library", (3, 34, 1))

    with pytest.raises(SettingsError, match=r"SQLite 3\.34\.1, .* needs 3\.37"):
        open_store(f"sqlite+stdlib:///{tmp_path}/jobs.db")

    assert list(tmp_path.iterdir()) == []
