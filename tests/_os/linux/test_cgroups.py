"""Tests of reading a memory limit from the layouts of control groups."""

from pathlib import Path

import pytest

from unisono._os.linux.memory import read_memory_limit

LAYOUTS = {
    "v2, on a parent": ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": 4096}),
    "v2, throttled": ("0::/", {"memory.max": 8192, "memory.high": 4096}),
    "v1": ("4:memory:/a\n0::/", {"memory/a/memory.limit_in_bytes": 4096}),
    "v1, in a container": ("4:memory:/docker/a", {"memory/memory.limit_in_bytes": 4096}),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_lowest_limit_applies(tmp_path: Path, layout: str) -> None:
    assert read_memory_limit(tmp_path, tmp_path) > 2**20
    groups, files = LAYOUTS[layout]
    for name, text in {"cgroup": groups, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert read_memory_limit(tmp_path, tmp_path) == 4096
