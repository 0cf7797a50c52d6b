"""Tests replicated objects on Corosync and on a mixed ring."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.rigs.namespaces.ring import QUICK, MakeLab

MEMBER = str(Path(__file__).with_name("object_member.py"))
ADDITIONS = 200
LEASE = 8.0
"""The session's share of the default lease. A member that could not read the lab's short timeouts
would assume Corosync's defaults, and choose a longer one."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kinds", "protocols"), [("ccc", ["qb"] * 3), ("uuc", ["stream", "stream", "qb"])]
)
def test_counter_converges_on_corosync_and_mixed_rings(
    make_lab: MakeLab, kinds: str, protocols: list[str]
) -> None:
    lab = make_lab(kinds, totem=QUICK)
    lab.form()
    command = [sys.executable, MEMBER, str(len(kinds)), str(ADDITIONS)]
    members = [
        lab.network.host(n).start(
            *command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        for n in lab.nodes
    ]
    ends = [member.communicate(timeout=60) for member in members]
    total = len(kinds) * ADDITIONS
    assert [out for out, _ in ends] == [
        f"{protocol} {total} {LEASE}\n" for protocol in protocols
    ], ends
