"""How the secure transport is put together: machine, keys and sockets."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from unisono._base.config.settings import Settings
from unisono._base.ids import Nanos, NodeId
from unisono._engine.net.links.link_config import link_config_of
from unisono._engine.net.sockets.interface import OnLog, Receive
from unisono._engine.net.sockets.linked import LinkedTransport
from unisono._engine.net.ust.context import Context
from unisono._engine.net.ust.events import KeyReceived, LeftOut, SessionEstablished
from unisono._engine.net.ust.machine import SecureTransport

Told: TypeAlias = Callable[[SessionEstablished | KeyReceived], None]
"""Takes what concerns keys."""


@dataclass(frozen=True, slots=True)
class SecureOwner:
    """What the secure transport needs besides: keys, and who hears what it finds out."""

    context: Context
    gone: Callable[[NodeId], None]
    """Hears of a node with which there can be no ring."""
    told: Told
    """Takes what concerns keys."""
    on_failure: Callable[[Exception], None]
    """Hears of an error that the machine could not foresee; the transport is closed then."""
    clock: Callable[[], int] = time.monotonic_ns


def open_secure_transport(
    settings: Settings,
    receive: Receive,
    *,
    on_log: OnLog,
    loop: asyncio.AbstractEventLoop,
    owner: SecureOwner,
) -> LinkedTransport:
    """Open it and start to read; ConfigError when that cannot be done."""
    transport = LinkedTransport(
        settings,
        receive,
        on_log=on_log,
        loop=loop,
        machine=SecureTransport(link_config_of(settings), owner.context, Nanos(owner.clock())),
        gone=owner.gone,
        on_failure=owner.on_failure,
        clock=owner.clock,
    )
    connect(transport, owner.gone, owner.told)
    return transport


def connect(transport: LinkedTransport, gone: Callable[[NodeId], None], told: Told) -> None:
    """Let the effects that only the secure transport has reach who is concerned."""

    def on_session(effect: SessionEstablished) -> None:
        if effect.is_new_life:  # the connection led to the former one
            transport.watch(effect.node, is_present=False)
        transport.watch(effect.node, is_present=True)
        told(effect)

    transport.register_handler(on_session, SessionEstablished)
    transport.register_handler(told, KeyReceived)
    transport.register_handler(lambda effect: gone(effect.node), LeftOut)
