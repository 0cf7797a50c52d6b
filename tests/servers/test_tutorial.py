"""Follows the administrators' tutorial on three Debian 13 containers with systemd and Pacemaker."""

import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.rigs.debian import ROOT, debian_tree
from tests.rigs.namespaces.container import Container, containers
from tests.rigs.processes.programs import wait_until
from tests.servers.service_hosts import FILE, PACKAGES, debs

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1800)]

PAGE = ROOT / "docs" / "tutorial" / "three-machines.md"
BLOCK = re.compile(r"((?:[^\n]+\n)+)\n```console\n(.*?)```", re.DOTALL)
COMMAND = re.compile(r"^# (.*)\n((?:[^#\n].*\n)*)", re.MULTILINE)
ADDRESS = "192.0.2.100"
# The containers have no mirror, so their tree has the packages already. Only corosync is left for
# apt to install, which starts it with the sample configuration, as on a new machine.
FRESH_HOST = """
dpkg --purge --force-depends corosync
echo 'APT { Get::Assume-Yes "1"; Install-Recommends "0"; };' >/etc/apt/apt.conf.d/99test
printf '127.0.0.1 localhost\n192.0.2.1 one\n192.0.2.2 two\n192.0.2.3 three\n' >/etc/hosts
"""
SERVE_NAME = "systemd-run python3 -m http.server --directory /run/www 8000"
FETCH_NAME = f"""python3 -c 'from urllib.request import urlopen
print(urlopen("http://{ADDRESS}:8000/name", timeout=1).read().decode())'"""


def follow(section: str, hosts: dict[str, Container]) -> None:
    """Run a section's commands on `one`, or on every host if the text before them says so."""
    blocks = BLOCK.findall(section)
    assert blocks, section
    for intro, block in blocks:
        targets = hosts.values() if intro.endswith("all three:\n") else [hosts["one"]]
        for command, output in COMMAND.findall(block):
            with ThreadPoolExecutor() as pool:
                for job in [pool.submit(run, command, output, host, hosts) for host in targets]:
                    job.result()


def run(command: str, output: str, host: Container, hosts: dict[str, Container]) -> None:
    if command.startswith("scp -p "):
        copy(command, host, hosts)
    elif command.startswith("apt install "):
        install(command, host)
    elif output:
        wait_for_output(host, command, output)
    else:
        host.check(command)


def install(command: str, host: Container) -> None:
    """Run apt, and start Pacemaker as its package would have, had it not been installed already."""
    host.check(f"cd /root; {command} corosync")  # apt does not repair FRESH_HOST's purge by itself
    host.check("systemctl is-active corosync; systemctl enable --now pacemaker")


def copy(command: str, source: Container, hosts: dict[str, Container]) -> None:
    """Stand in for `scp -p`, because the containers have no SSH server."""
    *files, destination = command.split()[2:]
    name, directory = destination.split(":")
    for file in map(source.path, files):
        target = hosts[name].path(directory) / file.name
        target.write_bytes(file.read_bytes())
        target.chmod(file.stat().st_mode)


def wait_for_output(host: Container, command: str, expected: str) -> None:
    """Repeat a command until it prints the expected lines, however they are spaced."""

    def lines(text: str) -> set[str]:
        return {" ".join(line.split()) for line in text.splitlines()} - {"..."}

    wait_until(
        lambda: lines(expected) <= lines(host.run(command)[1]),
        describe=lambda: f"{command} never printed\n{expected}but\n{host.run(command)[1]}",
        pause=1,
    )


def test_address_moves_when_its_node_loses_power() -> None:
    packages, configure, start, add, unplug = re.findall(
        r"(?s)\n## \d\. (.*?)(?=\n## )", PAGE.read_text()
    )
    with containers(debian_tree(PACKAGES), 3) as booted:
        hosts = {host.name: host for host in booted}
        for host in booted:
            for name, content in debs().items():
                host.path(f"/root/{name}").write_bytes(content)
            host.check(f"{FRESH_HOST}mkdir /run/www; echo {host.name} >/run/www/name; {SERVE_NAME}")
        follow(packages, hosts)
        hosts["one"].path(FILE).write_text(configure.split("```text\n")[1].partition("```")[0])
        for section in (configure, start, add):
            follow(section, hosts)
        wait_for_output(hosts["two"], FETCH_NAME, "three")

        os.kill(hosts["three"].pid, signal.SIGKILL)
        wait_for_output(hosts["two"], FETCH_NAME, "one")
        follow(unplug, hosts)
