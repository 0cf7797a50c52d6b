"""The CPU quotas of a process's control groups, of either version (cgroups(7))."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from unisono._os.linux.memory import CGROUPS, list_cgroups

THROTTLED_SHARE_MIN: Final = 0.2
"""The share of its periods in which a group must use up its quota to count as throttled."""


class CpuQuota(NamedTuple):
    """A group's limit in processors, and in how many of its periods so far it has reached that."""

    share: float
    group: Path
    throttled: int
    periods: int


def list_quotas(groups: Iterable[Path] | None = None) -> Iterator[CpuQuota]:
    """Yield the quotas of some control groups, by default those of this process."""
    for group in groups or list_cgroups(Path("/proc/self"), CGROUPS):
        with suppress(OSError, ValueError, KeyError):  # another controller, or a quota of "max"
            counts = dict(map(str.split, (group / "cpu.stat").read_text().splitlines()))
            names = ["max"] if (group / "cpu.max").exists() else ["cfs_quota_us", "cfs_period_us"]
            text = " ".join((group / f"cpu.{name}").read_text() for name in names)
            quota, period = map(int, text.split())
            if quota > 0:
                throttled, periods = int(counts["nr_throttled"]), int(counts["nr_periods"])
                yield CpuQuota(quota / period, group, throttled, periods)
