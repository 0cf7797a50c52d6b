"""Unisono's own ring messages: hello, batches, held groups, key rotation and reload.

They are sent to the Totem group "unisono", which Corosync never joins and therefore ignores. They
do not contain the sender's node ID, because the ring reports it.
"""

from collections.abc import Collection
from struct import Struct
from struct import error as StructError
from typing import Final

from unisono._base.errors import UsageError, WireError
from unisono._base.event import event
from unisono._base.ids import Buffer, NodeId, Pid, RingId, RingSeq
from unisono._base.limits import GROUP_NAME_BYTES_MAX, HELD_GROUPS_MAX
from unisono.engine.ipc_interface import Service
from unisono.engine.wire.announcement import (
    THIS_NODE,
    Announcement,
    decode_announcement,
    encode_announcement,
)
from unisono.engine.wire.service.header import make_id

FIRST_ID: Final = make_id(Service.STREAM, 0)
"""Offset added to a message's kind to give an ID that cannot clash with a service message's."""
KIND_HELLO: Final = 1
KIND_BATCH: Final = 2
KIND_KEYRING: Final = 3
KIND_RELOAD: Final = 4
KIND_HELD: Final = 5
HELLO: Final = FIRST_ID + KIND_HELLO
BATCH: Final = FIRST_ID + KIND_BATCH
KEYRING: Final = FIRST_ID + KIND_KEYRING
RELOAD: Final = FIRST_ID + KIND_RELOAD
HELD: Final = FIRST_ID + KIND_HELD
VERSION: Final = 1
"""The second byte of every message: the ring level that introduced its layout."""
_HEADER: Final = Struct("<BBHI")
_HELLO: Final = Struct("<BB2xIIIQ4xI")
HEADER_BYTES: Final = 8
assert _HEADER.size == HEADER_BYTES
assert _HELLO.size == 32


@event
class SettingsFingerprints:
    """Fingerprints of a node's active, pending and previous cluster-wide settings."""

    active: int
    next: int = 0
    previous: int = 0


@event
class Hello:
    """A Unisono daemon's first message in a synchronisation, sent before the level is known.

    A later release may append fields.
    """

    ring: RingId
    settings: SettingsFingerprints
    announcement: Announcement = THIS_NODE


def encode_hello(hello: Hello) -> bytes:
    rep, seq = hello.ring
    settings = hello.settings
    head = _HELLO.pack(
        KIND_HELLO, VERSION, settings.next, rep, settings.previous, seq, settings.active
    )
    return head + encode_announcement(hello.announcement)


def encode_batch(name: bytes, pid: int, batch: Buffer) -> bytes:
    """Return a batch behind its header and its group's name.

    Raises:
        UsageError: If the name exceeds 128 bytes.
    """
    if len(name) > GROUP_NAME_BYTES_MAX:
        raise UsageError(f"group name too long: {len(name)} bytes (maximum {GROUP_NAME_BYTES_MAX})")
    return _HEADER.pack(KIND_BATCH, VERSION, len(name), pid) + name + batch


def encode_keyring(body: Buffer) -> bytes:
    """Wrap a key rotation message in an extension header."""
    return _HEADER.pack(KIND_KEYRING, VERSION, 0, 0) + body


def encode_reload(body: Buffer) -> bytes:
    """Wrap a configuration reload message in an extension header."""
    return _HEADER.pack(KIND_RELOAD, VERSION, 0, 0) + body


def encode_held(names: Collection[bytes]) -> bytes:
    """Encode the names of the groups whose senders should wait for lagging members."""
    parts = [part for name in names for part in (bytes((len(name),)), name)]
    return _HEADER.pack(KIND_HELD, VERSION, len(names), 0) + b"".join(parts)


def decode_held(message: memoryview) -> frozenset[bytes]:
    """Return the group names in a message built by `encode_held`."""
    names, offset = set(), HEADER_BYTES
    count = _HEADER.unpack_from(message)[2] if len(message) >= HEADER_BYTES else HELD_GROUPS_MAX + 1
    if count > HELD_GROUPS_MAX or message[1] != VERSION:
        raise WireError(f"held-groups message of {len(message)} bytes has an invalid header")
    for _ in range(count):
        end = offset + 1 + (message[offset] if offset < len(message) else 0)
        names.add(bytes(message[offset + 1 : end]))
        offset = end
    if offset != len(message):
        raise WireError(
            f"held-groups message of {len(message)} bytes does not match its count of {count}"
        )
    return frozenset(names)


def decode_hello(message: memoryview) -> Hello:
    if len(message) < _HELLO.size or message[1] != VERSION:
        raise WireError(
            f"invalid hello of {len(message)} bytes: expected at least {_HELLO.size} bytes and "
            f"version {VERSION}"
        )
    _, _, pending, rep, previous, seq, active = _HELLO.unpack_from(message)
    settings = SettingsFingerprints(active, pending, previous)
    theirs = decode_announcement(message, _HELLO.size)
    return Hello(RingId(NodeId(rep), RingSeq(seq)), settings, theirs)


def decode_batch(message: memoryview) -> tuple[bytes, Pid, memoryview]:
    """Return the group's name, the sender and an unvalidated view of the batch."""
    try:
        _, version, name_bytes, pid = _HEADER.unpack_from(message)
    except StructError:
        raise WireError(f"batch message too short: {len(message)} bytes (minimum {HEADER_BYTES})")
    start = HEADER_BYTES + name_bytes
    if version != VERSION or name_bytes > GROUP_NAME_BYTES_MAX or start > len(message):
        raise WireError(
            f"invalid header in batch message of {len(message)} bytes: version {version}, name "
            f"length {name_bytes}"
        )
    return message[HEADER_BYTES:start].tobytes(), pid, message[start:]


def decode_body(message: memoryview) -> memoryview:
    """Check the extension header of a keyring or reload message and return a view of its body."""
    if len(message) < HEADER_BYTES or message[1] != VERSION:
        raise WireError(
            f"invalid extension message of {len(message)} bytes: expected a version {VERSION} "
            "header"
        )
    return message[HEADER_BYTES:]
