"""TLS from the standard library, as a socket for the shared driver.

OpenSSL works on memory buffers. Given the descriptor, it would keep reading for as long as a peer
sent records without data, such as key updates, and so could hold the event loop.
"""

from __future__ import annotations

import base64
import os
import re
import socket
import ssl
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cached_property, lru_cache
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypedDict, cast

from unisono._base.errors import ConfigError, PermissionDenied, UsageError
from unisono._base.limits import KIB, MIB
from unisono._os.portable import SEND_FLAGS
from unisono._os.trusted_path import (
    Role,
    UntrustedPath,
    check_path,
    explain_distrust,
    is_read_only,
)
from unisono.store.wire.messages import Rejected
from unisono.store.wire.permissions import SINGLE_USE_URI

if TYPE_CHECKING:
    from unisono._base.ids import Buffer

ACCEPTED: Final = b"\x01"
"""The member's first byte. In TLS 1.3, a client's handshake ends before it has been verified."""
RENEWALS_PREFIX: Final = "renewals."
"""Starts the server name of a connection for renewals, which then does not wait behind a crowd."""
READ_BYTES: Final = 32 * KIB
RECORD_BYTES_MAX: Final = 16 * KIB
WRITE_BYTES: Final = 64 * KIB
_SIMPLE_HELLO_BYTES_MAX: Final = 4 * KIB
"""Twice the size of a ClientHello with a post-quantum key share."""
CREDENTIALS_BYTES_MAX: Final = MIB
_VALIDITY: Final = re.compile(rb"\x17\x0d\d{12}Z(?:\x17\x0d(\d{12}Z)|\x18\x0f)")
"""Two times in DER. The second one is captured if it is before 2050 (RFC 5280, section 4.1.2.5)."""


class _Certificate(TypedDict, total=False):
    """Some fields of the result of `getpeercert`."""

    subject: tuple[tuple[tuple[str, str], ...], ...]
    subjectAltName: tuple[tuple[str, str], ...]
    serialNumber: str
    notAfter: str


