"""Type the store's procedures into root shells on three hosts, while an application holds a lock.

Each host has its own network, /etc, /run and /var/lib. Shell functions stand in for scp and for
systemd, and run the member as the packaged unit's user with that unit's environment.
"""

import doctest
import os
import re
import subprocess
import textwrap
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.rigs.namespaces.network import Namespace, Network
from tests.rigs.namespaces.ring import BIN

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(900)]

ROOT = Path(__file__).resolve().parents[3]
NAMES = ("one", "two", "three")
REPEATED = ("unisono status", "unisono auth keyring remove", "unisono data")
SECONDS_MAX = 120
BOOT = r"""
set -e
cp -a /etc etc; mkdir run
mount --bind etc /etc; mount -t tmpfs -o size=256m,mode=755 volume /var/lib
mount --bind run /run
id unisono-member || useradd --system --no-log-init unisono-member
printf '10.77.0.1 one\n10.77.0.2 two\n10.77.0.3 three\n' > /etc/hosts
as_user="setpriv --reuid unisono-member --regid unisono-member --clear-groups"
# The checkout may be in a private directory.
$as_user unisono --version ||
    as_user+=" --inh-caps +dac_read_search --ambient-caps +dac_read_search"
scp() { cp "$1" "../${2%:}"; }
systemctl() {
    if [[ $1 = stop || $1 = restart ]]; then
        kill $service
        while kill -0 $service 2>/dev/null; do sleep 0.1; done
    fi
    [[ $1 = stop ]] && return
    install -d -o unisono-member -g unisono-member -m 700 /var/lib/unisono-member
    install -d -o unisono-member -g unisono-member /run/unisono-member
    env -C / $(sed -n 's/^Environment=//p' "$UNIT") $(cat /etc/default/unisono-member) \
        $as_user unisono member &>> member.log &
    service=$!; disown
}
set +e
"""
APPLICATION = """
import os, time
from unisono import blocking

url = "tls://one:7001,two:7001,three:7001"
with blocking.connect(url, credentials="web.pem", timeout=100, lease=30) as cluster:
    visits = cluster.open("shop/visits", blocking.Counter)
    with cluster.lock("shop/leader") as lock:
        print("locked", flush=True)
        while not os.path.exists("release"):
            lock.check()
            assert visits.get() + 1 == visits.add()
            time.sleep(0.2)
    print("released", flush=True)
    while not os.path.exists("restored"):
        time.sleep(0.2)
    with cluster.lock("shop/leader"):
        print(cluster.open("shop/config", blocking.Dict).get("colour"), flush=True)
"""
REPORTS = """
from unisono import blocking

with blocking.connect("tls://one:7001", credentials="web.pem", timeout=100) as cluster:
    for number in range(30):
        cluster.open("shop/reports", blocking.Dict).set(number, bytes(500_000))
"""


class RootShell:
    """A shell whose processes all end with it."""

    def __init__(self, host: Namespace, home: Path) -> None:
        home.mkdir()
        path = f"{BIN}:{os.environ['PATH']}:/usr/sbin"
        unit = str(ROOT / "packaging/systemd/unisono-member.service")
        inherited = {name: value for name, value in os.environ.items() if name.startswith("PYTHON")}
        self.shell = subprocess.Popen(
            host.command(
                "unshare", f"--wd={home}", "--pid", "--mount-proc", "--kill-child", "bash"
            ),
            env={**inherited, "PATH": path, "UNIT": unit, "APPLICATION": APPLICATION},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            umask=0o022,
        )

    def close(self) -> None:
        with self.shell:
            self.shell.kill()

    def run(self, command: str, expected: str = "") -> None:
        deadline = time.monotonic() + SECONDS_MAX * command.startswith(REPEATED)
        command = re.sub(r" &$", " &>> background.log &", command)
        flags = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
        while True:
            print(f"{command}\necho exit=$?", file=self.shell.stdin, flush=True)
            output = ""
            while (line := self.shell.stdout.readline()) and not line.startswith("exit="):
                output += line
            print(command, output, sep="\n")
            matches = doctest.OutputChecker().check_output(expected or "...", output, flags)
            if line == "exit=0\n" and matches:
                return
            assert time.monotonic() < deadline, f"{command}\n{output}{line}"
            time.sleep(1)


def read_section(page: str, heading: str) -> str:
    text = (ROOT / "docs" / "how-to" / page).read_text()
    return text.split(f"\n## {heading}\n")[1].partition("\n## ")[0]


def follow(section: str, hosts: dict[str, RootShell]) -> None:
    blocks = re.findall(r"(?s)```console\n(.*?) *```", section)
    assert blocks
    for block in map(textwrap.dedent, blocks):
        _, *parts = re.split(r"(?m)^(\w+)# (.*<<END\n(?s:.*?)\nEND|.*)\n", block)
        assert parts
        for where, command, output in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            for name in NAMES if where == "all" else [where]:
                hosts[name].run(command, output)


def fill_volumes(hosts: dict[str, RootShell], section: str) -> None:
    """Cause the error that the section quotes, and restart a member on its full volume."""
    hosts["one"].run(f"python -c '{REPORTS}'")
    for host in hosts.values():
        host.run("sleep 2; ! cat /dev/zero > /var/lib/old.dump")
    hosts["two"].run("systemctl restart unisono-member")
    hosts["two"].run("unisono data get shop/config colour", "green")
    (error,) = re.findall(r"```text\n(.*)\n", section)
    write = "unisono data set shop/reports --json-key $RANDOM more || true"
    hosts["one"].run(write, f"...{error}...")


def test_tutorial_works_while_an_application_runs(tmp_path: Path) -> None:
    with ExitStack() as stack:
        network = stack.enter_context(closing(Network(len(NAMES))))
        hosts = {}
        for n, name in enumerate(NAMES, 1):
            hosts[name] = stack.enter_context(closing(RootShell(network.host(n), tmp_path / name)))
            hosts[name].run(BOOT)

        def expect_from_application(command: str, expected: str) -> None:
            hosts["one"].run(f"{command}; read -u 5 && echo $REPLY || cat app.log", expected)

        follow(read_section("deploy-the-store.md", "Run a cluster"), hosts)
        hosts["one"].run("unisono admin end-lock-delay --yes")
        follow(read_section("deploy-the-store.md", "Connect an application"), hosts)
        expect_from_application('exec 5< <(python -c "$APPLICATION" 2> app.log)', "locked")
        follow(read_section("deploy-the-store.md", "Restart without downtime"), hosts)
        follow(read_section("rotate-keys.md", "Members and their clients"), hosts)
        follow(read_section("disaster-recovery.md", "Back up and verify"), hosts)
        follow(read_section("disaster-recovery.md", "Try out a backup"), hosts)
        expect_from_application("touch release", "released")

        full_disk = read_section("deploy-the-store.md", "Recover from a full disk")
        fill_volumes(hosts, full_disk)
        follow(full_disk, hosts)

        hosts["two"].run("unisono data set shop/config colour wrong")
        follow(read_section("disaster-recovery.md", "Restore a backup"), hosts)
        hosts["one"].run("unisono status", "...voters 3 of 3 present...")
        hosts["one"].run(
            "unisono data get shop/config colour --url tls://three:7001 --credentials web.pem",
            "green",
        )
        expect_from_application("touch restored", "green")
