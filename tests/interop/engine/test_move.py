"""Runs the commands in the Corosync migration guide on a live Pacemaker cluster."""

import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

import pytest

from tests.interop.pacemaker import PRIVATE_STATE, provide_writer
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.conf import CONF_PATH, KEY_PATH
from tests.rigs.namespaces.machine import Machine
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import BIN
from tests.rigs.processes.programs import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PAGE: Final = Path(__file__).parents[3] / "docs" / "how-to" / "move-from-corosync.md"
TOOLS: Final = ("corosync", "pacemakerd", "crm_mon", "crm_attribute", "cibadmin", "unshare")
NODES: Final = (1, 2, 3)
BLOCK: Final = re.compile(r"((?:[^\n]+\n)+)\n```console\n(.*?)```", re.DOTALL)
RING: Final = """totem {{
    version: 2
    cluster_name: trio
    transport: knet
    crypto_cipher: aes256
    crypto_hash: sha256
    token: 1000
}}

nodelist {{
{}}}

quorum {{
    provider: corosync_votequorum
}}

system {{
    sched_rr: no
}}

logging {{
    to_logfile: yes
    logfile: /var/log/corosync/corosync.log
    to_syslog: yes
    timestamp: on
}}
"""
"""The configuration that `pcs cluster setup` generates, with a shorter token timeout."""
NODE: Final = (
    "    node {{\n        ring0_addr: {1}\n        name: node{0}\n        nodeid: {0}\n    }}\n"
)
SET_UP: Final = """
chmod 1777 /dev/shm
hostname node{n}
install -D -t /run/bin {directory}/systemctl {directory}/apt
"""
RESOURCE: Final = """<primitive id="writer" class="ocf" provider="test" type="Writer">
<operations><op id="writer-m" name="monitor" interval="2s"/></operations></primitive>"""
SYSTEMCTL: Final = """#!/bin/sh
# A systemctl stub with two services.
run() {
  name=$1; shift
  setsid "$@" >>/var/log/$name.out 2>&1 </dev/null &
  echo $! >/run/$name.pid
}
start() {
  case $1 in
  corosync)
    if [ -f /run/replaced ]; then run corosync unisonod -f
    else run corosync corosync -f
    fi ;;
  pacemaker) run pacemaker pacemakerd -f ;;
  esac
}
stop() {
  pid=$(cat /run/$1.pid)
  kill $pid
  while [ -e /proc/$pid/exe ]; do sleep 0.1; done
}
action=$1; shift
case $action in
start | stop) for unit in "$@"; do $action $unit; done ;;
*) exit 64 ;;
esac
"""
APT: Final = """#!/bin/sh
# tests/servers/test_packages.py tests the real packages.
systemctl stop pacemaker corosync
touch /run/replaced
"""


class PacemakerHosts:
    """Three hosts with Corosync, Pacemaker, and a resource that writes to a shared disk."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.disk = directory / "disk"
        (directory / "systemctl").write_text(SYSTEMCTL)
        (directory / "apt").write_text(APT)
        install = PRIVATE_STATE + provide_writer(directory, self.disk)
        network = stack.enter_context(closing(Network(len(NODES))))
        self._machines = {n: Machine(n, network.host(n), directory, {}) for n in NODES}
        nodes = "".join(NODE.format(n, network.addresses(n)[0]) for n in NODES)
        key = os.urandom(256)
        for n, machine in self._machines.items():
            stack.callback(machine.power_off)
            machine.power_on()
            machine.write(CONF_PATH, RING.format(nodes), 0o644)
            machine.write(KEY_PATH, key, 0o400)
            machine.check("sh", "-ec", SET_UP.format(n=n, directory=directory) + install)
            self.do(n, "systemctl start corosync pacemaker")

    def run(self, n: int, command: str) -> "subprocess.CompletedProcess[str]":
        """Run a shell command on host `n`."""
        path = f"PATH=/run/bin:{BIN}:/usr/sbin:/usr/bin:/sbin:/bin"
        return self._machines[n].run("env", path, "sh", "-c", command)

    def do(self, n: int, command: str) -> str:
        """Run a shell command on host `n`, assert that it succeeds and return its output."""
        done = self.run(n, command)
        assert done.returncode == 0, f"node{n}: {command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        """Poll until the condition holds, failing with diagnostics on timeout."""
        wait_until(condition, describe=lambda: f"{what}\n{self._diagnostics()}", pause=0.2)

    def wait_online(self) -> None:
        """Wait until every node reports all nodes as online."""
        names = " ".join(f"node{n}" for n in NODES)
        for n in NODES:
            self.wait_for(
                lambda n=n: f"Online: [ {names} ]" in self.run(n, "crm_mon -1").stdout,
                f"node{n} sees all online",
            )

    def writer(self) -> str:
        """Return the resource's node and pid, or an empty string if it is not running."""
        found = [
            f"node{n} {pid}"
            for n in NODES
            if (pid := self.run(n, "pid=$(cat /run/writer) && kill -0 $pid && echo $pid").stdout)
        ]
        assert len(found) < 2, found
        return "".join(found).strip()

    def _diagnostics(self) -> str:
        script = "crm_mon -1; tail -n 5 /var/log/*.out /var/log/*/*.log"
        return "\n".join(self.run(n, script).stdout for n in NODES)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[PacemakerHosts]:
    skip_without(*TOOLS)
    with ExitStack() as stack:
        cluster = PacemakerHosts(tmp_path, stack)
        cluster.wait_online()
        cluster.do(1, "crm_attribute -t crm_config -n stonith-enabled -v false")
        cluster.do(
            1,
            f"cibadmin -C -o resources -X '{RESOURCE}'",
        )
        cluster.wait_for(lambda: cluster.writer() != "", "the resource runs")
        yield cluster


def blocks(section: str) -> list[tuple[str, list[str]]]:
    """Return each console block's introductory paragraph and commands."""
    return [
        (" ".join(intro.split()), re.findall(r"^# (.*)$", text, re.MULTILINE))
        for intro, text in BLOCK.findall(section)
    ]


def test_migration_guide_keeps_resource_running(cluster: PacemakerHosts) -> None:
    _, before, replacing, changing, _ = PAGE.read_text().split("\n## ")
    [(_, checks)] = blocks(before)
    [(_, steps)] = blocks(replacing.partition("\n### On Debian 12")[0])
    for n in NODES:
        for command in checks:
            assert "\ntransport knet: totem.transport\n" in cluster.do(n, command)
    for n in NODES:
        for command in steps:
            cluster.do(n, command)
        cluster.wait_online()
        cluster.wait_for(lambda: cluster.writer() != "", "the resource runs")
        status = json.loads(cluster.do(n, "unisono status --json --seconds 0"))
        assert status["daemon"]["transport"]["kind"] == "knet"
        assert status["all_unisono"] is (n == NODES[-1])

    writer = cluster.writer()
    written = cluster.disk.stat().st_size
    for intro, commands in blocks(changing):
        if "online again" in intro:
            cluster.wait_online()
        for command in commands:
            for n in NODES if intro.endswith("all nodes:") else NODES[:1]:
                cluster.do(n, command)
                assert cluster.writer() == writer
    status = json.loads(cluster.do(1, "unisono status --json --seconds 0"))
    assert status["daemon"]["transport"]["kind"] == "ust"
    assert status["members"] == list(NODES)
    assert cluster.disk.stat().st_size > written
    cluster.do(1, "timeout 60 crm_resource --wait")
    assert cluster.writer() == writer