class TlsStream:
    """A `RawSocket`. Its methods raise BlockingIOError, or another OSError such as SSLError."""

    def __init__(
        self,
        stream: socket.socket,
        context: ssl.SSLContext,
        host: str | None,
        *,
        renews: bool = False,
    ) -> None:
        """Wrap a non-blocking socket. `host` is the name that was dialled, or None on a member."""
        self._stream = stream
        self.fileno, self.close = stream.fileno, stream.close
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.context = context
        name = host if context.check_hostname or host is None else name_authority(context) or None
        if renews and name and not context.check_hostname:
            name = RENEWALS_PREFIX + name
        self._tls = context.wrap_bio(self._incoming, self._outgoing, host is None, name)
        self._read = cast("Callable[[int, memoryview], int]", self._tls.read)
        """Given a buffer, it returns the size of one record. The stubs do not say so."""
        self._unsent: bytes | memoryview = b""
        self._accepted = 0
        """The size of the plaintext from which `_unsent` was made."""
        self.handshake_bytes = 0
        """How much `handshake` has read."""

    @property
    def is_write_blocked(self) -> bool:
        """Whether the last call was interrupted by a full socket rather than an empty one."""
        return bool(self._unsent)

    @cached_property
    def _certificate(self) -> _Certificate:
        return cast("_Certificate", self._tls.getpeercert() or {})

    @property
    def peer_name(self) -> str:
        """The common name in the peer's certificate, or else its serial number."""
        subject = self._certificate.get("subject")
        fields = dict(x for each in subject for x in each) if isinstance(subject, tuple) else {}
        return str(fields.get("commonName") or self._certificate.get("serialNumber"))

    @property
    def peer_serial(self) -> int:
        """The serial number of the peer's certificate."""
        return int(str(self._certificate["serialNumber"]), 16)

    @property
    def peer_expiry_ns(self) -> int:
        """When the peer's certificate expires, in nanoseconds since the Unix epoch."""
        return ssl.cert_time_to_seconds(str(self._certificate["notAfter"])) * 10**9

    @property
    def peer_uris(self) -> list[str]:
        """The URIs among the subject alternative names in the peer's certificate."""
        names = self._certificate.get("subjectAltName", ())
        return [value for kind, value in names if kind == "URI"]

    def handshake(self, bytes_max: float = inf) -> None:
        """Continue the handshake, and return if it is complete. The peer may send `bytes_max`."""
        self._flush()
        received = self._fill(memoryview(b""))
        self.handshake_bytes += received or 0
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            if received == 0:
                raise ConnectionError("the connection was closed during the handshake") from None
            if self.handshake_bytes >= bytes_max:
                raise ConnectionError(f"the handshake exceeds {bytes_max} bytes") from None
            self._flush()
            raise BlockingIOError from None
        except ssl.SSLError:
            with suppress(OSError):
                self._flush()  # the alert
            raise
        self._flush()

    def authenticate(self) -> Iterator[bool]:
        """Do a client's handshake, and yield `is_write_blocked` whenever it has to wait."""
        greeting = memoryview(bytearray(len(ACCEPTED)))
        is_verified = False
        try:
            yield from self._complete(self.handshake)
            is_verified = True
            yield from self._complete(lambda: self.recv_into(greeting))
        except ssl.SSLCertVerificationError as error:
            problem = f"cannot verify the member ({error.verify_message})"
            remedy = "the credentials may be those of another cluster, or of a removed key"
            raise PermissionDenied(f"{problem}: {remedy}") from error
        except ssl.SSLError as error:
            reason = (error.reason or str(error)).lower().replace("_", " ")
            if is_verified and reason.endswith(("certificate expired", "certificate revoked")):
                raise Rejected(f"the member refuses the credentials: {reason}") from error
            raise PermissionDenied(f"the TLS handshake failed: {reason}") from error
        if bytes(greeting) != ACCEPTED:
            raise ConnectionError("the connection was not accepted")

    def _complete(self, step: Callable[[], object]) -> Iterator[bool]:
        while True:
            with suppress(BlockingIOError):
                step()
                return
            yield self.is_write_blocked

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read data. Only a buffer of `READ_BYTES + RECORD_BYTES_MAX` leaves nothing behind.

        A larger one takes several reads of the socket, as long as they consist of large records.
        """
        count = total = 0
        while True:
            received = self._fill(buffer[count:])
            try:
                while count < len(buffer):
                    if not (size := self._read(len(buffer) - count, buffer[count:])):
                        return count
                    count += size
                    if not self._incoming.pending:  # the exception would cost more than a record
                        break
            except ssl.SSLWantReadError:
                if received != 0 and not count:
                    raise BlockingIOError from None
            total += READ_BYTES
            if received != READ_BYTES or total - count > RECORD_BYTES_MAX + KIB:
                return count
            if len(buffer) - count < READ_BYTES + RECORD_BYTES_MAX:
                return count

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, _flags: int, /) -> int:
        """Send the start of the first piece. After BlockingIOError, pass the same piece again."""
        if not self._unsent:
            self._accepted = self._tls.write(pieces[0][:WRITE_BYTES])
        self._flush()
        return self._accepted

    def _fill(self, spare: memoryview) -> int | None:
        """Pass one read to OpenSSL through `spare`. Return its size, or None if it would block.

        `recv` would allocate `READ_BYTES` and shrink them to fit, which fragments the heap.
        """
        if len(spare) < READ_BYTES:
            spare = memoryview(bytearray(READ_BYTES))
        try:
            return self._incoming.write(spare[: self._stream.recv_into(spare, READ_BYTES)])
        except BlockingIOError:
            return None

    def _flush(self) -> None:
        while self._unsent or self._outgoing.pending:
            unsent = self._unsent = self._unsent or self._outgoing.read()
            count = self._stream.send(unsent, SEND_FLAGS)
            self._unsent = memoryview(unsent)[count:] if count < len(unsent) else b""


def is_simple_hello(start: bytes, size: int) -> bool:
    """Return True if `size` bytes that begin with `start` are one small record with one message.

    See RFC 8446, sections 4 and 5.1.
    """
    record_end, message_end = 5 + int.from_bytes(start[3:5]), 9 + int.from_bytes(start[6:9])
    is_whole = record_end == message_end == size <= _SIMPLE_HELLO_BYTES_MAX
    return is_whole and start.startswith(b"\x16\x03")


def create_context(*, is_server: bool) -> ssl.SSLContext:
    """Return a context for the certificates of a cluster's own authority, without any loaded."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # the authority issues server certificates to members only
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    if ssl.OPENSSL_VERSION_INFO < (3, 5):  # later versions add a post-quantum exchange
        # This is as strong as the certificates. P-384, which some hosts prefer, is several times
        # as slow, so that a crowd of clients could not reconnect within its leases.
        context.set_ecdh_curve("prime256v1")
    if is_server:
        context.num_tickets = 0  # a resumed session would outlast its certificate
    return context


