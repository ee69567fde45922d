"""Test the values at which two settings start to conflict, and the precedence of settings files."""

from pathlib import Path

import pytest

from relet.errors import SettingsError
from relet.settings import Settings
from relet.settings.sources import find_other_table, project_dir


@pytest.mark.parametrize(
    ("lease", "name", "accepted", "rejected"),
    [
        ("30s", "heartbeat", "10s", "10001ms"),
        ("117s", "heartbeat", "39s", "39001ms"),
        ("120s", "heartbeat", "60s", "60001ms"),
        ("30s", "poll", "29999ms", "30s"),
        ("30s", "keep_finished", "30s", "29999ms"),
    ],
)
def test_a_timing_setting_that_does_not_fit_the_lease_duration_is_rejected(
    tmp_path: Path, lease: str, name: str, accepted: str, rejected: str
) -> None:
    Settings.load({"lease": lease, name: accepted}, env={}, cwd=tmp_path)
    with pytest.raises(SettingsError, match="the lease"):
        Settings.load({"lease": lease, name: rejected}, env={}, cwd=tmp_path)


def test_overridden_setting_is_validated_against_the_other_settings(tmp_path: Path) -> None:
    settings = Settings.load({"slots": 2, "tier": 1, "lease": "30s", "heartbeat": "10s"}, env={}, cwd=tmp_path)
    changed = settings.override({"slots": None, "tier": 0})
    assert (changed.slots, changed.tier) == (2, 0)
    with pytest.raises(SettingsError, match="the lease"):
        settings.override({"lease": "20s"})


def test_a_settings_file_in_a_parent_directory_is_ignored_when_a_nearer_one_exists(tmp_path: Path) -> None:
    (inner := tmp_path / "inner").mkdir()
    (tmp_path / "relet.toml").write_text("slots = 2\ntier = 1\n")
    (inner / "relet.toml").write_text("slots = 3\n")
    settings = Settings.load(env={}, cwd=inner)
    assert (settings.slots, settings.source("tier")) == (3, "default")


def test_supervisor_prefers_pyproject_toml_to_a_nearer_relet_toml(
    tmp_path: Path,
) -> None:
    """The same file determines the project root."""
    (inner := tmp_path / "inner").mkdir()
    (tmp_path / "pyproject.toml").write_text("[tool.relet.up]\ninstances = 2\n")
    (inner / "relet.toml").write_text("[up]\ninstances = 3\n")
    assert find_other_table("up", inner) == ({"instances": 2}, tmp_path / "pyproject.toml")
    assert project_dir(inner) == tmp_path
