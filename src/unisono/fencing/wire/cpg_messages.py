"""Messages that fence_virtd's cpg backend exchanges between hosts.

They announce which host has which VM and forward requests to it. Encoders zero all padding. The
`owner` field must not be trusted: the process group identifies the real sender.

Corresponds to cpg-virt.c, cpg.c and virt.h in fence-agents' agents/virt/server.
"""

from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from unisono.fencing.wire.protocol import encode_name

HEADER_LAYOUT: Final = Struct("<3I4x")
"""Message type, sequence number and the requester's node ID."""
REQUEST_BODY_LAYOUT: Final = Struct("<128siII")
"""VM name, action, the agent's sequence number and result code."""
ANNOUNCEMENT_LAYOUT: Final = Struct("<65s65s2xIi")
"""VM name, UUID, owner's node ID and power state."""
OLD_ANNOUNCEMENT_LAYOUT: Final = Struct("<64s64sIi")
"""Layout of a VM announcement in fence-virt 1.0 and earlier."""
MESSAGE_BYTES: Final = 156
assert HEADER_LAYOUT.size + REQUEST_BODY_LAYOUT.size == MESSAGE_BYTES
assert HEADER_LAYOUT.size + ANNOUNCEMENT_LAYOUT.size == MESSAGE_BYTES
assert HEADER_LAYOUT.size + OLD_ANNOUNCEMENT_LAYOUT.size == 152

ALL_NODES: Final = 0xFFFF_FFFF
_REQUEST, _REPLY, _ANNOUNCEMENT = range(3)


class CpgRequest(NamedTuple):
    """A request for the host that has the VM or, if `requester` is set, the reply to one."""

    sequence: int
    """The requesting host's sequence number, which the reply repeats."""
    machine: str
    action: int
    seqno: int
    """The agent's sequence number; 0 for status and reboot."""
    result: int = 0
    requester: int = ALL_NODES
    """In a reply, the node ID of the host that sent the request."""

    @property
    def is_reply(self) -> bool:
        """Whether this message is a reply rather than a request."""
        return self.requester != ALL_NODES


class VmAnnouncement(NamedTuple):
    """Announces a VM on the sending host. `owner` is the node ID that the sender claims."""

    name: str
    uuid: str
    owner: int
    state: int


Message: TypeAlias = CpgRequest | VmAnnouncement


def encode_message(message: Message) -> bytes:
    """Encode a message in the 4.x format; raise ValueError if a name does not fit."""
    if isinstance(message, VmAnnouncement):
        names = encode_name(message.name, 64), encode_name(message.uuid, 64)
        body = ANNOUNCEMENT_LAYOUT.pack(*names, message.owner, message.state)
        return HEADER_LAYOUT.pack(_ANNOUNCEMENT, 0, ALL_NODES) + body
    machine = encode_name(message.machine, 127)
    body = REQUEST_BODY_LAYOUT.pack(machine, message.action, message.seqno, message.result)
    kind = _REPLY if message.is_reply else _REQUEST
    return HEADER_LAYOUT.pack(kind, message.sequence, message.requester) + body


def decode_message(data: bytes) -> Message:
    """Decode a message in the current or the old format; raise ValueError if it is malformed."""
    if len(data) not in (MESSAGE_BYTES, MESSAGE_BYTES - 4):
        raise ValueError(f"invalid cpg message length {len(data)}: expected {MESSAGE_BYTES} bytes")
    kind, sequence, requester = HEADER_LAYOUT.unpack_from(data)
    body = data[HEADER_LAYOUT.size :]
    if kind == _ANNOUNCEMENT:
        layout = ANNOUNCEMENT_LAYOUT if len(data) == MESSAGE_BYTES else OLD_ANNOUNCEMENT_LAYOUT
        name, uuid, owner, state = layout.unpack(body)
        return VmAnnouncement(_decode_name(name), _decode_name(uuid), owner, state)
    if kind > _ANNOUNCEMENT or len(data) != MESSAGE_BYTES:
        raise ValueError(f"invalid cpg message: type {kind} with a length of {len(data)} bytes")
    if (kind == _REPLY) is (requester == ALL_NODES):
        raise ValueError(
            f"invalid requester {requester:#x} for cpg message type {kind}: only replies have one"
        )
    machine, action, seqno, result = REQUEST_BODY_LAYOUT.unpack(body)
    return CpgRequest(sequence, _decode_name(machine), action, seqno, result, requester)


def _decode_name(field: bytes) -> str:
    """Decode a C string, ignoring the uninitialised bytes after the NUL."""
    return field.partition(b"\0")[0].decode("utf-8", "surrogateescape")
