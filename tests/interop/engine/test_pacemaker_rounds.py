"""Tests repeated Pacemaker failover over knet."""

import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from tests.interop.requirements import skip_without

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_800)]

SCRIPT: Final = Path(__file__).with_name("pacemaker3.sh")
ROUNDS: Final = 10
NODES: Final = [word for n in (1, 2, 3) for word in (f"node{n}", f"addr=10.79.0.{n}")]


@pytest.mark.parametrize("kinds", ["uuu", "ucu", "cuc"])
def test_resource_fails_over_ten_times(
    kinds: str, tmp_path: Path, record_property: Callable[[str, object], None]
) -> None:
    """Use the corosync.conf that pcs generates. In `kinds`, u is unisonod and c is corosync."""
    skip_without("pcs")
    file = tmp_path / "corosync.conf"
    setup = ["pcs", "cluster", "setup", "--corosync_conf", str(file), "--force", "trio", *NODES]
    subprocess.run(setup, check=True, capture_output=True, timeout=60)
    done = subprocess.run(
        ["bash", SCRIPT, str(ROUNDS)],
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "KINDS": kinds, "CONF": str(file)}
        | {"TRANSPORT": "knet"},
        capture_output=True,
        text=True,
    )
    record_property("kinds", kinds)
    record_property("rounds", done.stdout.count(": SIGKILL"))
    assert done.returncode == 0, done.stdout[-10_000:]
