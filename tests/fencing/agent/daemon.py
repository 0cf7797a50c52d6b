"""unisono-fenced with machines that it pretends, on the loopback interface: no root needed."""

import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.fencing.agent.host import KEY
from unisono._fencing.wire.protocol import HASH_NAMES

PAIRS = tuple(product(HASH_NAMES, HASH_NAMES))
DAEMON = Path(sys.executable).with_name("unisono-fenced")


class Daemon(NamedTuple):
    """What a test needs of it."""

    key: Path
    ports: dict[tuple[str, str], int]
    """By hash and auth; the same ports for TCP and for multicast."""


def free_ports(count: int) -> list[int]:
    """Ports that nobody uses."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def configuration(daemon: Daemon) -> str:
    """Two listeners for each pair."""
    names, sections = [], []
    for number, ((signature, auth), port) in enumerate(daemon.ports.items()):
        options = f'key_file = "{daemon.key}"; port = "{port}"; hash = "{signature}"; '
        options += f'auth = "{auth}";'
        names += [f"t{number}", f"m{number}"]
        sections.append(f'tcp = "t{number}" {{ {options} }}')
        options += ' interface = "lo"; callback_networks = "127.0.0.0/8";'
        sections.append(f'multicast = "m{number}" {{ {options} }}')
    listeners = ",".join(names)
    return (
        f'fence_virtd {{ listener = "{listeners}"; backend = "null"; insecure = "yes"; }}\n'
        f"listeners {{ {' '.join(sections)} }}\n"
        'backends { null { machines = "vm1, vm2, vm3"; } }'
    )


@contextmanager
def running_daemon(directory: Path) -> Iterator[Daemon]:
    """One that serves, for as long as the block lasts."""
    daemon = Daemon(directory / "key", dict(zip(PAIRS, free_ports(len(PAIRS)), strict=True)))
    daemon.key.write_bytes(KEY)
    file = directory / "fence_virt.conf"
    file.write_text(configuration(daemon))
    for path in (daemon.key, file):
        path.chmod(0o600)
    argv = [DAEMON, "-F", "-f", file, "-p", directory / "pid", "--instance", directory]
    process = subprocess.Popen(argv, stderr=subprocess.PIPE, text=True)
    assert process.stderr is not None
    lines = []
    for line in process.stderr:
        lines.append(line)
        if "Serving" in line:
            break
    else:
        pytest.fail("".join(lines))
    try:
        yield daemon
    finally:
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=10)
