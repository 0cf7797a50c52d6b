"""Requests, signatures, challenges, results and lists of machines, as fence_virt 4.x sends them.

Interface:   encode_x and decode_x in pairs; `is_signed` and `answer_challenge` for the shared key.
Invariants:  what is encoded has no byte that was not set; comparisons take constant time.
Must not:    import more than struct and one hash: the agent loads this for each request, and
             typing or hashlib alone would take half as long as Python's own start.
"""

from __future__ import annotations

from _operator import _compare_digest as compare_digest
from struct import Struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Final

REQUEST_LAYOUT: Final = Struct("<4B64s28sH6sII64s")
"""action, hash type, address length, flags, domain, address, port, random, sequence number,
address family, digest"""
HOST_LAYOUT: Final = Struct("<64s64sBx")
"""name, UUID, state"""
SERIAL_REQUEST_LAYOUT: Final = Struct("<4s2B64sI")
"""magic, action, flags, domain, sequence number"""
REQUEST_BYTES: Final = 176
BLOCK_BYTES: Final = 64
"""A challenge, an answer to one, and a digest, whichever hash is used."""
HOST_BYTES: Final = 130
SERIAL_REQUEST_BYTES: Final = 74
SERIAL_RESPONSE_BYTES: Final = 5
assert REQUEST_LAYOUT.size == REQUEST_BYTES
assert HOST_LAYOUT.size == HOST_BYTES
assert SERIAL_REQUEST_LAYOUT.size == SERIAL_REQUEST_BYTES

NAME_BYTES_MAX: Final = 63
"""Of a machine's name or UUID: a NUL follows."""
RANDOM_BYTES: Final = 6
KEY_BYTES_MAX: Final = 4096
"""Of a key file: what lies behind them is not part of the key."""
SERIAL_MAGIC: Final = b"abba"
HOSTS_END: Final = bytes(HOST_BYTES)

NULL, OFF, REBOOT, ON, STATUS, DEVSTATUS, HOSTLIST, METADATA, VALIDATEALL = range(9)
"""Actions; the last two do not reach the network."""
SUCCESS, FAIL, STATUS_OFF, DENIED, HOST_LIST = 0, 1, 2, 3, 253
"""Results; records of machines follow HOST_LIST."""

FLAG_UUID: Final = 1
"""The domain is a UUID; daemons find out by themselves."""
FAMILY_IPV4: Final = 2
FAMILY_IPV6: Final = 10
HASH_NAMES: Final = ("none", "sha1", "sha256", "sha512")
_DIGEST_BYTES: Final = (0, 20, 32, 64)
_HASH_MODULES: Final = (
    ("sha1", ("_sha1", "hashlib")),
    ("sha256", ("_sha256", "_sha2", "hashlib")),
    ("sha512", ("_sha512", "_sha2", "hashlib")),
)
"""Where a hash is found, the quickest to load first: CPython up to 3.11, later ones, all others."""
_hashes: Final[dict[int, Callable[[bytes], Any]]] = {}
_RUNNING: Final = 1
"""State of a machine that runs, of libvirt's virDomainState."""


class Request:
    """What an agent asks for; `unused` says that a byte which has to be zero is not."""

    __slots__ = (
        "action", "hash_type", "flags", "domain", "address", "port", "random", "seqno", "family",
        "digest", "unused",
    )  # fmt: skip

    def __init__(
        self,
        action: int,
        domain: str = "",
        *,
        hash_type: int = 0,
        flags: int = 0,
        address: bytes = b"",
        port: int = 0,
        random: bytes = bytes(RANDOM_BYTES),
        seqno: int = 0,
        family: int = 0,
        digest: bytes = bytes(BLOCK_BYTES),
        unused: bool = False,
    ) -> None:
        self.action = action
        self.hash_type = hash_type
        self.flags = flags
        self.domain = domain
        self.address = address
        self.port = port
        self.random = random
        self.seqno = seqno
        self.family = family
        self.digest = digest
        self.unused = unused


def encode_request(request: Request, key: bytes) -> bytes:
    """The datagram, signed with `key` unless the request's hash type is 0."""
    if len(request.address) not in (0, 4, 16) or len(request.random) != RANDOM_BYTES:
        raise ValueError("an address has 0, 4 or 16 bytes, the random part 6")
    data = REQUEST_LAYOUT.pack(
        request.action,
        request.hash_type,
        len(request.address),
        request.flags,
        _encode_name(request.domain),
        request.address,
        request.port,
        request.random,
        request.seqno,
        request.family,
        b"",
    )
    if request.hash_type == 0:
        return data
    return data[:-BLOCK_BYTES] + _keyed_hash(request.hash_type, key, data)


def decode_request(data: bytes) -> Request:
    """The request in a datagram, signed or not; ValueError if it cannot be one."""
    if len(data) != REQUEST_BYTES:
        raise ValueError(f"a request has {REQUEST_BYTES} bytes, not {len(data)}")
    (
        action, hash_type, address_bytes, flags, name, address, port, random, seqno, family, digest,
    ) = REQUEST_LAYOUT.unpack(data)  # fmt: skip
    if hash_type >= len(HASH_NAMES) or address_bytes not in (0, 4, 16):
        raise ValueError(f"hash type {hash_type} with an address of {address_bytes} bytes")
    domain, rest = _decode_name(name)
    unused = rest + address[address_bytes:] + digest[_DIGEST_BYTES[hash_type] :]
    return Request(
        action,
        domain,
        hash_type=hash_type,
        flags=flags,
        address=address[:address_bytes],
        port=port,
        random=random,
        seqno=seqno,
        family=family,
        digest=digest,
        unused=flags & ~FLAG_UUID != 0 or any(unused),
    )


