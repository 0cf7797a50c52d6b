"""One connection between agent and host: who is there proves that it has the key, then answers.

Interface:   bytes in, bytes to send back out; the result and the list of machines as they arrive.
Corosync:    fence-agents agents/virt/common/simple_auth.c, client/mcast.c, client/serial.c.
Invariants:  nothing that a peer sends counts before it has answered our challenge; ValueError for
             whoever cannot, and for every answer that cannot be one.
Must not:    sockets, clocks.
"""

from __future__ import annotations

import os
from _operator import _compare_digest as compare_digest

from unisono._fencing.wire.protocol import (
    BLOCK_BYTES,
    FLAG_UUID,
    HOST_BYTES,
    HOST_LIST,
    RANDOM_BYTES,
    SERIAL_MAGIC,
    Request,
    answer_challenge,
    decode_host,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Final

    from unisono._fencing.agent.options import Options

MACHINES_MAX: Final = 65_536
"""Machines in a list (ours)."""
NOISE_BYTES_MAX: Final = 65_536
"""What may precede an answer on a serial port (ours): a login prompt, say."""
BAD_PROOF: Final = "Invalid response to challenge"


def reason_of(error: Exception) -> str:
    """What went wrong, in the system's words if it was the system."""
    return (isinstance(error, OSError) and error.strerror) or str(error)


def new_seqno() -> int:
    """A number by which hosts know repetitions of one request."""
    return int.from_bytes(os.urandom(4), "little")


def make_request(
    options: Options, seqno: int, address: bytes = b"", port: int = 0, family: int = 0
) -> Request:
    """What the options ask for, with the address to call back if there is one."""
    return Request(
        options.action,
        options.plug,
        hash_type=options.hash,
        flags=FLAG_UUID if options.use_uuid else 0,
        address=address,
        port=port,
        random=os.urandom(RANDOM_BYTES) if options.hash else bytes(RANDOM_BYTES),
        seqno=seqno,
        family=family,
    )


class Exchange:
    """The agent's side of a TCP or vsock connection; `auth` 0 is without proof."""

    __slots__ = (
        "_auth", "_buffer", "_challenge", "_key", "_steps", "host", "is_complete",
        "is_proven", "machines", "result",
    )  # fmt: skip

    def __init__(self, auth: int, key: bytes, challenge: bytes) -> None:
        self._auth = auth
        self._key = key
        self._challenge = challenge
        self._steps = [self._take_proof, self._take_challenge] if auth else []
        self._steps.append(self._take_result)
        self._buffer = b""
        self.host = ""
        """The peer's address."""
        self.is_proven = auth == 0
        """Whether the peer has shown that it has the key, if it needs to."""
        self.result = -1
        """Of the protocol's numbers; -1 until there is one."""
        self.machines: list[tuple[str, str, bool]] = []
        """Name, UUID and whether it runs, of each machine in a list."""
        self.is_complete = False

    def begin(self) -> bytes:
        """What the agent sends first."""
        return self._challenge if self._auth else b""

    def receive(self, data: bytes) -> bytes:
        """Take what has arrived; what to send back."""
        self._buffer += data
        reply = b""
        while not self.is_complete:
            before = len(self._buffer)
            reply += self._steps[0]()
            if len(self._buffer) == before:
                break
        return reply

    def _take(self, count: int) -> bytes:
        """The next `count` bytes; none until all are there."""
        if len(self._buffer) < count:
            return b""
        taken, self._buffer = self._buffer[:count], self._buffer[count:]
        return taken

    def _take_proof(self) -> bytes:
        if proof := self._take(BLOCK_BYTES):
            if not compare_digest(proof, answer_challenge(self._auth, self._key, self._challenge)):
                raise ValueError(BAD_PROOF)
            self.is_proven = True
            del self._steps[0]
        return b""

    def _take_challenge(self) -> bytes:
        challenge = self._take(BLOCK_BYTES)
        if not challenge:
            return b""
        if challenge == self._challenge:  # it would be told how to answer ours
            raise ValueError(BAD_PROOF)
        del self._steps[0]
        return answer_challenge(self._auth, self._key, challenge)

    def _take_result(self) -> bytes:
        if result := self._take(1):
            self.result = result[0]
            self.is_complete = self.result != HOST_LIST
            self._steps[0] = self._take_host
        return b""

    def _take_host(self) -> bytes:
        if record := self._take(HOST_BYTES):
            host = decode_host(record)
            self.is_complete = host == ("", "", False)
            if not self.is_complete:
                self.machines.append(host)
            if len(self.machines) > MACHINES_MAX:
                raise ValueError(f"a list of more than {MACHINES_MAX} machines")
        return b""


class SerialExchange(Exchange):
    """The same on a serial port or VM channel: no proof, a magic number before the result."""

    __slots__ = ("_noise_bytes",)

    def __init__(self) -> None:
        super().__init__(0, b"", b"")
        self._steps.insert(0, self._take_magic)
        self._noise_bytes = 0

    def _take_magic(self) -> bytes:
        noise, magic, rest = self._buffer.partition(SERIAL_MAGIC)
        if magic:
            self._buffer = rest
            del self._steps[0]
            return b""
        self._buffer = noise[1 - len(SERIAL_MAGIC) :]  # it may have begun
        self._noise_bytes += len(noise) - len(self._buffer)
        if self._noise_bytes > NOISE_BYTES_MAX:
            raise ValueError(f"no answer among the first {NOISE_BYTES_MAX} bytes")
        return b""
