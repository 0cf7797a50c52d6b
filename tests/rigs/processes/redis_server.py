"""A Redis server, which is the reference for the adapters."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.rigs.processes.downloads import find_redis
from tests.rigs.processes.programs import free_ports, running, wait_until


@contextmanager
def redis_server() -> Iterator[str]:
    """Run an empty Redis on loopback, without persistence, and return its URL."""
    (port,) = free_ports(1)

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with TemporaryDirectory() as directory:
        log, options = Path(directory, "log"), ["--bind", "127.0.0.1", "--port", port, "--save", ""]
        with running(*find_redis(), *options, cwd=directory, log=log) as server:
            wait_until(is_listening, process=server, log=log)
            yield f"redis://127.0.0.1:{port}"
