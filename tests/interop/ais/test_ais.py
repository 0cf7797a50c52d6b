"""Tests for the AIS services on Corosync, Unisono and mixed rings."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.network import SECONDS_MAX
from tests.rigs.namespaces.ring import BIN, MakeLab
from tests.rigs.processes.programs import wait_for_log

PROGRAM = str(BIN / "unisono-aisd")
CONFIGURATION = "ais {{\n    key_file: /run/ais.key\n    allow_insecure_ring: {}\n}}\n"
AISD_UID = 990
"""An unprivileged UID that the ring daemon is configured to accept."""
PREAMBLE = """
from pathlib import Path
from unisono.ais import blocking
from unisono.ais import paths
paths.AIS_RUN_DIR = Path("/run/ais")
"""
"""Preamble that points client programs at the AIS daemon's run directory."""
WRITE = """
with blocking.connect() as ais, ais.checkpoint("sessions") as table:
    table.set("written", b"1")
    print(table["written"])
"""
HOLD = """
with blocking.connect() as ais:
    ais.lock("master").acquire()
    print("locked", flush=True)
    ais.wait_lost(60)
    print("lost", flush=True)
"""


class AisLab:
    """A lab with an AIS daemon on each host."""

    def __init__(self, make_lab: MakeLab, kinds: str) -> None:
        self.lab = make_lab(kinds)
        self.daemons: dict[int, subprocess.Popen[bytes]] = {}
        key = os.urandom(256)
        for n in self.lab.nodes:
            file = self.lab.network.host(n).write("/run/ais.key", key, 0o400)
            os.chown(file, AISD_UID, AISD_UID)
            configuration = self.lab.network.host(n).path(CONF_PATH)
            grant = f"uidgid {{\n  uid: {AISD_UID}\n}}\n"
            configuration.write_text(self.lab.configuration + grant)

    def start(self, *, insecure: str = "yes") -> None:
        self.lab.start(client=False)
        for n in self.lab.nodes:
            host = self.lab.network.host(n)
            host.path("/run/aisd.conf").write_text(CONFIGURATION.format(insecure))
            host.path("/run/ais").mkdir()
            os.chown(host.path("/run/ais"), AISD_UID, AISD_UID)
            argv = ["setpriv", f"--reuid={AISD_UID}", f"--regid={AISD_UID}", "--clear-groups"]
            argv += [PROGRAM, "-f", "-c", "/run/aisd.conf", "--instance", "/run/ais"]
            self.daemons[n] = host.start(*argv, log=self.log(n))

    def log(self, n: int) -> Path:
        return self.lab.network.host(n).path("/run/aisd.log")

    def wait_for(self, n: int, expected: str) -> None:
        wait_for_log(self.daemons[n], self.log(n), re.escape(expected))

    def program(self, n: int, text: str) -> "subprocess.Popen[str]":
        argv = self.lab.network.host(n).command(sys.executable, "-c", PREAMBLE + text)
        return subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize("kinds", [pytest.param("ccc", marks=pytest.mark.slow), "ucu"])
def test_partitioned_lock_holder_loses_lock_to_majority(make_lab: MakeLab, kinds: str) -> None:
    lab = AisLab(make_lab, kinds)
    lab.start()
    for n in lab.daemons:
        lab.wait_for(n, "Serving client requests")
    for n in lab.daemons:
        with lab.program(n, WRITE) as writer:
            assert writer.communicate(timeout=SECONDS_MAX)[0] == "b'1'\n"
    with lab.program(3, HOLD) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "locked\n"
        lab.lab.network.partition(3)
        with lab.program(1, HOLD) as successor:
            assert successor.stdout is not None
            assert successor.stdout.readline() == "locked\n"
            lab.wait_for(3, "Rejecting client requests: this node has no quorum")
            lab.lab.network.heal()
            assert holder.stdout.readline() == "lost\n"
            successor.kill()
    with lab.program(3, WRITE) as writer:
        assert writer.communicate(timeout=SECONDS_MAX)[0] == "b'1'\n"


@pytest.mark.parametrize("kinds", ["cc", "uu"])
def test_aisd_refuses_unauthenticated_ring(make_lab: MakeLab, kinds: str) -> None:
    lab = AisLab(make_lab, kinds)
    lab.start(insecure="no")
    assert {daemon.wait(SECONDS_MAX) for daemon in lab.daemons.values()} == {1}
    assert "the ring has no authentication" in lab.log(1).read_text()
