"""Tests of reading a memory limit from the layouts of control groups."""

from pathlib import Path

import pytest

from unisono._os.linux.cpu_quota import CpuQuota, list_quotas
from unisono._os.linux.memory import list_cgroups, read_memory_limit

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


def test_cpu_quotas_of_both_versions_are_listed(tmp_path: Path) -> None:
    (tmp_path / "cgroup").write_text("1:cpu:/old\n0::/new\n")
    for name, files in {
        "cpu/old": {"cfs_quota_us": "5000", "cfs_period_us": "100000"},
        "cpu": {"cfs_quota_us": "-1", "cfs_period_us": "100000"},
        "new": {"max": "50000 100000"},
        "": {"max": "max 100000"},
    }.items():
        (tmp_path / name).mkdir(parents=True, exist_ok=True)
        for file, text in (files | {"stat": "nr_periods 10\nnr_throttled 8"}).items():
            (tmp_path / name / f"cpu.{file}").write_text(f"{text}\n")
    expected = [CpuQuota(0.05, tmp_path / "cpu/old", 8, 10), CpuQuota(0.5, tmp_path / "new", 8, 10)]
    assert [*list_quotas(list_cgroups(tmp_path, tmp_path))] == expected
