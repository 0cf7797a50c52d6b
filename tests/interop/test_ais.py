"""The AIS services beside Corosync, Debian's own, and on rings of both kinds."""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.interop.lab import CONF_PATH, Lab

PROGRAM = str(Path(sys.executable).with_name("unisono-aisd"))
CONFIGURATION = "ais {{\n    key_file: /run/ais.key\n    allow_insecure_ring: {}\n}}\n"
SECONDS_MAX = 60
DAEMON = 990
"""A user without rights, whom the ring's daemon admits."""
HEAD = """
from pathlib import Path
from unisono.ais import blocking
from unisono._client import discovery
discovery.AIS_RUN_DIR = Path("/run/ais")
"""
"""Programs find their daemon as on a machine with one: its directory belongs to its user."""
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
    """`kinds` names the daemon of each host's ring."""

    def __init__(self, laboratory: Callable[..., Lab], kinds: str) -> None:
        self.lab = laboratory(kinds)
        self.daemons: dict[int, subprocess.Popen[bytes]] = {}
        key = os.urandom(256)
        for n in self.lab.nodes:
            file = self.lab.network.host(n).path("/run/ais.key")
            file.write_bytes(key)
            file.chmod(0o400)
            os.chown(file, DAEMON, DAEMON)
            configuration = self.lab.network.host(n).path(CONF_PATH)
            grant = f"uidgid {{\n  uid: {DAEMON}\n}}\n"
            configuration.write_text(self.lab.configuration + grant)

    def start(self, *, insecure: str = "yes") -> None:
        self.lab.start(client=False)
        for n in self.lab.nodes:
            host = self.lab.network.host(n)
            host.path("/run/aisd.conf").write_text(CONFIGURATION.format(insecure))
            host.path("/run/ais").mkdir()
            os.chown(host.path("/run/ais"), DAEMON, DAEMON)
            argv = ["setpriv", f"--reuid={DAEMON}", f"--regid={DAEMON}", "--clear-groups"]
            argv += [PROGRAM, "-f", "-c", "/run/aisd.conf", "--instance", "/run/ais"]
            with self.log(n).open("ab") as log:
                self.daemons[n] = subprocess.Popen(host.command(*argv), stdout=log, stderr=log)

    def log(self, n: int) -> Path:
        return self.lab.network.host(n).path("/run/aisd.log")

    def wait_for(self, n: int, words: str) -> None:
        end = time.monotonic() + SECONDS_MAX
        while words not in (text := self.log(n).read_text()):
            assert time.monotonic() < end, text
            time.sleep(0.05)

    def program(self, n: int, text: str) -> "subprocess.Popen[str]":
        argv = self.lab.network.host(n).command(sys.executable, "-c", HEAD + text)
        return subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)

    def close(self) -> None:
        for daemon in self.daemons.values():
            daemon.kill()
            daemon.wait()


@pytest.fixture
def make(laboratory: Callable[..., Lab]) -> Iterator[Callable[[str], AisLab]]:
    made: list[AisLab] = []

    def build(kinds: str) -> AisLab:
        made.append(AisLab(laboratory, kinds))
        return made[-1]

    yield build
    for each in made:
        each.close()


@pytest.mark.parametrize("kinds", ["ccc", "ucu"])
def test_lock_when_its_node_is_cut_off_then_its_program_is_told_and_others_have_it(
    make: Callable[[str], AisLab], kinds: str
) -> None:
    lab = make(kinds)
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
        with lab.program(1, HOLD) as next_one:
            assert next_one.stdout is not None
            assert next_one.stdout.readline() == "locked\n"
            lab.wait_for(3, "Rejecting client requests: this node has no quorum")
            lab.lab.network.heal()
            assert holder.stdout.readline() == "lost\n"
            next_one.kill()
    with lab.program(3, WRITE) as writer:
        assert writer.communicate(timeout=SECONDS_MAX)[0] == "b'1'\n"


@pytest.mark.parametrize("kinds", ["cc", "uu"])
def test_ring_when_without_authentication_then_refused_with_the_reason(
    make: Callable[[str], AisLab], kinds: str
) -> None:
    lab = make(kinds)
    lab.start(insecure="no")
    assert {daemon.wait(SECONDS_MAX) for daemon in lab.daemons.values()} == {1}
    assert "the ring has no authentication" in lab.log(1).read_text()
