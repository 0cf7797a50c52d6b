"""Connecting to a member for the blocking driver."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeAlias

from unisono.replicated._client.remote.dial import (
    BackgroundCall,
    BaseDialer,
    PlainStream,
    Steps,
)

if TYPE_CHECKING:
    from unisono._os.watched_socket import RawSocket


class Dialer(BaseDialer):
    """Dials real sockets."""


Dial: TypeAlias = Dialer | Callable[[str], socket.socket]


def start_dial(
    dial: Dial, address: str, turn: int, opened: list[socket.socket], *, renews: bool
) -> Steps[RawSocket]:
    """Return the steps of connecting, whether with a `Dialer` or with a function that blocks."""
    if isinstance(dial, Dialer):
        return (yield from dial.connect(address, turn, opened, renews=renews))
    yield from BackgroundCall(lambda: opened.append(dial(address))).wait()
    opened[-1].setblocking(False)
    return PlainStream(opened[-1])
