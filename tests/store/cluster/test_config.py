"""Check `cluster.toml`, and the output of commands before any node is running."""

import socket
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from relet.cli import main
from relet.clock import ManualClock
from relet.errors import SettingsError, UsageError
from relet.settings import Settings
from relet.store.cluster.config import Cluster, NodeAddress, locate
from relet.store.cluster.etcd_process import find_etcd
from relet.store.cluster.local import free_addresses
from relet.store.cluster.members import plan
from relet.store.external_tx.transactions import Transactions
from tests.store.helpers import new
from tests.support.sqlite import put_database

Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    made = plan(tmp_path / "cluster.toml", free_addresses(), "däta")
    made.write()
    return made


@pytest.mark.parametrize("text", ["127.0.0.1", "localhost:9000", "[::1]", "[::1]:9000"])
def test_node_address_round_trips_through_str(text: str):
    assert str(NodeAddress.parse(text)) == text


@pytest.mark.parametrize("text", ["", "::1", "https://one", "one,two", "one:0", "one:65535", "0.0.0.0", "a..b"])
def test_invalid_node_address_is_rejected(text: str):
    with pytest.raises(SettingsError, match="HOST:PORT"):
        NodeAddress.parse(text)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_cluster_toml_is_found_and_used_whatever_its_text_encoding(cluster: Cluster, tmp_path: Path, encoding: str):
    cluster.file.write_text(cluster.file.read_text("utf-8"), encoding, newline="\r\n")
    (tmp_path / "relet.toml").write_text('url = "sqlite:///relet.db"')
    assert locate(Settings.load(cwd=tmp_path / "below", env={}).url).config == cluster.config
    assert Settings.load(env={"RELET_URL": "sqlite:///other.db"}).url == "sqlite:///other.db"


def test_cluster_toml_that_belongs_to_another_program_or_project_is_ignored(cluster: Cluster, tmp_path: Path):
    (inner := tmp_path / "inner").mkdir()
    (inner / "relet.toml").touch()
    (inner / "cluster.toml").write_text("[kubernetes]")
    assert Settings.load(cwd=inner, env={}).source("url") == "default"


def test_empty_cluster_file_is_an_error_instead_of_falling_back_to_a_local_database(tmp_path: Path, capsys: Capture):
    (tmp_path / "cluster.toml").touch()
    assert main(["enqueue", "mail", "--by-name"]) == 2
    assert "cluster.toml is empty" in capsys.readouterr().err
    assert not (tmp_path / "relet.db").exists()


def test_truncated_cluster_file_is_rejected_without_showing_key(cluster: Cluster, capsys: Capture):
    cluster.file.write_bytes(cluster.file.read_bytes()[:-50])
    assert main(["status"]) == 2
    stderr = capsys.readouterr().err
    assert "Copy it from another node" in stderr
    assert cluster.config.key.splitlines()[2] not in stderr


def test_the_error_of_a_failed_command_suggests_what_to_do_next(cluster: Cluster, capsys: Capture):
    for words, advice in (
        (["status"], "RELET_NODE=1"),
        (["status", "--url", cluster.url(2)], "relet up"),
        (["status", "--url", cluster.url(4)], "?node=2"),
        (["cluster", "node", "--url", "sqlite:///jobs.db"], "relet cluster init"),
        (["cluster", "init", *cluster.config.nodes], "--yes"),
        (["cluster", "init", "127.0.0.1"], "three addresses"),
        (["cluster", "init", *["127.0.0.1"] * 3], "overlap"),
    ):
        assert main(words) != 0
        assert advice in capsys.readouterr().err


@pytest.mark.system
def test_failed_cluster_init_leaves_no_files_behind(etcd: str, tmp_path: Path, capsys: Capture):
    addresses = free_addresses()
    put_database(tmp_path / "old.db")
    with closing(sqlite3.connect(tmp_path / "old.db")) as db:
        db.execute("create table notes (text)")
    with socket.create_server(NodeAddress.parse(addresses[0]).peer):
        for more, cause in (
            (["--from", "gone.db"], "gone.db"),
            (["--from", "old.db"], "notes"),
            ([], "already in use"),
        ):
            assert main(["cluster", "init", *addresses, *more]) != 0
            assert cause in capsys.readouterr().err.partition("relet: ")[2]
    assert [path.name for path in tmp_path.rglob("*") if path.is_file()] == ["old.db"]


@pytest.mark.parametrize("version", ["3.3.25", "3.4.21", "3.5.0", "3.5.5"])
def test_etcd_version_with_data_loss_bug_is_rejected(version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (program := tmp_path / "etcd").write_text(f"#!/bin/sh\necho etcd Version: {version}")
    program.chmod(0o700)
    monkeypatch.setenv("RELET_ETCD", str(program))
    with pytest.raises(SettingsError, match="can lose data"):
        find_etcd()


def test_the_generated_systemd_unit_for_workers_starts_after_the_unit_for_the_cluster_node(
    cluster: Cluster, tmp_path: Path, capsys: Capture
):
    assert (main(["up", "systemd"]), main(["up", "systemd", "--node"])) == (0, 0)
    _, workers, node = capsys.readouterr().out.split("[Unit]")
    assert f"After={tmp_path.name}-node.service\n" in workers
    assert "relet up --no-node\n" in workers
    assert "relet cluster node\n" in node


def test_a_cluster_refuses_to_enqueue_on_a_database_connection_opened_by_the_caller(cluster: Cluster):
    with closing(sqlite3.connect(":memory:")) as db, pytest.raises(UsageError, match=r"app\.transaction"):
        Transactions(cluster.url(1), ManualClock(), object).enqueue(db, [new()])
