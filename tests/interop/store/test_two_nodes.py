"""AIS and the store on two nodes, with a real quorum device or with two_node and fencing."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.interop.engine.device_lab import PROGRAMS, DeviceLab
from tests.rigs.namespaces.ring import UNISONO, RingLab
from tests.rigs.processes.programs import wait_until
from unisono.replication.protocol.pair import BOTH_WROTE

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.skipif(
        not all(map(shutil.which, PROGRAMS)),
        reason="not installed: corosync-qdevice corosync-qnetd (make setup, as root)",
    ),
]

SECONDS_MAX = 120
AIS = "ais {{\n key_file: /run/key\n allow_insecure_ring: yes\n {}\n}}\n"
CLIENT = """
import sys, unisono.blocking
from unisono.ais import blocking
from unisono.blocking import Dict

def in_ais(key):
    with blocking.connect(timeout=3) as ais, ais.checkpoint("keys") as table:
        table.set(key, b"")
        return all(table.get(str(each)) == b"" for each in range(int(key)))

def in_store(key):
    with unisono.blocking.connect(timeout=3) as cluster:
        table = cluster.open("keys", Dict)
        table.set(key, b"")
        return all(table.get(str(each)) == b"" for each in range(int(key)))

for write in (in_ais, in_store):
    try:
        print("written" if write(sys.argv[1]) else "LOST")
    except unisono.UnisonoError as error:
        print(repr(str(error)))
