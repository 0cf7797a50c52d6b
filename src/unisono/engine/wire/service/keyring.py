"""Ring messages for authkey rotation: operator commands and each node's key state.

These are the bodies of Unisono's keyring extension messages. They contain only fingerprints, never
key material. The install, use and remove steps are modelled on Serf's keyring.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import Buffer
from unisono._base.limits import KEYS_RETIRED_MAX

KID_BYTES: Final = 4
_COMMAND: Final = Struct("<B3x4s")
_KEY_STATE: Final = Struct("<BBHI4s4s4s")
assert _COMMAND.size == 8
assert _KEY_STATE.size == 20
_KIND_KEY_STATE: Final = 64
_HAS_NEXT: Final = 1
_HAS_PREVIOUS: Final = 2
_NO_KID: Final = bytes(KID_BYTES)


class KeyAction(IntEnum):
    """A step of a key rotation, applied on all nodes."""

    INSTALL = 1
    """Store the key as the next key and start accepting it."""
    USE = 2
    """Make the next key active, while still accepting the previous one."""
    REMOVE = 3
    """Stop accepting the key permanently."""


@event
class KeyCommand:
    """A command to apply an action to the key with fingerprint `kid`."""

    action: KeyAction
    kid: bytes


@event
class KeyState:
    """The fingerprints of the keys that the sender has stored on disk."""

    serial: int
    """A counter that increases with each report from a daemon, so that stale ones are ignored."""
    active: bytes
    next: bytes | None
    previous: bytes | None
    retired: tuple[bytes, ...]

    @property
    def accepted(self) -> tuple[bytes, ...]:
        """The fingerprints of the keys that the node accepts in handshakes."""
        return tuple(kid for kid in (self.active, self.next, self.previous) if kid is not None)


def encode_key_command(message: KeyCommand) -> bytes:
    return _COMMAND.pack(message.action, message.kid)


def encode_key_state(state: KeyState) -> bytes:
    flags = _HAS_NEXT * (state.next is not None) | _HAS_PREVIOUS * (state.previous is not None)
    kids = state.active, state.next or _NO_KID, state.previous or _NO_KID
    head = _KEY_STATE.pack(_KIND_KEY_STATE, flags, len(state.retired), state.serial, *kids)
    return head + b"".join(state.retired)


def decode_keyring(body: Buffer) -> KeyCommand | KeyState:
    """Decode the body of a keyring message, or raise WireError."""
    if len(body) == _COMMAND.size:
        number, kid = _COMMAND.unpack(body)
        if number not in KeyAction.__members__.values():
            raise WireError(f"unknown key action {number}: expected 1 to 3")
        return KeyCommand(KeyAction(number), kid)
    if len(body) < _KEY_STATE.size or body[0] != _KIND_KEY_STATE:
        raise WireError(
            f"keyring message of {len(body)} bytes is neither a command nor a key state"
        )
    _, flags, count, serial, active, next_kid, previous = _KEY_STATE.unpack_from(body)
    rest = bytes(body[_KEY_STATE.size :])
    if count > KEYS_RETIRED_MAX or len(rest) != count * KID_BYTES:
        raise WireError(
            f"invalid count of retired keys ({count}) in keyring message of {len(body)} bytes"
        )
    return KeyState(
        serial,
        active,
        next_kid if flags & _HAS_NEXT else None,
        previous if flags & _HAS_PREVIOUS else None,
        tuple(rest[offset : offset + KID_BYTES] for offset in range(0, len(rest), KID_BYTES)),
    )
