"""Admission control: rate limits, validation, signature check and replay detection.

Cheap checks run first, and a rejected multicast request never causes a callback connection. Each
rejection carries a reason that an administrator can act on.
"""

import ipaddress
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Final, NamedTuple, TypeAlias

from unisono.fencing.core.access import Source
from unisono.fencing.core.auth import Key, KeyRing
from unisono.fencing.core.rates import RateLimiter
from unisono.fencing.core.replays import ActiveRequests, ReplayCache, RequestKey
from unisono.fencing.core.settings import Network
from unisono.fencing.limits import FENCING_RESERVE_HASH_RATE
from unisono.fencing.wire.protocol import (
    FAMILY_IPV4,
    FAMILY_IPV6,
    HASH_NAMES,
    Request,
    decode_request,
)

AddressValidator: TypeAlias = Callable[[Request, str], str]
"""Validates a request's callback address against its source; returns an error message or ""."""
_SIGNED: Final = "signed "
"""Prefix of the rate limit buckets for authenticated requests, which spoofing cannot drain."""
_FAMILIES: Final = {4: FAMILY_IPV4, 16: FAMILY_IPV6}


class DropReason(Enum):
    """The reason for dropping a request, as used in metrics."""

    RATE = "rate"
    MALFORMED = "malformed"
    ADDRESS = "address"
    SIGNATURE = "signature"
    REPLAYED = "replayed"
    REPEATED = "repeated"
    """A normal retransmission by the agent. It is counted but not logged."""
    BUSY = "busy"
    PROOF = "proof"
    CALLBACK = "callback"


class Admitted(NamedTuple):
    """A request that has passed admission control."""

    request: Request
    key: Key
    source: Source
    time: int
    """Arrival time on the monotonic clock, in nanoseconds."""

    @property
    def dedup_key(self) -> RequestKey:
        """The fields that stay the same when the agent retransmits the request."""
        return self.request.action, self.request.seqno, self.request.domain.lower()

    @property
    def endpoint(self) -> tuple[str, int]:
        """The address and port at which the agent awaits the callback."""
        return self.source.address, self.request.port


class Refused(NamedTuple):
    """A rejected request's drop reason and log message."""

    reason: DropReason
    text: str
    duplicate: Admitted | None = None
    """The request itself, if it was rejected only as a duplicate."""


class Rules(NamedTuple):
    """The admission rules of one listener."""

    keys: KeyRing
    hash_type_min: int
    validate: AddressValidator
    transport: str = ""
    """Prefix that separates the rate limits of transports, because UDP sources can be spoofed."""


class Admission:
    """Admission state shared by all listeners, so that a replay on another listener is detected."""

    __slots__ = ("active", "rates", "served", "reserve")

    def __init__(self, rates: RateLimiter, served: ReplayCache) -> None:
        self.rates = rates
        self.reserve = RateLimiter(FENCING_RESERVE_HASH_RATE)
        """Shared reserve for sources whose own limit is exhausted, possibly by a spoofer."""
        self.served = served
        self.active = ActiveRequests()

    def admit(self, data: bytes, source: str, rules: Rules, now: int) -> Admitted | Refused:
        """Admit or reject a request. The caller must end an admitted one with `active.end`."""
        bucket = rules.transport + source
        if not (self.rates.admit(bucket, now) or self.reserve.admit("", now, len(rules.keys))):
            return Refused(DropReason.RATE, "rate limit exceeded (see source_rate)")
        try:
            request = decode_request(data)
        except ValueError as error:
            return Refused(DropReason.MALFORMED, str(error))
        if request.has_dirty_padding:
            return Refused(DropReason.MALFORMED, "reserved bytes in the request are not zero")
        if validate := rules.validate(request, source):
            return Refused(DropReason.ADDRESS, validate)
        key = rules.keys.signer(data, rules.hash_type_min)
        if key is None:
            return Refused(DropReason.SIGNATURE, _signature_hint(request, rules))
        address = _callback_address(request, source)
        admitted = Admitted(request, key, Source(address, key.name), now)
        if request.hash_type and not self.served.add(request.action, request.digest):
            return Refused(DropReason.REPLAYED, "replay of a request that was already accepted")
        if not self.rates.admit(_SIGNED + bucket, now):
            return Refused(DropReason.RATE, "rate limit exceeded (see source_rate)")
        if not self.active.begin(admitted.dedup_key, admitted.endpoint, now):
            return Refused(DropReason.REPEATED, "duplicate of a request in progress", admitted)
        return admitted

    def penalize(self, source: str, rules: Rules, now: int) -> None:
        """Penalise a source that sent a signed request but failed the handshake."""
        self.rates.penalize(_SIGNED + rules.transport + source, now)


def _signature_hint(request: Request, rules: Rules) -> str:
    if request.hash_type < rules.hash_type_min:
        names = HASH_NAMES[request.hash_type], HASH_NAMES[rules.hash_type_min]
        return "request is signed with {}, but {} or stronger is required (see hash)".format(*names)
    return "signature does not match any key: compare the key files"


def _callback_address(request: Request, source: str) -> str:
    """Return the agent's address: the datagram's source, with one exception.

    For a link-scoped IPv6 group, the kernel sends fence_xvm's request from the link-local address,
    while the signed request names the global one.
    """
    if len(request.address) == 16 and source.startswith("fe80:"):
        return str(ipaddress.IPv6Address(request.address))
    return source


def validate_stream_request(request: Request, _source: str) -> str:
    """Return an error message if a request on a stream transport has a callback address."""
    is_empty = not (request.address or request.port or request.family)
    return "" if is_empty else "unexpected callback address: only multicast requests may have one"


def callback_validator(
    networks: Callable[[], Sequence[Network]], ports: Sequence[range]
) -> AddressValidator:
    """Return a validator that restricts multicast callbacks to the given networks and ports.

    `networks` is called for every request, because interfaces can appear and disappear.
    """

    def validate(request: Request, source: str) -> str:
        agent = ipaddress.ip_address(_callback_address(request, source).partition("%")[0])
        if request.address != agent.packed or request.family != _FAMILIES[len(agent.packed)]:
            return "callback address differs from the source address"
        if not any(request.port in port_range for port_range in ports):
            return f"callback port {request.port} is not allowed (see callback_ports)"
        network = next((subnet for subnet in networks() if agent in subnet), None)
        if network is None:
            return (
                f"callback address {agent} is outside the allowed networks (see callback_networks)"
            )
        if agent.is_loopback and not network.network_address.is_loopback:
            return f"callback address {agent} is a loopback address (see callback_networks)"
        if agent.is_multicast or agent.is_unspecified or _is_broadcast(agent, network):
            return f"callback address {agent} is not a unicast address"
        return ""

    return validate


def _is_broadcast(agent: ipaddress.IPv4Address | ipaddress.IPv6Address, network: Network) -> bool:
    has_broadcast = agent.version == 4 and network.num_addresses > 2
    return has_broadcast and agent in (network.broadcast_address, network.network_address)
