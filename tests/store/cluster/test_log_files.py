"""Test the files in which a node keeps its own messages and those of its etcd."""

from pathlib import Path

from relet.store.cluster.folder import NodeFolder
from relet.store.cluster.log_files import LogFile, LogQuery, read_logs


def test_node_log_is_rotated_by_size_and_its_tail_is_read_across_both_files(tmp_path: Path):
    folder = NodeFolder(tmp_path, 2)
    log = LogFile(folder, "node", max_bytes=350)
    for number in range(103):
        log.write(f"{number:03}")

    assert [int(line.message) for line in read_logs(folder, LogQuery(5))] == [98, 99, 100, 101, 102]
    assert len(read_logs(folder, LogQuery(1000))) == 13


def test_etcd_log_lines_are_reformatted_and_those_without_a_timestamp_are_skipped(tmp_path: Path):
    folder = NodeFolder(tmp_path, 2)
    (tmp_path / "etcd.log").write_bytes(b'{"msg":"from an earlier version"}\n\xff\n2026-01-01 cut off\n')
    log = LogFile(folder, "etcd")
    log.write('{"level":"warn","ts":"now","caller":"wal.go:1","msg":"slow fdatasync","took":"2s"}')
    log.write("panic: not implemented")

    messages = [line.message for line in read_logs(folder, LogQuery(10))]
    assert messages == ["warn: slow fdatasync took=2s", "panic: not implemented"]


def test_workers_are_requested_by_a_field_of_their_own(tmp_path: Path):
    folder = NodeFolder(tmp_path, 2)
    LogFile(folder, "node").write("elected")
    LogFile(folder, "worker").write("started")

    assert LogQuery.of(5, None).sources == ("node", "etcd")
    assert [line.message for line in read_logs(folder, LogQuery.of(5, None))] == ["elected", "started"]
    assert [line.message for line in read_logs(folder, LogQuery.of(5, "worker"))] == ["started"]
    assert [line.message for line in read_logs(folder, LogQuery.of(5, "node"))] == ["elected"]
