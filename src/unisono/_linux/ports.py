"""UDP ports of this host, as the kernel lists them: looking takes no socket.

Interface:   /proc/net/udp and udp6 (proc(5)), net.ipv4.ip_unprivileged_port_start (ip(7)).
Invariants:  what cannot be read counts as free: whoever binds hears the truth.
"""

import socket
import sys
from pathlib import Path
from typing import Final

_TABLES: Final = {socket.AF_INET: Path("/proc/net/udp"), socket.AF_INET6: Path("/proc/net/udp6")}
_UNPRIVILEGED_START: Final = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
_STATUS: Final = Path("/proc/self/status")
_NET_BIND_SERVICE: Final = 1 << 10
_WORD_BYTES: Final = 4


def needs_privileges(port: int) -> bool:
    """Whether binding to the port takes CAP_NET_BIND_SERVICE, which this process lacks."""
    try:
        start = int(_UNPRIVILEGED_START.read_text())
        status = dict(line.split(":", 1) for line in _STATUS.read_text().splitlines())
        capabilities = int(status["CapEff"], 16)
    except (OSError, ValueError, KeyError):
        return False
    return port < start and not capabilities & _NET_BIND_SERVICE


def is_port_taken(address: str, port: int) -> bool:
    """Whether a socket is bound to the numeric address, or to all addresses, with this port."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    packed = socket.inet_pton(family, address.partition("%")[0])
    try:
        rows = _TABLES[family].read_text().splitlines()[1:]
    except OSError:
        return False
    taken = {tuple(row.split()[1].split(":")) for row in rows}
    hexadecimal = f"{port:04X}"
    return any((_as_listed(one), hexadecimal) in taken for one in (packed, bytes(len(packed))))


def _as_listed(packed: bytes) -> str:
    """Words of 32 bits, each as this machine's number."""
    words = range(0, len(packed), _WORD_BYTES)
    return "".join(
        f"{int.from_bytes(packed[at : at + _WORD_BYTES], sys.byteorder):08X}" for at in words
    )
