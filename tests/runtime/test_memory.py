"""Test reading a control group's memory in the layouts that containers and systemd produce."""

import os
import sys

import pytest

from relet.runtime.platform import memory

V2_STAT = "anon 100\nfile 800\nshmem 20\npagetables 3\nslab_reclaimable 50\ninactive_file 700\n"
V1_STAT = "cache 800\nrss 1\ntotal_cache 800\ntotal_rss 103\ntotal_rss_huge 64\ntotal_shmem 20\n"
V1_UNLIMITED = 9223372036854771712


@pytest.fixture
def limit_in(tmp_path, monkeypatch):
    monkeypatch.setattr(memory, "CGROUP_ROOT", tmp_path)
    monkeypatch.setattr(memory, "OWN_CGROUPS", tmp_path / "own")

    def find(own_groups, limits):
        (tmp_path / "own").write_text(own_groups)
        for name, limit in limits.items():
            file = tmp_path / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"{limit}\n")
            file.with_name("memory.stat").write_text(V2_STAT if file.suffix == ".max" else V1_STAT)
        return memory.find_memory_limit()

    return find


@pytest.mark.parametrize(
    ("own_groups", "limits"),
    [
        ("0::/\n", {"memory.max": 1000}),
        ("0::/jobs.slice/a.service\n", {"jobs.slice/a.service/memory.max": 1000, "jobs.slice/memory.max": 5000}),
        ("0::/pod/box:1\n", {"pod/box:1/memory.max": "max", "pod/memory.max": 1000}),
        ("4:memory:/docker/f00\n3:cpu,cpuacct:/docker/f00\n", {"memory/memory.limit_in_bytes": 1000}),
        ("4:memory:/a\n0::/\n", {"memory/a/memory.limit_in_bytes": 1000, "memory/memory.limit_in_bytes": V1_UNLIMITED}),
    ],
)
def test_lowest_limit_is_found_and_the_page_cache_is_not_counted(limit_in, own_groups, limits):
    limit = limit_in(own_groups, limits)
    assert (limit.limit_bytes, limit.used_bytes()) == (1000, 123)


@pytest.mark.parametrize("limits", [{}, {"memory.max": "max"}, {"memory/memory.limit_in_bytes": V1_UNLIMITED}])
def test_group_without_a_limit_has_none(limit_in, limits):
    assert limit_in("4:memory:/\n0::/\n", limits) is None


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_process_has_at_least_the_memory_that_it_has_written():
    data = b"x" * (64 << 20)
    assert memory.process_bytes(os.getpid()) > len(data)
    assert memory.process_bytes(-1) == 0
