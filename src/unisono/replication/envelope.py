"""A checksum that ties each message to the process that sent it.

Any client of the daemon can join a replica's group. If such a process echoed or garbled a message,
the result could pass for another replica's report. The checksum makes it malformed instead. It is
not authentication, and does not stop deliberate forgery.
"""

from struct import Struct
from typing import Final
from zlib import crc32

from unisono._base.limits import KIB
from unisono.replication.protocol.configuration import ProcessId

CHECKSUM_BYTES: Final = 4
COVERED_BYTES: Final = 16 * KIB
"""The length of the prefix that is checked. Larger messages are bulk data from a known sender."""
SEALED_HELLO: Final = b"\0unisono: this log is sealed"
"""The end of the message that a member with a key sends in the clear whenever a process joins."""
_SENDER: Final = Struct("<II")


def _checksum(message: bytes | memoryview, sender: ProcessId) -> bytes:
    checksum = crc32(message[:COVERED_BYTES], crc32(_SENDER.pack(*sender)))
    return checksum.to_bytes(CHECKSUM_BYTES, "little")


def wrap(message: bytes, sender: ProcessId) -> bytes:
    """Return the payload in which `sender` multicasts a message."""
    return _checksum(message, sender) + message


def unwrap(payload: bytes, sender: ProcessId) -> memoryview | None:
    """Return the message in a payload, or None if `sender` did not wrap it."""
    message = memoryview(payload)[CHECKSUM_BYTES:]
    return message if payload[:CHECKSUM_BYTES] == _checksum(message, sender) else None
