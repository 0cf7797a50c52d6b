"""Our private ring messages: that a node is one of ours, batches of clients, authkeys, reloads.

Interface:   group "unisono", version 1: hello (32 bytes), batch, held groups, keyring and reload
             (see keyring.py and reload.py).
Corosync:    none, this format is ours; Corosync drops the group silently (nobody joined it).
Invariants:  the sender's node id is never inside: the ring knows who sent a message.
"""

from collections.abc import Collection
from struct import Struct
from typing import Final

from unisono._base.errors import UsageError, WireError
from unisono._base.event import event
from unisono._base.ids import NodeId, Pid, RingId, RingSeq
from unisono._base.ipc_interface import Service
from unisono._base.limits import GROUP_NAME_BYTES_MAX, HELD_GROUPS_MAX
from unisono._base.ring_interface import Buffer
from unisono._base.wire.service.header import make_id

FIRST_ID: Final = make_id(Service.STREAM, 0)
"""The first byte of a message counts from here: no id is that of a service message."""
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
_HEADER: Final = Struct("<BBHI")
_HELLO: Final = Struct("<BBHIIIQII")
HEADER_BYTES: Final = 8
assert _HEADER.size == HEADER_BYTES
assert _HELLO.size == 32


@event
class SettingsHeld:
    """Fingerprints of settings: those that hold, those that may follow, and those of before."""

    active: int
    next: int = 0
    previous: int = 0


@event
class Hello:
    """The sender of this synchronisation is a Unisono daemon; `features` is for later versions."""

    ring: RingId
    settings: SettingsHeld
    features: int = 0


@event
class Batch:
    """A batch of the process `pid` for the group `name`; `batch` is a view, not looked into."""

    name: bytes
    pid: Pid
    batch: memoryview


def encode_hello(hello: Hello) -> bytes:
    """Hello, 32 bytes."""
    rep, seq = hello.ring
    held = hello.settings
    return _HELLO.pack(
        KIND_HELLO, VERSION, 0, held.next, rep, held.previous, seq, hello.features, held.active
    )


def batch_prefix(name: bytes, pid: int) -> bytes:
    """All that stands before the batch; UsageError for a name above 128 bytes."""
    if len(name) > GROUP_NAME_BYTES_MAX:
        raise UsageError(f"group name of {len(name)} bytes; use at most {GROUP_NAME_BYTES_MAX}")
    return _HEADER.pack(KIND_BATCH, VERSION, len(name), pid) + name


def encode_batch(name: bytes, pid: int, batch: Buffer) -> bytes:
    """A batch of the process `pid` for the group `name`."""
    return batch_prefix(name, pid) + batch


def encode_keyring(body: Buffer) -> bytes:
    """A message about authkeys."""
    return _HEADER.pack(KIND_KEYRING, VERSION, 0, 0) + body


def encode_reload(body: Buffer) -> bytes:
    """A message about a reload of the configuration."""
    return _HEADER.pack(KIND_RELOAD, VERSION, 0, 0) + body


def encode_held(names: Collection[bytes]) -> bytes:
    """The groups to which nobody should send at present, since members are behind."""
    parts = [part for name in names for part in (bytes((len(name),)), name)]
    return _HEADER.pack(KIND_HELD, VERSION, len(names), 0) + b"".join(parts)


def decode_held(message: memoryview) -> frozenset[bytes]:
    """Those groups. WireError."""
    names, at = set(), HEADER_BYTES
    count = _HEADER.unpack_from(message)[2] if len(message) >= HEADER_BYTES else HELD_GROUPS_MAX + 1
    if count > HELD_GROUPS_MAX or message[1] != VERSION:
        raise WireError(f"held groups in {len(message)} bytes")
    for _ in range(count):
        end = at + 1 + (message[at] if at < len(message) else 0)
        names.add(bytes(message[at + 1 : end]))
        at = end
    if at != len(message):
        raise WireError(f"{count} held groups in {len(message)} bytes")
    return frozenset(names)


def decode_hello(message: memoryview) -> Hello:
    """Hello. WireError."""
    if len(message) != _HELLO.size or message[1] != VERSION:
        raise WireError(f"hello of {len(message)} bytes")
    _, _, _, following, rep, previous, seq, features, active = _HELLO.unpack(message)
    held = SettingsHeld(active, following, previous)
    return Hello(RingId(NodeId(rep), RingSeq(seq)), held, features)


def decode_batch(message: memoryview) -> Batch:
    """A batch. WireError."""
    length = len(message)
    if length < HEADER_BYTES:
        raise WireError(f"batch of {length} bytes")
    _, version, name_bytes, pid = _HEADER.unpack_from(message)
    start = HEADER_BYTES + name_bytes
    if version != VERSION or name_bytes > GROUP_NAME_BYTES_MAX or start > length:
        raise WireError(f"batch of {length} bytes, version {version}, name of {name_bytes}")
    return Batch(bytes(message[HEADER_BYTES:start]), Pid(pid), message[start:])


def decode_body(message: memoryview) -> memoryview:
    """What wire.service.keyring or .reload reads; a view, not looked into. WireError."""
    if len(message) < HEADER_BYTES or message[1] != VERSION:
        raise WireError(f"extension message of {len(message)} bytes")
    return message[HEADER_BYTES:]
