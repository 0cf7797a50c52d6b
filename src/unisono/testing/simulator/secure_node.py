"""A simulated node that uses the secure transport (`ust`).

It supports key changes and snapshots, and reports every key and encryption to the checkers.
"""

import gc
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from unisono.engine.net.links.events import Paused
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.ust.context import (
    Context,
    KeyReceived,
    Keyring,
    KeysChanged,
    SessionEstablished,
)
from unisono.engine.net.ust.machine import SecureTransport
from unisono.engine.net.ust.sender_keys import CIPHERS
from unisono.engine.ring_interface import KeyringView
from unisono.testing.simulator import trace
from unisono.testing.simulator.linked_node import LinkedNode
from unisono.testing.simulator.recording_cipher import RecordingCipher
from unisono.testing.simulator.secure_options import CLUSTER, SecureOptions, SimulatedKeys

_SHARED: Final = (AESGCM, ChaCha20Poly1305)
"""Stateless cipher types that cannot be deep-copied, and are shared between snapshots instead."""


@dataclass(frozen=True, slots=True)
class Keys:
    """A node's authkeys, by number (0 for none). Only `active` initiates handshakes."""

    active: int = 1
    next: int = 0
    previous: int = 0

    @property
    def numbers(self) -> tuple[int, ...]:
        """The numbers of all installed keys."""
        return tuple(item for item in (self.active, self.next, self.previous) if item)


class SecureNode(LinkedNode):
    """A simulated node whose daemon uses the secure transport."""

    link_options: SecureOptions
    addresses: SimulatedKeys
    keys = Keys()
    """The keys installed on the node, which a running daemon may not have loaded yet."""
    _context: Context
    _recording: RecordingCipher
    _snapshot: tuple[SecureTransport, Context] | None
    """The transport state saved by the last `snapshot`."""

    def _extra_handlers(self) -> dict[type, Callable[[Any], None]]:
        return {
            SessionEstablished: self._ignore,
            KeyReceived: self._ignore,
            KeyringView: self._ignore,
        }

    # -- lifecycle ---------------------------------------------------------------------------------

    def _create_transport(
        self, process: trace.Process, plan: LinkConfig, random: Random
    ) -> SecureTransport:
        """Create the transport with the currently installed keys."""
        event_trace, clock = self.world.trace, self.world.scheduler
        recording = self._recording = RecordingCipher(
            process, event_trace, lambda: clock.now, random, CIPHERS[self.link_options.cipher]
        )
        self._snapshot = None
        self._context = Context(
            self.node,
            CLUSTER,
            self._keyring(),
            recording.cipher,
            recording.entropy,
            random.randbytes(16),
            static_keys=self.addresses.static_keys(self.node)
            if self.link_options.has_node_keys
            else {},
        )
        transport = SecureTransport(plan, self._context, self._clock.now)
        self._report_keys(process)
        return transport

    def _keyring(self) -> Keyring:
        keys, find = self.keys, self.addresses.keys
        return Keyring(
            find(keys.active),
            find(keys.next) if keys.next else None,
            find(keys.previous) if keys.previous else None,
        )

    def _report_keys(self, process: trace.Process) -> None:
        event_trace, numbers = self.world.trace, self.keys.numbers
        if event_trace.subscribers(trace.Secret):
            for description, key in self.addresses.secrets(numbers):
                event_trace.emit(trace.Secret(process, description, key))
        kids = frozenset(self.addresses.keys(number).kid for number in numbers)
        event_trace.emit(trace.KeysHeld(self._now, process, kids))

    def set_keys(self, keys: Keys, *, live: bool) -> None:
        """Install keys for the next start and, with `live`, load them into the running daemon."""
        self.keys = keys
        if live and self.transport is not None and not self.paused:
            ring, held = self._keyring(), self._context.keyring
            held.active, held.next, held.previous = ring.active, ring.next, ring.previous
            self._report_keys(self.process)
            self.submit_to_transport(KeysChanged())

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> None:
        """Save a copy of the transport's state."""
        if self.transport is not None:
            self._snapshot = self._copy((self.transport, self._context))

    def roll_back(self, *, noticed: bool) -> None:
        """Restore the transport's state from the snapshot. The entropy stream is not rewound."""
        if self.transport is None or self.paused or self._snapshot is None:
            return
        self.transport, self._context = self._copy(self._snapshot)
        self._recording.reset_attribution()
        self.world.trace.emit(trace.RolledBack(self._now, self.process, noticed))
        if noticed:
            self.submit_to_transport(Paused())
        self._clock_changed()

    def _copy(self, state: Any) -> Any:
        """Return a deep copy that shares all cipher objects with the original."""
        memo: dict[int, Any] = {}
        level: list[object] = [state]
        seen: set[int] = set()
        while level:
            unseen = [item for item in level if id(item) not in seen and not isinstance(item, type)]
            seen.update(map(id, unseen))
            memo.update((id(item), item) for item in unseen if isinstance(item, _SHARED))
            level = gc.get_referents(*(item for item in unseen if not _is_external(item)))
        return deepcopy(state, memo)

    # -- input -------------------------------------------------------------------------------------

    def _begin_read(self) -> None:
        self._recording.decrypted.clear()

    def _seal_of(self, datagram: bytes) -> bytes:
        return self._recording.seal_of(datagram)


def _is_external(item: object) -> bool:
    return isinstance(item, RecordingCipher | partial) or callable(item)
