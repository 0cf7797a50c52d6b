"""Tests of what a restarted daemon takes over from its table of owners."""

import asyncio
from pathlib import Path

import pytest

from unisono._base.ids import Nanos
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.decision import PowerState
from unisono._fencing.core.machine_records import MachineRecord
from unisono._fencing.daemon.owners_file import OwnersFile, StateDirectory


def test_only_an_owner_without_other_holders_still_vouches(tmp_path: Path) -> None:
    """Any other holder may have been released after its last write."""
    disk, off = StateDirectory(tmp_path), PowerState.OFF
    before, after = Cluster(1, Nanos(0)), Cluster(2, Nanos(0))
    file = OwnersFile(disk, before, Nanos(0), pytest.fail)
    before.records.machines.records = {
        "owned": MachineRecord("", holders={1: off}, owners=[1]),
        "shared": MachineRecord("", holders={1: off, 2: PowerState.MIGRATING}, owners=[1]),
        "failed-to-start": MachineRecord("", holders={1: off}, owners=[2]),
    }
    before.tenure.held = {*before.records.machines.records}
    assert asyncio.run(file.save())
    OwnersFile(disk, after, Nanos(0), pytest.fail)
    assert after.tenure.held == {"owned"}
