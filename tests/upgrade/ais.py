"""unisono-aisd under clients of both releases on every node."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from tests.upgrade.deployment import OnRing
from tests.upgrade.hosts import NODES, Hosts
from tests.upgrade.load import AIS_INSTANCE, KEY_FILE
from tests.upgrade.releases import Release

CONFIGURATION: Final = "/run/aisd.conf"
STATE_DIR: Final = f"{AIS_INSTANCE}/ais-state"


class Ais(OnRing):
    daemon = "unisono-aisd"
    hides_lost_state = True

    def __init__(self, hosts: Hosts, old: Release, new: Release) -> None:
        super().__init__(hosts, old, new)
        self._state_id = ""
        self._clients: dict[tuple[int, Release], str] = {}
        self._old_level = 0
        self._level_max = 0
        for n in NODES:
            hosts.path(n, AIS_INSTANCE).mkdir()
        self._configure(0)

    def _configure(self, level_max: int) -> None:
        self._level_max = level_max
        # The last daemon to stop has no majority, so its clients' locks wait for their leases. With
        # these tests' token timeout, the default lease is over two minutes.
        options = f"key_file: {KEY_FILE}", f"max_format_level: {level_max}", "lease_seconds: 30"
        text = "\n".join(["ais {", *options, "}\n"])
        for n in NODES:
            self.hosts.path(n, CONFIGURATION).write_text(text)

    def arguments(self, n: int) -> tuple[str, ...]:
        return "-f", "-c", CONFIGURATION, "--instance", AIS_INSTANCE

    def start_clients(self, release: Release) -> list[str]:
        return [self._start_client(n, release) for n in NODES]

    def _start_client(self, n: int, release: Release) -> str:
        name = self.hosts.start_client(n, release, "ais", progress=("written", "locked"))
        self._clients[n, release] = name
        return name

    @contextmanager
    def giving_up_clients(self, n: int) -> Iterator[tuple[str, ...]]:
        client = self._clients[n, self.old]
        with self.hosts.expendable(client):
            yield (client,)
        self._start_client(n, self.old)

    def _status(self, n: int) -> Any:
        return self.hosts.query(
            n, self.other_release(n), "ais", "status", "--instance", AIS_INSTANCE
        )

    def check_cluster(self) -> None:
        statuses = [self._status(n) for n in NODES]
        self._state_id = self._state_id or statuses[0]["ais"]["state_id"]
        for n, status in zip(NODES, statuses, strict=True):
            assert status["daemon"]["version"] == self.installed[n].version
            assert status["ais"]["state_id"] == self._state_id
            assert not status["ais"]["voters"]["missing"]
        level = min(status["ais"]["versions"]["supported_levels"][1] for status in statuses)
        self._old_level = self._old_level or level
        level = min(level, self._level_max or level)
        if any(status["ais"]["versions"]["format_level"] != level for status in statuses):
            self._wait_for_level(level)

    def _wait_for_level(self, level: int) -> None:
        self.hosts.wait(
            f"format level {level}",
            lambda: all(self._status(n)["ais"]["versions"]["format_level"] == level for n in NODES),
        )

    def prepare_rollback(self) -> None:
        self._configure(self._old_level)
        for n in NODES:
            self.hosts.reload(self.process(n))
        self._wait_for_level(self._old_level)
