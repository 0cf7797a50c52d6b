"""Runs Pacemaker's Cluster Test Suite (CTS), unmodified, on three hosts.

    .venv/bin/pytest -m slow tests/interop/engine/test_cts.py             # all three rings
    .venv/bin/pytest -m slow tests/interop/engine/test_cts.py -k mixed-   # or unisono-, corosync-

CTS waits five minutes for each log line that does not come. To follow a run, read `cts.log`,
`debug.log` and `messages` in the test's temporary directory.

Use an idle machine. Under load, Pacemaker 2.1.5 has races of its own that CTS reports, whichever
daemon runs the ring:

* "Local CIB ... differs from", after a node has left.
* "Could not get executable for PID", when pacemakerd checks a child that has just exited.
* "Error in connection setup", when pacemakerd checks a child that is shutting down.
* "Error connecting to the scheduler" and "Not respawning ... until cluster returns", when a signal
  interrupts a connection: libqb then fails `cpg_initialize`, which pacemakerd does not repeat.

These tests of CTS are left out, for reasons that apply to Corosync as well:

* Bandwidth declares itself never applicable.
* HAERoleTest and HAEStandbyTest need SUSE's configuration, with DLM and OCFS2 in the kernel.
* RollingUpgrade needs two versions of Pacemaker as RPM packages.
* RemoteLXC needs libvirt's LXC driver on each host.
* AddResource runs only in CTS's sanity check of a single host (`--bsc`).
"""

import ast
import re
import subprocess
from pathlib import Path
from typing import Final

import pytest

from tests.interop.engine.cts.lab import VERSION, cts_lab, fetch
from tests.interop.engine.cts.launcher import COMPONENTS
from tests.interop.requirements import skip_without

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3_600)]

GROUPS: Final = {
    "membership": [
        *("Flip", "Restart", "Stonithd", "StartOnebyOne", "SimulStart", "SimulStop"),
        *("StopOnebyOne", "RestartOnebyOne", "PartialStart", "SplitBrain", "SpecialTest1"),
        *["NearQuorumPoint"] * 3,  # it skips itself if its random choice changes nothing
    ],
    "components": [f"ComponentFail-{component}" for component in COMPONENTS],
    "resources": [
        *("Standby", "MaintenanceMode", "ResourceRecover", "Reattach"),
        *("RemoteBasic", "RemoteStonithd", "RemoteMigrate", "RemoteRscFailure"),
    ],
}
RINGS: Final = [
    pytest.param("uuu", id="unisono"),
    pytest.param("ucu", id="mixed"),
    pytest.param("ccc", id="corosync"),
]


@pytest.fixture(scope="module")
def downloads(tmp_path_factory: pytest.TempPathFactory) -> Path:
    skip_without("corosync", "pacemakerd", "crm_resource", "killall", "nft", "ping")
    if VERSION not in subprocess.check_output(["pacemakerd", "--version"], text=True):
        pytest.skip(f"CTS {VERSION} recognises only the log lines of Pacemaker {VERSION}")
    directory = tmp_path_factory.mktemp("downloads")
    fetch(directory)
    return directory


def passed_tests(output: str) -> set[str]:
    """Return the tests that, by CTS's summary, ran to the end at least once."""
    summary = re.findall(r"\tTest (\S+): +(\{.*\})", output)
    counts = [(name, ast.literal_eval(text)) for name, text in summary]
    return {name for name, count in counts if count["calls"] > count["skipped"] + count["failure"]}


@pytest.mark.parametrize("group", GROUPS)
@pytest.mark.parametrize("kinds", RINGS)
def test_cts_passes(
    kinds: str, group: str, downloads: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """BadNews is CTS's name for an unexpected error in the log of any host."""
    tests = GROUPS[group]
    directory = tmp_path_factory.mktemp(f"{kinds}-{group}")  # unlike `tmp_path`, it is kept
    with cts_lab(kinds, directory, downloads) as lab:
        output = lab.run(tests)
    print(output)
    assert f"Overall Results:{{'success': {len(tests)}, 'failure': 0, 'BadNews': 0," in output
    assert not re.findall(r"Audit .* FAILED", output)
    assert passed_tests(output) == set(tests)
