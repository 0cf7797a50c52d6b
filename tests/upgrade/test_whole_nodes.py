"""Nodes that run all three daemons and a member are upgraded as docs/how-to/upgrade.md says.

Fencing is in cluster mode. It fences a VM after each step, and is asked while each node is down.

One client of the store writes and keeps one lock from before the first stop until after the raise
of the level. It has the new release, because the raise is refused while an old client runs.
"""

from collections.abc import Callable
from functools import partial
from itertools import pairwise

import pytest

from tests.upgrade.ais import Ais
from tests.upgrade.deployment import Deployment
from tests.upgrade.fencing import Fencing
from tests.upgrade.hosts import CLIENT_HOST, NODES, Hosts
from tests.upgrade.load import CREDENTIALS, DATA_DIR, KEY_FILE
from tests.upgrade.members import SERVED, StandaloneMembers
from tests.upgrade.releases import Release
from tests.upgrade.ring import SecureRing
from unisono.replication.levels import LEVELS

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(1500)]

READ_LEDGER = """
import sys
from unisono import blocking

with blocking.connect(sys.argv[1], credentials=sys.argv[2], timeout=120) as cluster:
    for number, token in sorted(cluster.open("ledger", blocking.Dict).items()):
        print(number, token)
"""


class WholeNodes(Deployment):
    """All four services, each with the clients and the checks that it has on its own."""

    def __init__(self, hosts: Hosts, old: Release, new: Release) -> None:
        super().__init__(hosts, old, new)
        self.ring, self.ais = SecureRing(hosts, old, new), Ais(hosts, old, new)
        self.store = StandaloneMembers(hosts, old, new)
        self.fencing = Fencing(hosts, old, new)
        self._services = self.ring, self.fencing, self.ais, self.store
        for service in self._services:
            service.installed = self.installed
        self.store_clients: dict[Release, list[str]] = {}

    def process(self, n: int) -> str:
        return self.store.process(n)

    def start(self, n: int, release: Release) -> None:
        """Start the services on top of a unisonod that is running."""
        for service in self.fencing, self.ais:
            argv = release.command(service.daemon), *service.arguments(n)
            self.hosts.start(service.process(n), n, *argv)
        options = "--key-file", KEY_FILE, "--data-dir", DATA_DIR, "--serve", SERVED[n - 1]
        member = release.command("unisono"), "member", "--daemon", *options
        self.hosts.start(self.store.process(n), n, *member)

    def _install(self, release: Release, *nodes: int) -> None:
        for n in nodes:
            self.ring.start(n, release)
        for n in nodes:
            self.hosts.wait(f"the ring on node {n}", partial(self._lists_all_members, n, release))
        is_founding = not self.installed
        super()._install(release, *nodes)
        if is_founding:
            self.store.end_lock_delay(release)

    def _lists_all_members(self, n: int, release: Release) -> bool:
        status = self.hosts.query(n, release, "status", "--seconds", "0")
        return sorted(status.get("members", ())) == list(NODES)

    def stop(self, n: int) -> None:
        self.store.stop(n)
        self.hosts.stop(self.ais.process(n))
        self.hosts.stop(self.fencing.process(n))
        self.ring.stop(n)

    def check_absence(self, n: int) -> None:
        super().check_absence(n)
        self.fencing.check_absence(n)

    def start_clients(self, release: Release) -> list[str]:
        self.store_clients[release] = names = self.store.start_clients(release)
        return [*names, *self.ring.start_clients(release), *self.ais.start_clients(release)]

    def check_cluster(self) -> None:
        for service in self._services:
            service.check_cluster()

    def store_level(self) -> int:
        return int(self.hosts.query(1, self.new, "admin", "status", DATA_DIR)["level"])

    def read_ledger(self, n: int) -> dict[int, int]:
        arguments = "-c", READ_LEDGER, f"tls://{SERVED[n - 1]}", CREDENTIALS
        done = self.hosts.lab.run(CLIENT_HOST, self.new.command("python"), *arguments)
        assert done.returncode == 0, done
        return {int(key): int(token) for key, token in map(str.split, done.stdout.splitlines())}


def test_writer_keeps_its_lock_through_upgrade_rollback_and_raise(
    deploy: Callable[..., WholeNodes],
    release: Callable[[str], Release],
    record_property: Callable[[str, object], None],
) -> None:
    """The writer and its rival exit, which fails the test, on any error or wrong result."""
    old, new = release("pinned"), release("head")
    nodes = deploy(WholeNodes, old, new)
    hosts = nodes.hosts
    nodes.boot()
    first_level = nodes.store_level()
    writer = hosts.start_client(CLIENT_HOST, new, "ledger", *SERVED, progress=("appended",))
    hosts.wait_for_progress()
    rival = hosts.start_client(CLIENT_HOST, new, "rival", *SERVED[::-1], progress=("refused",))
    hosts.wait_for_progress()

    for target in new, old, new:
        if target is old:
            nodes.ais.prepare_rollback()
        for n in NODES:
            nodes.replace(n, target)
        assert nodes.store_level() == first_level
    with hosts.outage():
        for name in nodes.store_clients[old]:
            hosts.stop(name)
        if first_level < LEVELS.high:  # not every release adds a level
            nodes.store.finish_upgrade()
    assert nodes.store_level() == LEVELS.high
    nodes.store.check_cluster()

    with hosts.outage():
        hosts.stop(rival)
        hosts.stop(writer)
    writes = [event for event in hosts.events if event.kind == "appended"]
    refusals = [event.value for event in hosts.events if event.kind == "refused"]
    (token,) = set(refusals)
    confirmed = {write.value: token for write in writes}
    for n in NODES:
        ledger = nodes.read_ledger(n)
        ledger.pop(len(writes) + 1, None)  # in flight when the writer was stopped
        assert ledger == confirmed

    record_property("levels", (first_level, LEVELS.high))
    record_property("confirmed writes", len(writes))
    record_property("refusals of the rival", len(refusals))
    record_property("seconds with the lock", writes[-1].end - writes[0].start)
    record_property("longest pause", max(b.end - a.end for a, b in pairwise(writes)))
