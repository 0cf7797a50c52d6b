"""Hosts on which Pacemaker's Cluster Test Suite (CTS) can run.

CTS runs on one more host, the exerciser. It expects ssh, systemd, iptables, a central syslog and
fence agents, for which this directory has stand-ins:

* `exerciser` comes first on the exerciser's PATH.
* `sbin` is laid over /usr/sbin on the cluster's hosts.
* `helpers` replaces the programs that CTS expects in Pacemaker's own directory.

All hosts see the lab's directory as /run/lab. It holds the shared log `messages`, the process ID of
each host in HOST.pid, and a file HOST.fence for as long as a fence agent waits for a reboot.
"""

import hashlib
import io
import os
import re
import shutil
import sys
import tarfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final
from urllib.request import urlopen

from tests.rigs.namespaces.conf import AUTHKEY, CONF_PATH, KEY_PATH, corosync_conf
from tests.rigs.namespaces.machine import Machine, eventually
from tests.rigs.namespaces.network import Network
from tests.rigs.processes.downloads import unpack

VERSION: Final = "2.1.5"
SOURCE: Final = (
    f"http://deb.debian.org/debian/pool/main/p/pacemaker/pacemaker_{VERSION}.orig.tar.gz"
)
SOURCE_SHA256: Final = "7654b78f08d4994b9fd31b8592addbd7f4b173e2cbf30336722419f1ce45e185"
HERE: Final = Path(__file__).parent
PYTHON: Final = "/usr/bin/python3"
"""Debian's Python, which is as old as CTS."""
SUBSTITUTIONS: Final = {
    "BASH_PATH": "/bin/bash",
    "CRM_CONFIG_DIR": "/var/lib/pacemaker/cib",
    "CRM_DAEMON_DIR": "/run/lab/helpers",
    "CRM_DAEMON_USER": "hacluster",
    "CRM_LOG_DIR": "/var/log",
    "OCF_ROOT_DIR": "/usr/lib/ocf",
    "PCMK__COROSYNC_CONF": CONF_PATH,
    "PYTHON": f"{PYTHON} -IS",
}
"""What Pacemaker's configure script would put into the files that end in `.in`."""
TOOLS: Final = ("blackbox", "cfgtool", "cmapctl", "cpgtool", "quorumtool")
OPTIONS: Final = (
    *("--yes", "--seed", "1", "--at-boot", "0", "--experimental-tests"),
    *("--stonith-type", "fence_lab", "--stonith-args", "pcmk_host_list=all"),
    *("--test-ip-base", "10.77.0.100", "--set", "IPagent=Dummy"),
    *("--set", "have_systemd=", "--set", "syslogd=none"),
    *("--set", "LogFileName=/run/lab/messages", "--set", "LogWatcher=combined syslog"),
    *("--outputfile", "/run/lab/debug.log"),
)
POLL_SECONDS: Final = 0.2


def fetch(directory: Path) -> None:
    """Download the package `cts` and the daemon of Pacemaker Remote into `directory`."""
    with urlopen(SOURCE) as response:
        data = response.read()
    assert hashlib.sha256(data).hexdigest() == SOURCE_SHA256
    (directory / "cts").mkdir()
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        for member in archive:
            path = Path(member.name)
            if path.match("*/cts/lab/*") and (file := archive.extractfile(member)):
                text = file.read().decode()
                if path.suffix == ".in":
                    text = re.sub(r"@(\w+)@", lambda name: SUBSTITUTIONS.get(name[1], ""), text)
                (directory / "cts" / path.name.removesuffix(".in")).write_text(text)
    (directory / "cts" / "cts-log-watcher").chmod(0o755)
    # This package cannot be installed, because it conflicts with Pacemaker's.
    remoted = unpack("pacemaker-remoted", "pacemaker-remote", directory=directory / "remote")
    shutil.copy(remoted, directory)


