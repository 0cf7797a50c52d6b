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

from unisono._engine.net.links.events import Paused
from unisono._engine.net.links.link_config import LinkConfig
from unisono._engine.net.ust.context import Context, Keyring
from unisono._engine.net.ust.events import KeyReceived, KeysChanged, LeftOut, SessionEstablished
from unisono._engine.net.ust.machine import SecureTransport
from unisono._engine.net.ust.sender_keys import CIPHERS
from unisono.testing._simulator import trace
from unisono.testing._simulator.linked_node import LinkedNode
from unisono.testing._simulator.recording_cipher import RecordingCipher
from unisono.testing._simulator.secure_options import CLUSTER, SecureOptions, SimulatedKeys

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
        return tuple(each for each in (self.active, self.next, self.previous) if each)


class SecureNode(LinkedNode):
    """A simulated node whose daemon uses the secure transport."""

    link_options: SecureOptions
    addresses: SimulatedKeys
    keys = Keys()
    """The keys installed on the node, which a running daemon may not have loaded yet."""
    _context: Context
    _recording: RecordingCipher
    _image: tuple[SecureTransport, Context] | None
    """The transport state saved by the last `snapshot`."""

    def _more_handlers(self) -> dict[type, Callable[[Any], None]]:
        return {
            LeftOut: self._peer_gone,
            SessionEstablished: self._nothing,
            KeyReceived: self._nothing,
        }

    # -- lifecycle ---------------------------------------------------------------------------------

    def _make_machine(
        self, who: trace.Process, plan: LinkConfig, random: Random
    ) -> SecureTransport:
        """Create the transport with the currently installed keys."""
        book, clock = self.world.trace, self.world.scheduler
        recording = self._recording = RecordingCipher(
            who, book, lambda: clock.now, random, CIPHERS[self.link_options.cipher]
        )
        self._image = None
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
        machine = SecureTransport(plan, self._context, self._clock.now)
        self._tell_keys(who)
        return machine

    def _keyring(self) -> Keyring:
        keys, find = self.keys, self.addresses.keys
        return Keyring(
            find(keys.active),
            find(keys.next) if keys.next else None,
            find(keys.previous) if keys.previous else None,
        )

    def _tell_keys(self, who: trace.Process) -> None:
        book, numbers = self.world.trace, self.keys.numbers
        if book.subscribers(trace.Secret):
            for what, key in self.addresses.secrets(numbers):
                book.emit(trace.Secret(who, what, key))
        kids = frozenset(self.addresses.keys(number).kid for number in numbers)
        book.emit(trace.KeysHeld(self._now, who, kids))

    def set_keys(self, keys: Keys, *, live: bool) -> None:
        """Install keys for the next start and, with `live`, load them into the running daemon."""
        self.keys = keys
        if live and self.machine is not None and not self.paused:
            ring, held = self._keyring(), self._context.keyring
            held.active, held.next, held.previous = ring.active, ring.next, ring.previous
            self._tell_keys(self.who)
            self.ask(KeysChanged())

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> None:
        """Save a copy of the transport's state."""
        if self.machine is not None:
            self._image = self._copy((self.machine, self._context))

    def roll_back(self, *, noticed: bool) -> None:
        """Restore the transport's state from the snapshot. The entropy stream is not rewound."""
        if self.machine is None or self.paused or self._image is None:
            return
        self.machine, self._context = self._copy(self._image)
        self._recording.forget()
        self.world.trace.emit(trace.RolledBack(self._now, self.who, noticed))
        if noticed:
            self.ask(Paused())
        self._clock_changed()

    def _copy(self, image: Any) -> Any:
        """Return a deep copy that shares the ciphers and the `RecordingCipher` with the original."""
        memo: dict[int, Any] = {}
        level: list[object] = [image]
        seen: set[int] = set()
        while level:
            fresh = [each for each in level if id(each) not in seen and not isinstance(each, type)]
            seen.update(map(id, fresh))
            memo.update((id(each), each) for each in fresh if isinstance(each, _SHARED))
            level = gc.get_referents(*(each for each in fresh if not _leads_out(each)))
        return deepcopy(image, memo)

    # -- input -------------------------------------------------------------------------------------

    def _begin_read(self) -> None:
        self._recording.opened.clear()

    def _seal_of(self, datagram: bytes) -> bytes:
        return self._recording.seal_of(datagram)


def _leads_out(each: object) -> bool:
    return isinstance(each, RecordingCipher | partial) or callable(each)
