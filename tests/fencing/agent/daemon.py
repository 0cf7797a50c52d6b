"""Runs unisono-fenced with the null backend on the loopback interface, without root."""

import signal
import socket
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import product
from pathlib import Path
from typing import NamedTuple

from tests.fencing.agent.host import GROUP, HANG_SECONDS, KEY
from tests.rigs.processes.programs import read_until, running
from unisono.fencing.wire.protocol import HASH_NAMES

PAIRS = tuple(product(HASH_NAMES, HASH_NAMES))


class Daemon(NamedTuple):
    """The key file and ports of a running daemon."""

    key: Path
    ports: dict[tuple[str, str], int]
    """The TCP and multicast port for each (hash, auth) pair."""


def reserve_port(stack: ExitStack) -> int:
    """Reserve a TCP and UDP port number until `stack` is closed.

    The sockets are bound but do not listen, so a server that sets SO_REUSEADDR can use the port,
    while the kernel assigns it to no other socket.
    """
    while True:
        tcp = stack.enter_context(socket.socket())
        udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        tcp.bind(("", 0))
        port: int = tcp.getsockname()[1]
        with suppress(OSError):  # the UDP port with this number is taken
            udp.bind((GROUP, port))
            for reserved in (tcp, udp):
                reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            return port


def configuration(daemon: Daemon) -> str:
    """Return a configuration with a TCP and a multicast listener for each pair."""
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
def running_daemon(
    directory: Path, pairs: Iterable[tuple[str, str]] = (("sha256", "sha256"),)
) -> Iterator[Daemon]:
    """Run a daemon with listeners for the given (hash, auth) pairs during the block."""
    with ExitStack() as stack:
        daemon = Daemon(directory / "key", {pair: reserve_port(stack) for pair in pairs})
        daemon.key.write_bytes(KEY)
        file = directory / "fence_virt.conf"
        file.write_text(configuration(daemon))
        for path in (daemon.key, file):
            path.chmod(0o600)
        arguments = ["-F", "-f", str(file), "-p", f"{directory}/pid", "--instance", str(directory)]
        program = running(
            "-m", "unisono.fencing.daemon", *arguments, fork=True, stderr=subprocess.PIPE, text=True
        )
        process = stack.enter_context(program)
        read_until(process.stderr, "Serving")
        yield daemon
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=HANG_SECONDS)
