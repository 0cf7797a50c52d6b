"""Assembly of the secure transport from its state machine, keys and sockets."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from unisono._base.ids import Nanos, NodeId
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import Settings
from unisono.engine.net.links.link_config import make_link_config
from unisono.engine.net.sockets.interface import OnLog, Receive
from unisono.engine.net.sockets.linked import LinkedTransport
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeyReceived, SessionEstablished
from unisono.engine.net.ust.machine import SecureTransport

OnKeyEvent: TypeAlias = Callable[[SessionEstablished | KeyReceived], None]
"""A callback for the events that key rotation needs."""


@dataclass(frozen=True, slots=True)
class SecureOwner:
    """The keys, clock and callbacks that the secure transport needs from its owner."""

    context: Context
    on_peer_gone: Callable[[NodeId], None]
    """Called with a node that has exited."""
    on_key_event: OnKeyEvent
    """Called with the events that key rotation needs."""
    on_failure: Callable[[Exception], None]
    """Called with any unexpected exception, after the transport has been closed."""
    clock: Callable[[], int] = time.monotonic_ns


def open_secure_transport(
    settings: Settings,
    receive: Receive,
    *,
    on_log: OnLog,
    loop: asyncio.AbstractEventLoop,
    owner: SecureOwner,
) -> LinkedTransport:
    """Open the secure transport and start reading, or raise `ConfigError`."""
    machine = SecureTransport(make_link_config(settings), owner.context, Nanos(owner.clock()))
    transport = LinkedTransport(
        settings,
        receive,
        on_log=on_log,
        loop=loop,
        machine=machine,
        on_peer_gone=owner.on_peer_gone,
        on_failure=owner.on_failure,
        clock=owner.clock,
    )

    def check_port(entry: Log) -> None:
        if entry.event is LogEvent.LINK_DOWN and machine.is_silent(NodeId(entry.a)):
            transport.check_port(NodeId(entry.a), entry.b)

    transport.register_handler(check_port, Log)
    connect(transport, owner.on_key_event)
    return transport


def connect(transport: LinkedTransport, on_key_event: OnKeyEvent) -> None:
    """Register handlers for the effects that are specific to the secure transport."""
    transport.register_handler(on_key_event, SessionEstablished)
    transport.register_handler(on_key_event, KeyReceived)