def name_authority(context: ssl.SSLContext) -> str:
    """Return the server name that stands for the cluster's authority in `context`, if any."""
    certificates = b"".join(context.get_ca_certs(binary_form=True))  # decoding them is slow
    match = re.search(rb"Unisono cluster ([0-9a-f]{16})", certificates)
    return f"{match[1].decode()}.unisono.invalid" if match else ""


def check_context(context: ssl.SSLContext) -> None:
    """Raise UsageError unless an application's own context authenticates the peer."""
    if not isinstance(context, ssl.SSLContext):
        raise UsageError(
            f"invalid credentials ({type(context).__name__}): expected a path or SSLContext"
        )
    if context.verify_mode is not ssl.CERT_REQUIRED:
        raise UsageError("the TLS context must verify its peer: set verify_mode=ssl.CERT_REQUIRED")


def load_credentials(path: str | os.PathLike[str]) -> ssl.SSLContext:
    """Return the context of a client. Raises ConfigError. This function blocks."""
    context = create_context(is_server=False)
    try:
        _check_credentials(Path(path))
        context.load_verify_locations(path)
        context.load_cert_chain(path, password="")  # never prompt
    except ssl.SSLError as error:
        remedy = "create it with `unisono auth credentials NAME`"
        raise ConfigError(f"{os.fspath(path)} is not a credentials file: {remedy}") from error
    except OSError as error:
        message = f"cannot read the credentials file {os.fspath(path)}: {error.strerror}"
        raise ConfigError(message) from error
    return context


def read_expiry(path: Path) -> float:
    """Return the Unix time by which a credentials file must be renewed, or inf. This blocks.

    The ssl module does not decode a client's own certificate, and clients do not load cryptography.
    """
    with suppress(OSError, ValueError):
        rest = read_credentials(path).partition(b"-----BEGIN CERTIFICATE-----")[2]
        certificate = base64.b64decode(rest.partition(b"-")[0])
        match = _VALIDITY.search(certificate)
        if match and match[1] and SINGLE_USE_URI.encode() not in certificate:
            return datetime.fromisoformat(
                f"20{match[1][:6].decode()}T{match[1][6:].decode()}"
            ).timestamp()
    return inf


def read_credentials(path: Path) -> bytes:
    """Return as much of a file as credentials can take. Raises OSError. This blocks."""
    with path.open("rb") as file:
        return file.read(CREDENTIALS_BYTES_MAX)


def _check_credentials(path: Path) -> None:
    check_path(path, Role.FILE, on_behalf=True)
    if path.stat().st_size > CREDENTIALS_BYTES_MAX:  # OpenSSL would search all of it
        raise ssl.SSLError
    if path.stat().st_mode & stat.S_IROTH and (problem := explain_distrust(path, Role.SECRET)):
        parents = {*path.absolute().parents, *path.resolve().parents}
        if all(each.stat().st_mode & stat.S_IXOTH for each in parents) and not is_read_only(path):
            raise UntrustedPath(problem)
        _warn_once(problem)  # Docker and Kubernetes mount secrets like this by default


@lru_cache(maxsize=16)
def _warn_once(problem: str) -> None:
    import logging

    logging.getLogger("unisono").warning("The credentials are not private: %s", problem)
