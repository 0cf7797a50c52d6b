"""Changes nodes, links, keys and the quorum device of a Pacemaker cluster with pcs, through pcsd.

Everything but systemd is Debian's; `PROGRAMS` lists what must be installed, and no service has to
run outside the namespaces. As root, run this file with `pytest -s -m slow`, and select one daemon
with `-k unisono` or `-k corosync`. Each takes up to ten minutes.
"""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.interop.requirements import skip_without
from tests.rigs.namespaces import services
from tests.rigs.namespaces.machine import Machine, eventually
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import UNISONO

PROGRAMS: Final = (
    "certutil", "corosync", "corosync-qdevice", "corosync-qnetd", "ip", "nsenter", "pacemakerd",
    "pcs", "pcsd", "setpriv", "unshare",
)  # fmt: skip
PAIR: Final = (1, 2)
ALL: Final = (1, 2, 3)
PASSWORD: Final = "tiger-lily"
TOKEN_MS: Final = 10_000
"""Long enough for a machine that also runs three instances of pcsd."""
_REPLACE_COROSYNC: Final = f"""
mkdir /run/tools; {UNISONO} corosync link-tools /run/tools
cp -a --remove-destination /run/tools/* /usr/sbin
"""


class Cluster:
    """Three hosts with two networks, on which pcsd runs. The commands are given on the first."""

    def __init__(self, daemon: str, directory: Path, stack: ExitStack) -> None:
        self.daemon = daemon
        self.hosts: dict[int, Machine] = {}
        network = stack.enter_context(closing(Network(3)))
        names = "".join(f"10.77.0.{n} host{n}\n" for n in network.numbers)
        for n in network.numbers:
            namespace = network.host(n)
            namespace.ip(f"address add 10.77.1.{n}/24 dev eth0")
            host = self.hosts[n] = Machine(n, namespace, directory, {})
            stack.callback(host.power_off)
            services.install_systemctl(namespace, directory / host.name)
            host.disk("/etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")
            host.power_on()
            self.shell(n, services.BOOT + services.PREPARE_PACEMAKER)
            if daemon == "unisono":
                self.shell(n, _REPLACE_COROSYNC)
            self.shell(n, f"echo hacluster:{PASSWORD} | chpasswd {services.START_PCSD}")

    def shell(self, n: int, script: str) -> str:
        return self.hosts[n].check("sh", "-ec", f"exec 2>&1\n{script}")

    def pcs(self, arguments: str, on: int = 1) -> str:
        print(f"{time.strftime('%T')} [host{on}]# pcs {arguments}", flush=True)
        output = self.shell(on, f"pcs {arguments}")
        print(output, flush=True)
        return output

    def cmap(self, n: int, key: str) -> str:
        """Return the value of a key in the running daemon, or "" if there is none."""
        return self.hosts[n].run("corosync-cmapctl", "-g", key).stdout.partition(" = ")[2].strip()

    def expect(self, nodes: tuple[int, ...], read: Callable[[int], object], value: object) -> None:
        """Wait until `read` returns `value` for each of the nodes."""
        if not eventually(lambda: all(read(n) == value for n in nodes), interval=0.3):
            assert {n: read(n) for n in nodes} == dict.fromkeys(nodes, value)

    def votes(self, n: int) -> tuple[str, ...]:
        """Return whether the node is quorate, and its members, expected votes and total votes."""
        text = self.hosts[n].run("corosync-quorumtool", "-s").stdout
        found = dict(re.findall(r"(?m)^([\w ]+): +(\w+)", text))
        labels = "Quorate", "Nodes", "Expected votes", "Total votes"
        return tuple(found.get(label, "") for label in labels)

    def online(self, n: int) -> list[str]:
        """Return the nodes that are online according to Pacemaker."""
        text = self.hosts[n].run("crm_mon", "-1").stdout
        return " ".join(re.findall(r"Online: \[(.*)\]", text)).split()

    def links(self, n: int) -> list[tuple[str, ...]]:
        """Return the number, local address and state of each link to each peer, in sorted order."""
        text = self.hosts[n].run("corosync-cfgtool", "-n").stdout
        found = re.findall(r"LINK: (\d) \w+ \(([\d.]+)\.\d+->[\d.]+\) enabled connected", text)
        return sorted(found)

    def expect_members(self, nodes: tuple[int, ...], *, has_device: bool = False) -> None:
        """Wait until all configured votes are present, and Pacemaker has these nodes online."""
        votes = str(len(nodes) + has_device)
        self.expect(nodes, self.votes, ("Yes", str(len(nodes)), votes, votes))
        self.expect(nodes, self.online, [f"host{n}" for n in nodes])

    def quorum_losses(self, n: int) -> int:
        log = self.hosts[n].path("/var/log/pacemaker/pacemaker.log")
        return log.read_text().count("warning: Quorum lost")

    @contextmanager
    def keeping_quorum(self, *nodes: int) -> Iterator[None]:
        """Check that Pacemaker on these nodes sees no loss of quorum, however short."""
        before = [self.quorum_losses(n) for n in nodes]
        yield
        assert [self.quorum_losses(n) for n in nodes] == before

    @contextmanager
    def undisturbed(self) -> Iterator[None]:
        """Check that all three nodes stay members, and keep quorum."""
        with self.keeping_quorum(*ALL):
            joins = [self.cmap(1, f"runtime.members.{n}.join_count") for n in ALL]
            assert all(joins)
            yield
            self.expect_members(ALL)
            assert [self.cmap(1, f"runtime.members.{n}.join_count") for n in ALL] == joins

    def restart_third_node(self) -> None:
        with self.keeping_quorum(*PAIR):
            self.pcs("cluster stop host3")
            self.expect(PAIR, self.votes, ("Yes", "2", "3", "2"))
            self.pcs("cluster start host3")
            self.expect_members(ALL)


