"""Runs the commands in the Corosync migration guide on a live Pacemaker cluster."""

import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from tests.interop.fencing.pacemaker_guests import WRITER
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import BIN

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
BOOT: Final = """set -e
for each in /run /dev/shm /var/log; do mount -t tmpfs -o mode=755 node $each; done
chmod 1777 /dev/shm
cp -a /etc /run/etc; mount --bind /run/etc /etc
mkdir -p /run/bin /run/crm /run/lock /run/resource-agents /run/pacemaker
mkdir -p /var/log/pacemaker /var/log/corosync
mount --bind /run/pacemaker /var/lib/pacemaker
for each in blackbox cib cores pengine; do mkdir /var/lib/pacemaker/$each; done
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
mount -t overlay overlay -o lowerdir={directory}/agents:/usr/lib/ocf/resource.d \
  /usr/lib/ocf/resource.d
install {directory}/systemctl {directory}/apt /run/bin
hostname node{n}
systemctl start corosync pacemaker
touch {directory}/up{n}
exec sleep 3000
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

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.disk = directory / "disk"
        agents = directory / "agents" / "test"
        agents.mkdir(parents=True)
        for path, text in (
            (agents / "Writer", WRITER.replace("{disk}", str(self.disk))),
            (directory / "systemctl", SYSTEMCTL),
            (directory / "apt", APT),
        ):
            path.write_text(text)
            path.chmod(0o755)
        self._network = Network(len(NODES))
        self._hosts: dict[int, subprocess.Popen[bytes]] = {}
        nodes = "".join(NODE.format(n, self._network.addresses(n)[0]) for n in NODES)
        key = os.urandom(256)
        for n in NODES:
            conf_dir = self._network.host(n).path("/etc/corosync")
            (conf_dir / "corosync.conf").write_text(RING.format(nodes))
            (conf_dir / "authkey").write_bytes(key)
            (conf_dir / "authkey").chmod(0o400)

    def close(self) -> None:
        for host in self._hosts.values():
            host.kill()
            host.wait(20)
        self._network.close()

    def start(self) -> None:
        """Boot all hosts."""
        for n in NODES:
            script = BOOT.format(n=n, directory=self._directory)
            kinds = ("--pid", "--fork", "--kill-child", "--mount-proc", "--mount", "--uts")
            argv = self._network.host(n).command(
                "env", f"PATH={self._path}", "unshare", *kinds, "sh", "-c", script
            )
            with (self._directory / f"host{n}").open("ab") as log:
                self._hosts[n] = subprocess.Popen(argv, stdout=log, stderr=log, cwd="/")
            self.wait_for((self._directory / f"up{n}").exists, f"host {n} has started")

    @property
    def _path(self) -> str:
        return f"/run/bin:{BIN}:/usr/sbin:/usr/bin:/sbin:/bin"

    def run(self, n: int, command: str) -> "subprocess.CompletedProcess[str]":
        """Run a shell command on host `n`."""
        pid = self._hosts[n].pid  # has exec'd nsenter, setpriv, env and unshare in turn
        first = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0]
        enter = ("nsenter", "-t", first, "-n", "-m", "-u", "-p", "--", "env", f"PATH={self._path}")
        return subprocess.run(
            [*enter, "sh", "-c", command], capture_output=True, text=True, timeout=120
        )

    def do(self, n: int, command: str) -> str:
        """Run a shell command on host `n`, assert that it succeeds and return its output."""
        done = self.run(n, command)
        assert done.returncode == 0, f"node{n}: {command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait_for(self, condition: Callable[[], bool], what: str, seconds: float = 90) -> None:
        """Poll until the condition holds, failing with diagnostics on timeout."""
        end = time.monotonic() + seconds
        while not condition():
            assert time.monotonic() < end and self._is_running(), (
                f"timed out after {seconds} s waiting for: {what}\n{self._diagnostics()}"
            )
            time.sleep(0.2)

    def _is_running(self) -> bool:
        return all(host.poll() is None for host in self._hosts.values())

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
        sections = []
        for n, host in self._hosts.items():
            sections.append((self._directory / f"host{n}").read_text())
            if host.poll() is None:
                logs = "/var/log/*.out /var/log/*/*.log"
                sections.append(self.run(n, f"crm_mon -1; tail -n 5 {logs}").stdout)
        return "\n".join(sections)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[PacemakerHosts]:
    skip_without(*TOOLS)
    with closing(PacemakerHosts(tmp_path)) as cluster:
        cluster.start()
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
    _, before, replacing, changing = PAGE.read_text().split("\n## ")
    [(_, checks)] = blocks(before)
    [(_, steps)] = blocks(replacing)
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