"""


class TwoNodeServices:
    """An AIS daemon and a member on each of two nodes. `is_durable` concerns only AIS."""

    def __init__(self, lab: RingLab, *, is_durable: bool) -> None:
        self.lab = lab
        self.processes: dict[tuple[int, str], subprocess.Popen[bytes]] = {}
        self._writes = 0
        key = os.urandom(256)
        for n in lab.nodes:
            lab.network.host(n).write("/run/key", key, 0o400)
            storage = "state_dir: /run/state" if is_durable else "storage: memory"
            self.path(n, "aisd.conf").write_text(AIS.format(storage))
            self.path(n, "unisono-aisd").mkdir()

    def close(self) -> None:
        for n in self.lab.nodes:
            self.stop(n, signal.SIGKILL)

    def path(self, n: int, name: str) -> Path:
        return self.lab.network.host(n).path(f"/run/{name}")

    def spawn(self, n: int, name: str, *argv: str) -> None:
        log = self.path(n, f"{name}.log")
        log.write_bytes(b"")
        self.processes[n, name] = self.lab.network.host(n).start(*argv, log=log)

    def boot(self, n: int) -> None:
        self.lab.network.drop(n, "")
        self.lab.start(n, client=False)
        self.wait("a ring", lambda: "Quorate" in self.run(n, "corosync-quorumtool", "-s"))
        if isinstance(self.lab, DeviceLab):
            self.lab.start_program(n)
        self.start(n)

    def start(self, n: int) -> None:
        self.spawn(n, "aisd", f"{UNISONO}-aisd", "-f", "-c", "/run/aisd.conf")
        options = "--daemon", "--key-file=/run/key", "--data-dir=/run/store"
        self.spawn(n, "member", UNISONO, "member", *options)
        self.wait("the member", lambda: "unisono.connect()" in self.read_logs(n)[1])

    def send_signal(self, n: int, number: signal.Signals) -> None:
        for (host, _), process in self.processes.items():
            if host == n:
                process.send_signal(number)

    def stop(self, n: int, number: signal.Signals = signal.SIGTERM) -> None:
        self.send_signal(n, number)
        for key in [key for key in self.processes if key[0] == n]:
            self.processes.pop(key).wait(SECONDS_MAX)

    def power_off(self, n: int) -> None:
        self.lab.kill(n)  # first, so that the peer sees no replica exit
        self.stop(n, signal.SIGKILL)
        if isinstance(self.lab, DeviceLab):
            self.lab.stop_program(n)

    def run(self, n: int, *argv: str) -> str:
        done = self.lab.run(n, *argv)
        return done.stdout + done.stderr

    def read_logs(self, n: int) -> list[str]:
        return [self.path(n, f"{name}.log").read_text() for name in ("aisd", "member")]

    def wait(self, what: str, is_met: Callable[[], bool], seconds: float = SECONDS_MAX) -> None:
        def describe() -> str:
            logs = (log[-2_000:] for n in self.lab.nodes for log in self.read_logs(n))
            return "\n".join((what, *logs))

        wait_until(is_met, seconds, describe=describe, pause=1)

    def await_log(self, n: int, text: str) -> None:
        self.wait(text, lambda: all(text in log for log in self.read_logs(n)))

    def _count(self, n: int, expected: str, forbidden: str) -> int:
        output = self.run(n, sys.executable, "-c", CLIENT, str(self._writes))
        print(n, output)
        assert not any(text in output for text in ("LOST", "Traceback", forbidden)), output
        return sum(expected in line for line in output.splitlines()[-2:])

    def expect_service(self, n: int, seconds: float = SECONDS_MAX) -> None:
        """Write to both services, and check that they have every earlier write."""
        self.wait(f"service on {n}", lambda: self._count(n, "written", "LOST") == 2, seconds)
        self._writes += 1

    def expect_refusal(self, n: int, reason: str) -> None:
        """Check that both services give the reason to clients and operators."""
        self.wait(f"a refusal on {n}", lambda: self._count(n, reason, "written") == 2)
        self.await_log(n, reason)
        assert reason in self.run(n, UNISONO, "ais", "status")
        assert reason in self.store_status(n)

    def store_status(self, n: int) -> str:
        return self.run(n, UNISONO, "admin", "status", "/run/store")

    def expect_pair(self, n: int) -> None:
        """Wait until node `n` is in sync, and ready to take over."""

        def is_ready() -> bool:
            text = self.store_status(n) + self.run(n, UNISONO, "ais", "status")
            return text.lower().count("failover") == 2 and "service stops" not in text

        self.expect_service(n)
        self.wait("the pair", is_ready)


MakeSite = Callable[..., TwoNodeServices]


@pytest.fixture
def make_site() -> Iterator[MakeSite]:
    with ExitStack() as stack:

        def build(kinds: str, algorithm: str = "", *, is_durable: bool = True) -> TwoNodeServices:
            lab = (
                DeviceLab(kinds, algorithm) if algorithm else RingLab(kinds, quorum="two_node: 1\n")
            )
            stack.enter_context(lab)
            site = stack.enter_context(closing(TwoNodeServices(lab, is_durable=is_durable)))
            if isinstance(lab, DeviceLab):
                lab.start_program(lab.arbiter_host)
            for n in lab.nodes:
                site.boot(n)
            for n in lab.nodes:
                site.expect_pair(n)
            return site

        yield build


@pytest.mark.parametrize(
    ("kinds", "algorithm"), [("uu", "ffsplit"), pytest.param("cc", "lms", marks=pytest.mark.slow)]
)
def test_either_node_survives_with_a_device(
    make_site: MakeSite, kinds: str, algorithm: str
) -> None:
    site = make_site(kinds, algorithm)
    site.power_off(2)
    site.expect_service(1)
    site.await_log(1, "the quorum device has chosen this node")
    site.power_off(1)
    site.boot(2)
    site.expect_refusal(2, "may be stale")
    assert "the quorum device decides" in site.run(2, UNISONO, "fence", "confirm", "host1", "--yes")
    site.boot(1)
    site.expect_pair(2)
    site.power_off(1)
    site.expect_service(2)


@pytest.mark.slow
@pytest.mark.parametrize(("kinds", "algorithm"), [("uu", "lms"), ("cc", "ffsplit")])
@pytest.mark.parametrize("fault", ["split", "freeze"])
def test_loser_stays_stale_when_the_device_votes_for_it(
    make_site: MakeSite, kinds: str, algorithm: str, fault: str
) -> None:
    site = make_site(kinds, algorithm, is_durable=fault == "split")
    lab = site.lab
    assert isinstance(lab, DeviceLab)

    def signal_host(number: signal.Signals) -> None:
        site.send_signal(2, number)
        for process in (lab.daemons[2], lab.programs[2]):
            process.send_signal(number)

    if fault == "freeze":
        signal_host(signal.SIGSTOP)
    lab.split([1], [2])
    site.expect_service(1)
    site.power_off(1)
    signal_host(signal.SIGCONT)
    if (algorithm, fault) == ("lms", "split"):
        lab.restart_device(2)  # lms reconsiders only when it is asked
    lab.wait_summary("the loser has the vote", {2: "yes 2"})
    site.expect_refusal(2, "may be stale")


@pytest.mark.slow
@pytest.mark.parametrize(("kinds", "is_durable"), [("uu", False), ("cc", True)])
def test_two_node_continues_after_fencing(
    make_site: MakeSite, kinds: str, is_durable: bool
) -> None:
    site = make_site(kinds, is_durable=is_durable)
    assert "still on the ring" in site.run(1, UNISONO, "fence", "confirm", "host2", "--yes")
    site.power_off(2)
    site.expect_refusal(1, "to be fenced")
    assert "confirmed as off" in site.run(1, UNISONO, "fence", "confirm", "host2", "--yes")
    site.expect_service(1)
    for directory in ("state", "store") if is_durable else ("store",):
        shutil.rmtree(site.path(2, directory))
    site.boot(2)
    site.expect_pair(2)
    site.power_off(2)
    site.expect_refusal(1, "to be fenced")  # the first confirmation no longer counts
    site.spawn(1, "watch", UNISONO, "admin", "pair", "watch", "--command", "sh -c 'date +%s'")
    site.expect_service(1)


@pytest.mark.slow
def test_false_fencing_is_reported_on_both_nodes(make_site: MakeSite) -> None:
    site = make_site("uu")
    site.lab.network.partition(2)
    for n in site.lab.nodes:
        site.expect_refusal(n, "to be fenced")
        site.spawn(n, "watch", UNISONO, "admin", "pair", "watch", "--command", "sh -c 'date +%s'")
        site.wait(f"a write on {n}", lambda n=n: site._count(n, "written", "LOST") == 2)  # type: ignore[misc]  # a default argument
    site.lab.network.heal()
    for n in site.lab.nodes:
        site.await_log(n, BOTH_WROTE)
    for name, service, status in (
        ("member", "the store", ("admin", "status", "/run/store")),
        ("aisd", "AIS", ("ais", "status")),
    ):
        processes = {n: site.processes[n, name] for n in site.lab.nodes}
        site.wait("an exit", lambda each=processes: any(x.poll() for x in each.values()))  # type: ignore[misc]  # a default argument
        (winner,) = (n for n, process in processes.items() if process.poll() is None)
        assert f"members lack: {BOTH_WROTE}" in site.path(3 - winner, f"{name}.log").read_text()
        assert BOTH_WROTE in site.run(winner, UNISONO, *status)
        assert f"In {service}, {BOTH_WROTE}" in site.run(winner, UNISONO, "doctor", "--json")


@pytest.mark.slow
@pytest.mark.parametrize("kinds", ["uu", "cc"])
def test_planned_restarts_and_hangs_need_no_fencing(make_site: MakeSite, kinds: str) -> None:
    site = make_site(kinds)
    replicas_first = (site.stop, site.lab.stop)
    daemon_first = (site.lab.stop, site.stop)
    # Corosync can exit before it has sent its clients' exits. The tests below force that case.
    orders = {1: replicas_first, 2: daemon_first if kinds == "uu" else replicas_first}
    for n, steps in orders.items():
        for stop in steps:
            stop(n)
        site.expect_service(3 - n)
        site.boot(n)
        site.expect_pair(n)
    site.send_signal(1, signal.SIGSTOP)
    if kinds == "cc":
        site.expect_refusal(2, "is not responding")
        site.stop(1, signal.SIGKILL)  # as systemd's watchdog does
        site.expect_service(2)
        site.start(1)
    else:
        site.expect_service(2)
        site.send_signal(1, signal.SIGCONT)
    site.expect_service(1)


def stop_daemon_unheard(site: TwoNodeServices) -> None:
    """Stop node 2's daemon before its replicas, so that node 1 does not learn of their exit.

    A late token has that effect too, but only if node 2 does not hold it. A cut always has.
    """
    site.lab.network.partition(2)
    site.lab.stop(2)
    site.lab.network.heal()
    site.stop(2)


@pytest.mark.slow
@pytest.mark.parametrize("kinds", ["uu", "cc"])
def test_unheard_stop_is_explained_and_loses_nothing(make_site: MakeSite, kinds: str) -> None:
    site = make_site(kinds)
    stop_daemon_unheard(site)
    site.expect_refusal(1, "to be fenced")
    site.boot(2)
    for n in site.lab.nodes:
        site.expect_pair(n)


@pytest.mark.slow
@pytest.mark.xfail(strict=True, reason="without the replicas' exits, a stop looks like a partition")
@pytest.mark.parametrize("kinds", ["uu", "cc"])
def test_unheard_stop_needs_no_fencing(make_site: MakeSite, kinds: str) -> None:
    site = make_site(kinds)
    stop_daemon_unheard(site)
    site.expect_service(1, seconds=10)