class CtsLab:
    """A cluster with Unisono for each `u` in `kinds`, and Corosync for each `c`."""

    def __init__(self, kinds: str, network: Network, directory: Path, downloads: Path) -> None:
        self._network = network
        self._directory = directory
        self._downloads = downloads
        self._exerciser = network.host(len(kinds) + 1)
        self._exerciser.path("/run/lab").symlink_to(directory)
        (directory / "messages").touch()
        shutil.copytree(HERE / "helpers", directory / "helpers")
        shutil.copy(downloads / "cts" / "cts-log-watcher", directory / "helpers")

        numbers = range(1, len(kinds) + 1)
        self.machines = [Machine(n, network.host(n), directory, {}) for n in numbers]
        conf = corosync_conf(
            numbers,
            "knet",
            4,
            totem={"crypto_cipher": "aes256", "crypto_hash": "sha256"},
            system={"move_to_root_cgroup": "no", "sched_rr": None},
            logging={"to_stderr": "no", "to_syslog": "yes", "timestamp": "on"},
        )
        for machine, kind in zip(self.machines, kinds, strict=True):
            network.host(machine.number).write(CONF_PATH, conf, 0o644)
            network.host(machine.number).write(KEY_PATH, AUTHKEY)
            self._install_programs(machine, kind)

    def _programs(self, machine: Machine) -> Path:
        return self._directory / f"{machine.name}-sbin"

    def _install_programs(self, machine: Machine, kind: str) -> None:
        programs = self._programs(machine)
        shutil.copytree(HERE / "sbin", programs)
        shutil.copy(self._downloads / "pacemaker-remoted", programs)
        (programs / "fence_dummy").symlink_to("fence_lab")
        if kind == "u":  # take Corosync's names, as the package unisono-corosync does
            for name in ("corosync", *(f"corosync-{tool}" for tool in TOOLS)):
                (programs / name).symlink_to(Path(sys.executable).with_name("unisono"))

    def boot(self, machine: Machine) -> None:
        machine.power_on()
        machine.check(str(HERE / "boot.sh"), str(self._directory), str(self._programs(machine)))
        machine.spawn("journal", [PYTHON, "-IS", str(HERE / "journal.py")])
        assert eventually(machine.path("/run/notify").exists)
        (self._directory / f"{machine.name}.pid").write_text(str(machine.pid))

    def _serve_fence_requests(self) -> None:
        for machine in self.machines:
            request = self._directory / f"{machine.name}.fence"
            if request.exists():
                # Unplugged, the host cannot tell its peers that their connections are closed.
                self._network.unplug(machine.number)
                machine.power_off()
                self.boot(machine)
                self._network.plug(machine.number)
                request.unlink()

    def run(self, tests: Sequence[str]) -> str:
        """Run these tests in order, with CTS's audits after each, and return CTS's output."""
        log = self._directory / "cts.log"
        process = self._exerciser.start(
            *(PYTHON, "-W", "ignore", HERE / "launcher.py", *OPTIONS),
            *("--nodes", " ".join(machine.name for machine in self.machines)),
            *(word for test in tests for word in ("--choose", test)),
            log=log,
            variables={
                "PATH": f"{HERE / 'exerciser'}:{os.environ['PATH']}",
                "PYTHONPATH": str(self._downloads),
            },
        )
        while process.poll() is None:
            self._serve_fence_requests()
            time.sleep(POLL_SECONDS)
        return log.read_text()


@contextmanager
def cts_lab(kinds: str, directory: Path, downloads: Path) -> Iterator[CtsLab]:
    """Boot the hosts, and destroy them afterwards. `downloads` is the directory from `fetch`."""
    with closing(Network(len(kinds) + 1)) as network, ExitStack() as stack:
        lab = CtsLab(kinds, network, directory, downloads)
        for machine in lab.machines:
            stack.callback(machine.power_off)
            lab.boot(machine)
        yield lab
