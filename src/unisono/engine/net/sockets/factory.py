"""Opening the unencrypted transports, udp and udpu. The driver opens ust and knet itself."""

import asyncio
from collections.abc import Callable
from typing import Final

from unisono._base.errors import ConfigError, UsageError
from unisono.engine.config.settings import LINKED, UDP, UDPU, Settings
from unisono.engine.net.sockets.interface import OnLog, Receive, Transport
from unisono.engine.net.sockets.udp import UdpTransport
from unisono.engine.net.sockets.udpu import UdpuTransport

PLAIN: Final[dict[str, Callable[..., Transport]]] = {UDPU: UdpuTransport, UDP: UdpTransport}


def open_transport(
    settings: Settings, receive: Receive, *, on_log: OnLog, loop: asyncio.AbstractEventLoop
) -> Transport:
    """Open the configured transport and start reading, or raise `ConfigError`."""
    kind = settings.transport.kind
    if kind in LINKED:
        raise UsageError(f"transport {kind} needs keys and cannot be opened as a plain transport")
    plain = PLAIN.get(kind)
    if plain is None:
        allowed = ", ".join((*LINKED, *PLAIN))
        raise ConfigError(f"invalid totem.transport {kind!r}: expected one of {allowed}")
    return plain(settings, receive, on_log=on_log, loop=loop)