def is_signed(
    data: bytes,
    key: bytes,
    hash_type_min: int,
    begin: Callable[[int, bytes], Any] | None = None,
) -> bool:
    """Whether `key` signed a request with the hash that is wanted or a stronger one.

    `begin` takes the place of `begin_hash`.
    """
    if len(data) != REQUEST_BYTES or not hash_type_min <= data[1] < len(HASH_NAMES):
        return False
    if data[1] == 0:
        return True
    unsigned = data[:-BLOCK_BYTES] + bytes(BLOCK_BYTES)
    return bool(key) and compare_digest(
        _keyed_hash(data[1], key, unsigned, begin or begin_hash), bytes(data[-BLOCK_BYTES:])
    )


def answer_challenge(hash_type: int, key: bytes, challenge: bytes) -> bytes:
    """The 64 bytes that only somebody with the key can answer."""
    if len(challenge) != BLOCK_BYTES:
        raise ValueError(f"a challenge has {BLOCK_BYTES} bytes, not {len(challenge)}")
    return _keyed_hash(hash_type, key, challenge)


def encode_host(name: str, uuid: str, state: int) -> bytes:
    """One record of a list of machines; `state` 1 is on, all others are off."""
    if not name and not uuid:
        raise ValueError("a record without name and UUID would end the list")
    return HOST_LAYOUT.pack(_encode_name(name), _encode_name(uuid), state)


def decode_host(data: bytes) -> tuple[str, str, bool]:
    """Name, UUID and whether the machine runs; two empty texts end the list."""
    if len(data) != HOST_BYTES:
        raise ValueError(f"a record of a machine has {HOST_BYTES} bytes, not {len(data)}")
    name, uuid, state = HOST_LAYOUT.unpack(data)
    # fence_virtd leaves the last byte of both texts as it was in memory.
    return (
        _decode_name(name[:NAME_BYTES_MAX])[0],
        _decode_name(uuid[:NAME_BYTES_MAX])[0],
        state == _RUNNING,
    )


def encode_serial_request(request: Request) -> bytes:
    """The request on a serial port or VM channel, which knows no key."""
    return SERIAL_REQUEST_LAYOUT.pack(
        SERIAL_MAGIC, request.action, request.flags, _encode_name(request.domain), request.seqno
    )


def decode_serial_request(data: bytes) -> Request:
    """The request that begins with the magic; ValueError if it cannot be one."""
    if len(data) != SERIAL_REQUEST_BYTES or not data.startswith(SERIAL_MAGIC):
        raise ValueError(
            f"a serial request has {SERIAL_REQUEST_BYTES} bytes, {SERIAL_MAGIC!r} first"
        )
    _, action, flags, name, seqno = SERIAL_REQUEST_LAYOUT.unpack(data)
    domain, rest = _decode_name(name)
    unused = flags & ~FLAG_UUID != 0 or any(rest)
    return Request(action, domain, flags=flags, seqno=seqno, unused=unused)


def encode_serial_response(result: int) -> bytes:
    """The answer on a serial port or VM channel; records of machines may follow it."""
    return SERIAL_MAGIC + bytes((result,))


def _encode_name(name: str) -> bytes:
    """The bytes of a name or UUID; Struct fills them up with zeros."""
    data = name.encode("utf-8", "surrogateescape")
    if len(data) > NAME_BYTES_MAX or 0 in data:
        raise ValueError(
            f"{name!r}: a machine's name has 1 to {NAME_BYTES_MAX} bytes, none of them 0"
        )
    return data


def _decode_name(field: bytes) -> tuple[str, bytes]:
    """The text before the first NUL, and what lies behind it."""
    name, _, rest = field.partition(b"\0")
    return name.decode("utf-8", "surrogateescape"), rest


def begin_hash(hash_type: int, key: bytes) -> Any:
    """A hash that has taken the key: most of the work, which a copy of it saves."""
    if not 0 < hash_type < len(HASH_NAMES):
        raise ValueError(f"there is no hash type {hash_type}")
    if hash_type not in _hashes:
        _hashes[hash_type] = _load_hash(*_HASH_MODULES[hash_type - 1])
    return _hashes[hash_type](key[:KEY_BYTES_MAX])


def _keyed_hash(
    hash_type: int, key: bytes, data: bytes, begin: Callable[[int, bytes], Any] = begin_hash
) -> bytes:
    """H(key, data), filled up to 64 bytes with zeros."""
    begun = begin(hash_type, key)
    begun.update(data)
    digest: bytes = begun.digest()
    return digest.ljust(BLOCK_BYTES, b"\0")


def _load_hash(name: str, modules: tuple[str, ...]) -> Callable[[bytes], Any]:
    """The constructor of a hash from the first of the modules that this Python has."""
    for module in modules[:-1]:
        try:
            return getattr(__import__(module), name)  # type: ignore[no-any-return]  # by its name
        except ImportError:
            continue
    return getattr(__import__(modules[-1]), name)  # type: ignore[no-any-return]  # by its name