def set_up(cluster: Cluster) -> None:
    cluster.pcs(f"host auth host1 host2 host3 -u hacluster -p {PASSWORD}")
    nodes = "host1 addr=10.77.0.1 host2 addr=10.77.0.2"
    cluster.pcs(f"cluster setup lab {nodes} totem token={TOKEN_MS} --start")
    cluster.expect_members(PAIR)
    pid = cluster.hosts[1].path("/run/units/corosync.service").read_text()
    is_ours = "python" in cluster.shell(1, f"readlink /proc/{pid}/exe")
    assert is_ours == (cluster.daemon == "unisono")
    status = cluster.pcs("status")
    assert "partition with quorum" in status
    assert "corosync: active/" in status


def use_quorum_device(cluster: Cluster) -> None:
    """The third host is the arbiter, until it joins the cluster."""

    def algorithms(n: int) -> list[str]:
        return re.findall(r"Algorithm:\s+(.*)", cluster.pcs("quorum device status", on=n))

    cluster.pcs("qdevice setup model net --start", on=3)
    with cluster.keeping_quorum(*PAIR):
        cluster.pcs("quorum device add model net host=host3 algorithm=ffsplit")
        cluster.expect_members(PAIR, has_device=True)
    cluster.expect(PAIR, algorithms, ["Fifty-Fifty split"])

    with cluster.keeping_quorum(*PAIR):
        cluster.pcs("quorum device update model algorithm=lms")
        cluster.expect_members(PAIR, has_device=True)
    cluster.expect(PAIR, algorithms, ["LMS"])

    with cluster.keeping_quorum(1):  # on the device's vote
        cluster.pcs("cluster stop host2")
        cluster.expect((1,), cluster.votes, ("Yes", "1", "3", "2"))
        cluster.pcs("cluster start host2")
        cluster.expect_members(PAIR, has_device=True)

    with cluster.keeping_quorum(*PAIR):
        cluster.pcs("quorum device remove")
        cluster.expect_members(PAIR)


def add_node(cluster: Cluster) -> None:
    with cluster.keeping_quorum(*PAIR):
        cluster.pcs("cluster node add host3 addr=10.77.0.3 --start")
        cluster.expect_members(ALL)
    assert "Online: host1 host2 host3" in cluster.pcs("status nodes corosync")


def replace_link(cluster: Cluster) -> None:
    first, second = [("0", "10.77.0")] * 2, [("1", "10.77.1")] * 2
    with cluster.undisturbed():
        cluster.pcs("cluster link add " + " ".join(f"host{n}=10.77.1.{n}" for n in ALL))
        cluster.expect(ALL, cluster.links, first + second)
    with cluster.undisturbed():
        cluster.pcs("cluster link remove 0")
        cluster.expect(ALL, cluster.links, second)


def change_key(cluster: Cluster) -> None:
    """Only the running daemons' use of the new key lets a restarted node rejoin."""

    def stored_keys() -> set[bytes]:
        return {host.path("/etc/corosync/authkey").read_bytes() for host in cluster.hosts.values()}

    [old] = stored_keys()
    with cluster.undisturbed():
        cluster.pcs("cluster authkey corosync")
    [new] = stored_keys()
    assert new != old
    cluster.restart_third_node()


def update_configuration(cluster: Cluster) -> None:
    token = TOKEN_MS + 2_000
    with cluster.undisturbed():
        cluster.pcs(
            f"cluster config update crypto cipher=aes128 hash=sha512 totem token={token} "
            "token_coefficient=0 compression model=zlib"
        )
        cluster.expect(ALL, lambda n: cluster.cmap(n, "runtime.config.totem.token"), str(token))
        cluster.expect(ALL, lambda n: cluster.cmap(n, "totem.crypto_cipher"), "aes128")
    shown = cluster.pcs("cluster config show")
    for line in ("Transport: knet", "cipher: aes128", "model: zlib", f"token: {token}"):
        assert line in shown
    cluster.restart_third_node()


def update_link(cluster: Cluster) -> None:
    """Move link 1 to the first network, which pcs allows only in a stopped cluster."""
    losses = cluster.quorum_losses(1)
    cluster.pcs("cluster stop host2 host3 --force")
    cluster.expect((1,), cluster.quorum_losses, losses + 1)  # so `keeping_quorum` can fail
    cluster.pcs("cluster stop --force")
    cluster.pcs("cluster link update 1 " + " ".join(f"host{n}=10.77.0.{n}" for n in ALL))
    cluster.pcs("cluster start --all")
    cluster.expect_members(ALL)
    cluster.expect(ALL, cluster.links, [("1", "10.77.0")] * 2)


def remove_node(cluster: Cluster) -> None:
    with cluster.keeping_quorum(*PAIR):
        cluster.pcs("cluster node remove host3")
        cluster.expect_members(PAIR)
    assert "2Node" in cluster.pcs("quorum status")


@pytest.mark.slow
@pytest.mark.parametrize("daemon", ["unisono", "corosync"])
@pytest.mark.timeout(1800)
def test_pcs_reconfigures_cluster(daemon: str, tmp_path: Path) -> None:
    skip_without(*PROGRAMS)
    with ExitStack() as stack:
        cluster = Cluster(daemon, tmp_path, stack)
        set_up(cluster)
        use_quorum_device(cluster)
        add_node(cluster)
        replace_link(cluster)
        change_key(cluster)
        update_configuration(cluster)
        update_link(cluster)
        remove_node(cluster)
