"""The CMAP ring message, with which a node announces its configuration version.

The layout follows `req_exec_cmap_mcast` and `req_exec_cmap_mcast_item` in Corosync's exec/cmap.c.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.limits import CMAP_VALUE_BYTES_MAX
from unisono.engine.ipc_interface import Service
from unisono.engine.wire.service import header
from unisono.engine.wire.service.header import make_id

MCAST: Final = make_id(Service.CMAP, 0)
REASON_SYNC: Final = 0
REASON_NEW_CONFIG_VERSION: Final = 1
CONFIG_VERSION_KEY: Final = b"totem.config_version"
TYPE_ABSENT: Final = 0
TYPE_UINT64: Final = 8

_MCAST: Final = Struct("<i4xi4xB7xB7x16x")
_ITEM: Final = Struct("<H6x256sB7xQ")
_U64: Final = Struct("<Q")
_KEY_BYTES: Final = 256
assert _MCAST.size == 48
assert _ITEM.size == 280


@event
class Item:
    """A key and its value. If the key is not set, `kind` is 0 and `value` is empty."""

    key: bytes
    kind: int
    value: bytes


@event
class Mcast:
    """The keys that a node announces, and the reason for the announcement."""

    reason: int
    items: list[Item]


def encode_mcast(message: Mcast) -> bytes:
    """Encode a CMAP announcement, aligning each item to 8 bytes."""
    items = b"".join([_encode_item(item) for item in message.items])
    size = _MCAST.size + len(items)
    return _MCAST.pack(MCAST, size, message.reason, len(message.items)) + items


def decode_mcast(message: memoryview) -> Mcast:
    """Decode a CMAP announcement, including any unknown keys."""
    header.check(message, _MCAST.size)
    _, _, reason, count = _MCAST.unpack_from(message)
    items: list[Item] = []
    offset = _MCAST.size
    for _ in range(count):
        if offset + _ITEM.size > len(message):
            raise WireError(f"truncated CMAP message: expected {count} items, got {len(items)}")
        key_bytes, key, kind, value_bytes = _ITEM.unpack_from(message, offset)
        offset += _ITEM.size
        end = offset + value_bytes
        if key_bytes > _KEY_BYTES or value_bytes > CMAP_VALUE_BYTES_MAX or end > len(message):
            raise WireError(
                f"CMAP item is truncated or too large: key of {key_bytes} bytes, value of "
                f"{value_bytes} bytes"
            )
        items.append(Item(key[:key_bytes], kind, bytes(message[offset:end])))
        offset = end + -end % 8
    return Mcast(reason, items)


def encode_config_version(version: int, reason: int) -> bytes:
    """Encode an announcement of `totem.config_version`. Version 0 means that it is not set."""
    value = _U64.pack(version) if version else b""
    kind = TYPE_UINT64 if version else TYPE_ABSENT
    return encode_mcast(Mcast(reason, [Item(CONFIG_VERSION_KEY, kind, value)]))


def config_version(items: Sequence[Item]) -> int | None:
    """Return the announced configuration version: 0 if unset, or None if `items` omits the key."""
    for item in items:
        if item.key == CONFIG_VERSION_KEY:
            if item.kind == TYPE_UINT64 and len(item.value) == _U64.size:
                return int(_U64.unpack(item.value)[0])
            return 0
    return None


def _encode_item(item: Item) -> bytes:
    head = _ITEM.pack(len(item.key), item.key, item.kind, len(item.value))
    return head + item.value + bytes(-len(item.value) % 8)
