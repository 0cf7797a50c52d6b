"""unisonod under a libcpg client and Python clients of both releases on every node."""

import itertools
from typing import Any, Final

from tests.interop.engine.rings import assert_same
from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.secure import THEIRS
from tests.upgrade.deployment import TOKEN_MS, Deployment, start_ring_daemon
from tests.upgrade.hosts import NODES, Hosts
from tests.upgrade.releases import Release

BURST: Final = (1_000_000, 2_000, 50_000)
"""The count, size and interval in microseconds of each libcpg client's messages."""


class SecureRing(Deployment):
    hides_lost_state = True

    def __init__(self, hosts: Hosts, old: Release, new: Release) -> None:
        super().__init__(hosts, old, new)
        self.clients: dict[tuple[int, Release], str] = {}
        """The name of the latest Python client of each node and release."""
        self._lab = hosts.lab
        self._numbers = itertools.count(1)
        self._reloads = itertools.count(1)
        self._timeout_ms = self._ring_seq = 0

    def start(self, n: int, release: Release) -> None:
        start_ring_daemon(self.hosts, n, release)

    def process(self, n: int) -> str:
        return f"unisonod{n}"

    def stop(self, n: int) -> None:
        super().stop(n)
        self._lab.clients.pop(n).close()

    def start_clients(self, release: Release) -> list[str]:
        return [self.start_client(n, release) for n in NODES]

    def start_client(self, n: int, release: Release) -> str:
        name = self.hosts.start_client(n, release, "ring", progress=("committed", "delivered"))
        self.clients[n, release] = name
        return name

    def check_cluster(self) -> None:
        self._check_libcpg()
        self._reload()
        statuses = [self._status(n) for n in NODES]
        for status in statuses:
            assert status["quorate"] and sorted(status["members"]) == list(NODES)
        self._check_versions(statuses)
        timeouts = {status["failure_detection_ms"] for status in statuses}
        assert len(timeouts) == 1, f"the reload was applied on some nodes only: {timeouts}"
        assert min(timeouts) > self._timeout_ms, "the reload was not applied"
        assert statuses[0]["ring"]["seq"] > self._ring_seq, "the ring sequence number went back"
        self._timeout_ms, self._ring_seq = min(timeouts), statuses[0]["ring"]["seq"]

    def _check_versions(self, statuses: list[Any]) -> None:
        for status in statuses:
            members = status["releases"]
            releases = {each["node"]: each["release"] for each in members}
            assert releases == {n: release.version for n, release in self.installed.items()}
            assert status["ring_level"] == min(each["levels"][1] for each in members), status

    def _status(self, n: int) -> Any:
        return self.hosts.query(n, self.other_release(n), "status", "--seconds", "0")

    def _check_libcpg(self) -> None:
        """Check the clients that have stayed, restart the others, and check them all."""
        stayed = list(self._lab.clients)
        if stayed:
            self._check_deliveries(is_complete=True)
        restarted = [n for n in NODES if n not in stayed]
        for n in restarted:
            self._lab.join(n)
        self._lab.wait_views()
        self._mark()
        self._lab.send(*BURST[:2], restarted, BURST[2])
        self._lab.wait_delivered(20)
        self._check_deliveries(is_complete=False)

    def _mark(self) -> list[dict[str, Any]]:
        return self._lab.mark(f"step {next(self._numbers)}")

    def _check_deliveries(self, *, is_complete: bool) -> None:
        counters = self._mark()
        assert_same(counters)
        assert not is_complete or not any(each["gaps"] for each in counters), counters

    def _reload(self) -> None:
        """Raise the token timeout, from each node and with each release's command in turn."""
        number = next(self._reloads)
        text = self._lab.configuration.replace(f"token: {TOKEN_MS}", f"token: {TOKEN_MS + number}")
        for n in NODES:
            self.hosts.path(n, CONF_PATH).write_text(text)
        release = (self.old, self.new)[number % 2]
        done = self._lab.run(
            NODES[number % len(NODES)], release.command("unisono"), "admin", "reload"
        )
        assert done.returncode == 0, done


class KnetRing(SecureRing):
    transport = "knet"
    totem = THEIRS
    hides_lost_state = False  # it has the same files as on the secure transport
