"""Durable standalone members that serve TLS clients and /metrics."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.rigs.processes.members import SECONDS_MAX, MemberCluster
from tests.rigs.processes.programs import wait_until
from unisono import blocking


class MonitoredStore(MemberCluster):
    def __init__(self, directory: Path, size: int) -> None:
        super().__init__(directory, size, "--probe", "127.0.0.1:0", fork=True)
        self._billing = self.issue("billing")
        monitor = self.issue("monitor", "--read", "public/")
        self.options = [f"--url={self.url}", f"--credentials={monitor}", f"--timeout={SECONDS_MAX}"]
        """The options of a command that may read only the names in `public/`."""

    def connect(self) -> blocking.Cluster:
        """Return the client `billing` of the first member."""
        url, credentials = f"tls://{self.tls[0]}", self._billing
        return blocking.connect(url, credentials=credentials, timeout=SECONDS_MAX, lease=60)

    def scrape(self) -> str:
        """Return the first member's metrics. On a busy host, it may drop a request as too slow."""

        def attempt() -> tuple[int, str] | None:
            with suppress(ConnectionError):
                return self.members[0].probe("/metrics")
            return None

        status, page = wait_until(attempt)
        assert status == 200, page
        return page


@contextmanager
def run_store(directory: Path, size: int) -> Iterator[MonitoredStore]:
    with MonitoredStore(directory, size) as store:
        for number in store.numbers:
            store.start(number)
        with store.connect() as client:
            client.ready()
            wait_until(lambda: len(client.admin.store_status().voters) == size)
        yield store
