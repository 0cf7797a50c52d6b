"""Sans-I/O state machine for the agent's side of a connection: handshake, then response.

No data from the peer is trusted until it has answered our challenge. A failed handshake or a
malformed response raises ValueError.

Corresponds to common/simple_auth.c, client/mcast.c and client/serial.c in fence-agents'
agents/virt.
"""

from __future__ import annotations

import os
from _operator import _compare_digest as compare_digest

from unisono.fencing.wire.protocol import (
    BLOCK_BYTES,
    EXPLANATION,
    EXPLANATION_BYTES_MAX,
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

    from unisono.fencing.agent.options import Options

MACHINES_MAX: Final = 65_536
"""Maximum number of VMs in a list response. fence_virt has no such limit."""
NOISE_BYTES_MAX: Final = 65_536
"""Maximum amount of unrelated data, such as a login prompt, before a serial response."""
AUTH_FAILED: Final = "Invalid response to challenge"


def error_message(error: Exception) -> str:
    """Return the error's message, without the errno prefix if it is an OSError."""
    return (isinstance(error, OSError) and error.strerror) or str(error)


def new_seqno() -> int:
    """Return a random sequence number, which hosts use to recognise retransmissions."""
    return int.from_bytes(os.urandom(4), "little")


def make_request(
    options: Options, seqno: int, address: bytes = b"", port: int = 0, family: int = 0
) -> Request:
    """Build the request that `options` describe, optionally with a callback address."""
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
    """The agent's side of a TCP or vsock connection. An `auth` of 0 skips the handshake."""

    __slots__ = (
        "_auth", "_buffer", "_challenge", "_key", "_steps", "host", "is_complete",
        "is_authenticated", "machines", "result", "explanation",
    )  # fmt: skip
    _may_warn = True

    def __init__(self, auth: int, key: bytes, challenge: bytes) -> None:
        self._auth = auth
        self._key = key
        self._challenge = challenge
        self._steps = [self._take_challenge_response, self._take_challenge] if auth else []
        self._steps.append(self._take_result)
        self._buffer = b""
        self.host = ""
        """IP address of the peer."""
        self.is_authenticated = auth == 0
        """True once the peer has answered our challenge, or if no handshake is required."""
        self.result = -1
        """Result code from the host, or -1 until it has arrived."""
        self.machines: list[tuple[str, str, bool]] = []
        """The (name, UUID, is running) entries of a list response."""
        self.explanation = ""
        self.is_complete = False

    def begin(self) -> bytes:
        """Return the bytes that open the handshake."""
        return self._challenge if self._auth else b""

    def receive(self, data: bytes) -> bytes:
        """Process received bytes and return the bytes to send in reply."""
        self._buffer += data
        reply = b""
        while not self.is_complete:
            before = len(self._buffer)
            reply += self._steps[0]()
            if len(self._buffer) == before:
                break
        return reply

    def _take(self, count: int) -> bytes:
        """Consume and return `count` bytes, or return b"" if fewer are buffered."""
        if len(self._buffer) < count:
            return b""
        taken, self._buffer = self._buffer[:count], self._buffer[count:]
        return taken

    def _take_challenge_response(self) -> bytes:
        if proof := self._take(BLOCK_BYTES):
            if not compare_digest(proof, answer_challenge(self._auth, self._key, self._challenge)):
                raise ValueError(AUTH_FAILED)
            self.is_authenticated = True
            del self._steps[0]
        return b""

    def _take_challenge(self) -> bytes:
        challenge = self._take(BLOCK_BYTES)
        if not challenge:
            return b""
        if challenge == self._challenge:  # reflection attack
            raise ValueError(AUTH_FAILED)
        del self._steps[0]
        return answer_challenge(self._auth, self._key, challenge)

    def _take_result(self) -> bytes:
        if result := self._take(1):
            self.result = result[0]
            self.is_complete = self.result not in (HOST_LIST, EXPLANATION)
            self._steps[0] = self._take_host if self.result == HOST_LIST else self._take_explanation
            if self.is_complete and self._may_warn:  # sent with the result, so never waited for
                line = self._buffer[:EXPLANATION_BYTES_MAX]
                self.explanation = line.decode(errors="replace").strip()
        return b""

    def _take_explanation(self) -> bytes:
        if line := self._take(self._buffer.find(b"\n") + 1):
            self.explanation = line.decode(errors="replace").strip()
            self.is_complete = True
        elif len(self._buffer) >= EXPLANATION_BYTES_MAX:
            raise ValueError(f"explanation is too long: more than {EXPLANATION_BYTES_MAX} bytes")
        return b""

    def _take_host(self) -> bytes:
        if record := self._take(HOST_BYTES):
            host = decode_host(record)
            self.is_complete = host == ("", "", False)
            if not self.is_complete:
                self.machines.append(host)
            if len(self.machines) > MACHINES_MAX:
                raise ValueError(f"VM list is too long: more than {MACHINES_MAX} entries")
        return b""


class SerialExchange(Exchange):
    """An exchange on a serial port or VM channel: no handshake, but a magic before the result."""

    __slots__ = ("_noise_bytes",)
    _may_warn = False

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
        self._buffer = noise[1 - len(SERIAL_MAGIC) :]  # keep a possible partial magic
        self._noise_bytes += len(noise) - len(self._buffer)
        if self._noise_bytes > NOISE_BYTES_MAX:
            raise ValueError(f"no response found in the first {NOISE_BYTES_MAX} bytes received")
        return b""
