"""Messages between fence_virtd's hosts (backend cpg): who has which machine, and who serves it.

Interface:   `encode_message`, `decode_message`; little-endian, as the hosts' processors.
Corosync:    fence-agents agents/virt/server/cpg-virt.c, cpg.c, virt.h.
Invariants:  what is encoded has no byte that was not set.
Must not:    trust an owner that a message names: the process group says who has sent it.
"""

from struct import Struct
from typing import Final, NamedTuple, TypeAlias

HEADER_LAYOUT: Final = Struct("<3I4x")
"""kind, sequence number, node id of who has asked"""
ORDER_LAYOUT: Final = Struct("<128siII")
"""machine, action, sequence number of the agent's request, result"""
STORE_LAYOUT: Final = Struct("<65s65s2xIi")
"""name, UUID, owner, state"""
OLD_STORE_LAYOUT: Final = Struct("<64s64sIi")
"""The same in fence-virt up to 1.0."""
MESSAGE_BYTES: Final = 156
assert HEADER_LAYOUT.size + ORDER_LAYOUT.size == MESSAGE_BYTES
assert HEADER_LAYOUT.size + STORE_LAYOUT.size == MESSAGE_BYTES
assert HEADER_LAYOUT.size + OLD_STORE_LAYOUT.size == 152

EVERYBODY: Final = 0xFFFF_FFFF
_ASK, _REPLY, _STORE = range(3)


class Order(NamedTuple):
    """A request for whoever has the machine; with `requester`, the reply to one."""

    number: int
    """Of the sender's requests, from 1 on."""
    machine: str
    action: int
    seqno: int
    """Of the agent's request; 0 for status and reboot."""
    result: int = 0
    requester: int = EVERYBODY
    """Node id of who has asked."""

    @property
    def is_reply(self) -> bool:
        """Whether it answers."""
        return self.requester != EVERYBODY


class Store(NamedTuple):
    """A machine that the sender has; `owner` is what it says of itself."""

    name: str
    uuid: str
    owner: int
    state: int


Message: TypeAlias = Order | Store


def encode_message(message: Message) -> bytes:
    """The message of 4.x. ValueError when a name does not fit."""
    if isinstance(message, Store):
        names = _encode_name(message.name, 64), _encode_name(message.uuid, 64)
        body = STORE_LAYOUT.pack(*names, message.owner, message.state)
        return HEADER_LAYOUT.pack(_STORE, 0, EVERYBODY) + body
    machine = _encode_name(message.machine, 127)
    body = ORDER_LAYOUT.pack(machine, message.action, message.seqno, message.result)
    kind = _REPLY if message.is_reply else _ASK
    return HEADER_LAYOUT.pack(kind, message.number, message.requester) + body


def decode_message(data: bytes) -> Message:
    """Any message; ValueError if it cannot be one."""
    if len(data) not in (MESSAGE_BYTES, MESSAGE_BYTES - 4):
        raise ValueError(f"a message between hosts has {MESSAGE_BYTES} bytes, not {len(data)}")
    kind, number, requester = HEADER_LAYOUT.unpack_from(data)
    body = data[HEADER_LAYOUT.size :]
    if kind == _STORE:
        layout = STORE_LAYOUT if len(data) == MESSAGE_BYTES else OLD_STORE_LAYOUT
        name, uuid, owner, state = layout.unpack(body)
        return Store(_decode_name(name), _decode_name(uuid), owner, state)
    if kind > _STORE or len(data) != MESSAGE_BYTES:
        raise ValueError(f"there is no message of kind {kind} with {len(data)} bytes")
    if (kind == _REPLY) is (requester == EVERYBODY):
        raise ValueError("a reply without a target, or a request with one")
    machine, action, seqno, result = ORDER_LAYOUT.unpack(body)
    return Order(number, _decode_name(machine), action, seqno, result, requester)


def _encode_name(name: str, bytes_max: int) -> bytes:
    data = name.encode("utf-8", "surrogateescape")
    if len(data) > bytes_max or 0 in data:
        raise ValueError(f"{name!r}: at most {bytes_max} bytes, none of them 0")
    return data


def _decode_name(field: bytes) -> str:
    """What the senders did not set follows the first NUL."""
    return field.partition(b"\0")[0].decode("utf-8", "surrogateescape")
