"""`relet cluster demo`, with real nodes."""

from pathlib import Path

import pytest

from tests.cli.conftest import Cli


@pytest.mark.system
@pytest.mark.usefixtures("etcd")
def test_cluster_demo_loses_no_job_when_the_leader_is_killed(cli: Cli):
    ran = cli("cluster", "demo", "--json")

    assert ran.status == 0, ran.err
    assert [ran.json[name] for name in ("sent", "succeeded", "lost", "copies_equal")] == [60, 60, 0, True]
    assert len(ran.json["run_by"]) > 1
    assert [line[:6] for line in ran.err.splitlines() if line.endswith("may fail")] == ["3 of 3", "2 of 3", "3 of 3"]


def test_cluster_demo_prints_install_instructions_if_etcd_is_missing(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    monkeypatch.setenv("RELET_ETCD", str(tmp_path / "missing"))

    ran = cli("cluster", "demo")

    assert ran.status == 2
    assert "apt install etcd-server" in ran.err


@pytest.mark.system
@pytest.mark.usefixtures("etcd")
def test_demo_does_not_overwrite_an_existing_cluster_configuration_file(cli: Cli, tmp_path: Path):
    (tmp_path / "cluster.toml").write_text("the only key")

    assert cli("cluster", "demo", "--keep", ".").status == 4
    assert (tmp_path / "cluster.toml").read_text() == "the only key"
