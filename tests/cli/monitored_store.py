"""Durable standalone members that serve TLS clients and /metrics."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.rigs.processes.members import SECONDS_MAX, Member, command, member
from tests.store.embedded.cluster import unique_addresses
from unisono import blocking


def eventually(attempt: Callable[[], Any]) -> Any:
    """Return the first true result."""
    deadline = time.monotonic() + SECONDS_MAX
    while not (result := attempt()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return result


class Store:
    def __init__(self, directory: Path, size: int) -> None:
        addresses = unique_addresses(2 * size)
        self.peers, self.served = addresses[:size], addresses[size:]
        self.directory = directory
        self.members: list[Member] = []
        self.url = "tls://" + ",".join(self.served)

    def connect(self) -> blocking.Cluster:
        """Return the client `billing` of the first member."""
        url, credentials = f"tls://{self.served[0]}", self.directory / "billing.pem"
        return blocking.connect(url, credentials=credentials, timeout=SECONDS_MAX, lease=60)

    def scrape(self) -> str:
        """Return the first member's metrics. On a busy host, it may drop a request as too slow."""

        def attempt() -> tuple[int, str] | None:
            with suppress(ConnectionError):
                return self.members[0].probe("/metrics")
            return None

        status, page = eventually(attempt)
        assert status == 200, page
        return page

    @property
    def options(self) -> list[str]:
        """The options of a command that may read only the names in `public/`."""
        credentials = f"--credentials={self.directory}/monitor.pem"
        return [f"--url={self.url}", credentials, f"--timeout={SECONDS_MAX}"]


@contextmanager
def run_store(directory: Path, size: int) -> Iterator[Store]:
    store = Store(directory, size)
    for line in ("keygen", "credentials billing", "credentials monitor --read public/"):
        command("auth", *line.split(), "-k", "key", cwd=directory).check_returncode()
    with ExitStack() as stack:
        for index, (peer, served) in enumerate(zip(store.peers, store.served, strict=True)):
            line = f"--listen {peer} --peers {','.join(store.peers)} --serve {served} "
            line += f"--key-file key --data-dir data{index} --probe 127.0.0.1:0"
            store.members.append(stack.enter_context(member(*line.split(), cwd=directory)))
        with store.connect() as client:
            client.ready()
            eventually(lambda: len(client.admin.store_status().voters) == size)
        yield store
