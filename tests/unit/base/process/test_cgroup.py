"""Tests how the memory limit is found in each cgroup layout."""

import pytest

from kvd.base.process.cgroup import memory_limit_bytes

LAYOUTS = {
    "container": ("0::/", {"memory.max": 500}, 500),
    "no limit": ("0::/a", {"a/memory.max": "max"}, 0),
    "systemd slice": ("0::/a/b", {"a/memory.max": 300, "a/b/memory.max": 400}, 300),
    "MemoryHigh": ("0::/a", {"a/memory.max": "max", "a/memory.high": 200}, 200),
    "another service": ("0::/a", {"b/memory.max": 100}, 0),
    "v1": ("5:cpu:/\n4:memory:/a:b", {"memory/a:b/memory.limit_in_bytes": 600}, 600),
    "v1 container": ("4:memory:/docker/1", {"memory/memory.limit_in_bytes": 7}, 7),
    "v1 no limit": ("4:memory:/", {"memory/memory.limit_in_bytes": 2**63 - 4096}, 0),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_lowest_memory_limit_of_the_process_is_found(tmp_path, layout):
    membership, limits, expected = LAYOUTS[layout]
    files = {f"sys/fs/cgroup/{name}": limit for name, limit in limits.items()}
    for name, content in (files | {"proc/self/cgroup": membership}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    assert memory_limit_bytes(tmp_path) == expected


def test_system_without_cgroups_has_no_memory_limit(tmp_path):
    assert memory_limit_bytes(tmp_path) == 0
