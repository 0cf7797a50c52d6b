"""Check whether a UDP port is available, by reading /proc instead of binding a socket.

If /proc cannot be read, the port is assumed to be available, and bind() reports any error later.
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
    """Return True if binding `port` requires CAP_NET_BIND_SERVICE and this process lacks it."""
    try:
        start = int(_UNPRIVILEGED_START.read_text())
        status = dict(line.split(":", 1) for line in _STATUS.read_text().splitlines())
        capabilities = int(status["CapEff"], 16)
    except (OSError, ValueError, KeyError):
        return False
    return port < start and not capabilities & _NET_BIND_SERVICE


def is_port_taken(address: str, port: int) -> bool:
    """Return True if a UDP socket is bound to `port` on `address` or on the wildcard address."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    packed = socket.inet_pton(family, address.partition("%")[0])
    try:
        rows = _TABLES[family].read_text().splitlines()[1:]
    except OSError:
        return False
    taken = {tuple(row.split()[1].split(":")) for row in rows}
    hexadecimal = f"{port:04X}"
    return any(
        (_format_address(candidate), hexadecimal) in taken
        for candidate in (packed, bytes(len(packed)))
    )


def _format_address(packed: bytes) -> str:
    """Format an address as /proc/net/udp does: as hexadecimal 32-bit words in host byte order."""
    words = range(0, len(packed), _WORD_BYTES)
    return "".join(
        f"{int.from_bytes(packed[offset : offset + _WORD_BYTES], sys.byteorder):08X}"
        for offset in words
    )
