"""Tests that pcs and crmsh, which parse files and tool output, work alike with both daemons."""

import re
import shutil
from pathlib import Path

import pytest

from tests.interop.engine.device_lab import PROGRAMS, DeviceLab
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.ring import UNISONO

TOOLS = ("corosync", "corosync-cfgtool", "corosync-cmapctl", "corosync-quorumtool")
CALLS = {
    "pcs": [
        "quorum status",
        "quorum device status",
        "quorum config",
        "quorum expected-votes 3",
        "status corosync",
        "status nodes corosync",
        "cluster reload corosync",
    ],
    "crm": [
        "corosync show",
        "corosync status",
        "corosync status quorum",
        "corosync status qdevice",
        "corosync get quorum.device.net.algorithm",
        "corosync set totem.token 1100",
        "corosync reload",
    ],
}
VARYING = (
    r"^(Date|Ring ID|Last poll call|Connected since|Echo reply received):.*\n"
    r"|^ +\d+\tNode ID = \d+, State = member\n"  # listed in join order
    r"|^\taddr\t= .*\n"  # Corosync may print a peer's address
)
ACTIVE = "#!/bin/sh\necho active\n"
"""A systemctl(1) stub, since crmsh asks systemd whether Corosync is running."""


def prepare(lab: DeviceLab) -> None:
    """Prepare host 1 for crmsh and, if it runs Unisono, install our versions of the tools."""
    host = lab.network.host(1)
    host.path("/run/systemctl").write_text(ACTIVE)
    host.path("/run/systemctl").chmod(0o755)
    host.path("/var/log/crmsh").mkdir()
    mounts = {"systemctl": "/run/systemctl"}
    if lab.kinds[1] == "u":
        host.path("/run/tools").mkdir()
        assert lab.run(1, UNISONO, "corosync", "link-tools", "/run/tools").returncode == 0
        mounts |= {tool: f"/run/tools/{tool}" for tool in TOOLS}
    for tool, ours in mounts.items():
        done = lab.run(1, "mount", "--bind", ours, str(Path(str(shutil.which(tool))).resolve()))
        assert done.returncode == 0, done


def collect_output(kinds: str, program: str) -> dict[str, tuple[int, str, str]]:
    with DeviceLab(kinds) as lab:
        lab.start_daemons()
        lab.start_program()
        lab.wait_summary("all votes", {1: "yes 3", 2: "yes 3"})
        prepare(lab)
        found = {}
        for call in CALLS[program]:
            done = lab.run(1, "env", "HOME=/run", program, *call.split(), timeout=60)
            text = re.sub(VARYING, "", done.stdout, flags=re.MULTILINE)
            found[call] = done.returncode, text, done.stderr
        return found


@pytest.mark.parametrize("program", CALLS)
@pytest.mark.slow
def test_output_is_identical_with_both_daemons(program: str) -> None:
    skip_without(program, *PROGRAMS)
    expected = collect_output("cc", program)
    assert {call: status for call, (status, *_) in expected.items()} == dict.fromkeys(expected, 0)
    assert collect_output("uu", program) == expected
