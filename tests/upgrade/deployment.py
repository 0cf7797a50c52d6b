"""The procedure of docs/how-to/upgrade.md, for any service that runs on three nodes."""

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, nullcontext
from typing import ClassVar, Final

from tests.rigs.namespaces.conf import CONF_PATH, Section
from tests.rigs.namespaces.secure import OURS
from tests.upgrade.hosts import NODES, Hosts
from tests.upgrade.releases import Release

TOKEN_MS: Final = 20_000
"""No member is excluded because the machine is slow. A clean stop does not wait for this."""


class Deployment(ABC):
    """A service, with clients of the old and the new release that run throughout the test."""

    transport: ClassVar[str] = "ust"
    totem: ClassVar[Section] = OURS
    hides_lost_state: ClassVar[bool] = False
    """Whether only a full stop shows that a node has ignored its disk."""

    def __init__(self, hosts: Hosts, old: Release, new: Release) -> None:
        self.hosts = hosts
        self.old, self.new = old, new
        self.client_releases = tuple(dict.fromkeys((old, new)))
        self.installed: dict[int, Release] = {}

    @abstractmethod
    def start(self, n: int, release: Release) -> None:
        """Start the service on node `n`."""

    @abstractmethod
    def process(self, n: int) -> str:
        """Return the name of the service's process on node `n`."""

    def stop(self, n: int) -> None:
        """Stop the service on node `n`."""
        self.hosts.stop(self.process(n))

    @abstractmethod
    def start_clients(self, release: Release) -> list[str]:
        """Start the clients of one release, and return their names."""

    @abstractmethod
    def check_cluster(self) -> None:
        """Check a cluster whose nodes are all running the releases in `installed`."""

    def check_absence(self, n: int) -> None:
        """Check that the other nodes serve while node `n` is stopped."""
        self.hosts.wait_for_progress(except_on=[n])

    def finish_upgrade(self) -> None:  # noqa: B027  # most services need nothing
        """Make a fully upgraded cluster use the new release's formats."""

    def prepare_rollback(self) -> None:  # noqa: B027  # most services need nothing
        """Do what the manual requires before a rollback of a fully upgraded cluster."""

    def outage_of(self, *nodes: int) -> tuple[int, ...]:
        """Return the hosts whose clients may be interrupted while `nodes` restart."""
        return nodes

    def giving_up_clients(self, n: int) -> AbstractContextManager[tuple[str, ...]]:
        """Name the clients that exit if node `n` refuses their release, and replace them later."""
        return nullcontext(())

    def other_release(self, n: int) -> Release:
        """Return the release whose commands query node `n`: not its own, if possible."""
        return min(self.client_releases, key=lambda release: release is self.installed[n])

    def boot(self) -> None:
        """Start the old release on all nodes, and the load."""
        with self.hosts.outage(*self.outage_of(*NODES)):
            self._install(self.old, *NODES)
            for release in self.client_releases:
                self.start_clients(release)
        self.check_cluster()

    def replace(self, n: int, release: Release) -> None:
        """Replace one node while the others serve."""
        with self.hosts.outage(*self.outage_of(n)):
            self.stop(n)
            self.check_absence(n)
            self._install(release, n)
        self.check_cluster()

    def replace_all(self, release: Release) -> None:
        """Stop all nodes before starting `release`, so that the state can come only from disk."""
        with self.hosts.outage(*self.outage_of(*NODES)):
            for n in NODES:
                self.stop(n)
            self._install(release, *NODES)
        self.check_cluster()

    def _install(self, release: Release, *nodes: int) -> None:
        for n in nodes:
            self.installed[n] = release
            self.start(n, release)

    def upgrade_and_roll_back(self) -> None:
        """Go forward and back one node at a time."""
        self.boot()
        for n in NODES:
            self.replace(n, self.new)
        self.prepare_rollback()
        for n in NODES:
            self.replace(n, self.old)
        if self.hides_lost_state:
            self.replace_all(self.new)
            self.prepare_rollback()
            self.replace_all(self.old)
        with self.hosts.outage():
            pass


def start_ring_daemon(hosts: Hosts, n: int, release: Release) -> None:
    hosts.start(f"unisonod{n}", n, release.command("unisonod"), "-f", "-c", CONF_PATH)


class OnRing(Deployment):
    """A daemon that uses unisonod.

    Node 1 keeps the old unisonod and node 3 the new one, so the daemon runs on both releases. On
    node 2 they are replaced together, as a package upgrade would do.
    """

    daemon: ClassVar[str]

    @abstractmethod
    def arguments(self, n: int) -> tuple[str, ...]:
        """Return the arguments of the daemon."""

    def boot(self) -> None:
        start_ring_daemon(self.hosts, 1, self.old)
        start_ring_daemon(self.hosts, 3, self.new)
        super().boot()

    def start(self, n: int, release: Release) -> None:
        if n == 2:
            start_ring_daemon(self.hosts, n, release)
        self.hosts.start(self.process(n), n, release.command(self.daemon), *self.arguments(n))

    def process(self, n: int) -> str:
        return f"{self.daemon}{n}"

    def stop(self, n: int) -> None:
        super().stop(n)
        if n == 2:
            self.hosts.stop(f"unisonod{n}")
