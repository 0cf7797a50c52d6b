"""Admission: what a request has to pass before anybody does anything for it.

Interface:   `Admission.admit`; `callback_fault` and `stream_fault` say what is wrong with the
             address in a request that came by multicast, or over a connection.
Invariants:  the cheapest check is first, and a request that is refused costs no connection; what is
             refused has a reason that an administrator can act on.
"""

import ipaddress
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Final, NamedTuple, TypeAlias

from unisono._fencing.core.access import Source
from unisono._fencing.core.proof import Key, KeyRing
from unisono._fencing.core.rates import SourceRates
from unisono._fencing.core.replays import CurrentRequests, Repeated, ServedRequests
from unisono._fencing.core.settings import Network
from unisono._fencing.limits import FENCING_SPARE_HASHES
from unisono._fencing.wire.protocol import (
    FAMILY_IPV4,
    FAMILY_IPV6,
    HASH_NAMES,
    Request,
    decode_request,
)

Fault: TypeAlias = Callable[[Request, str], str]
"""What is wrong with the address in a request from this source; empty: nothing."""
_SIGNED: Final = "signed "
"""What an agent has certainly sent itself is counted apart from what only has its address."""
_FAMILIES: Final = {4: FAMILY_IPV4, 16: FAMILY_IPV6}


class Why(Enum):
    """Why a request was dropped."""

    RATE = "rate"
    MALFORMED = "malformed"
    ADDRESS = "address"
    SIGNATURE = "signature"
    REPLAYED = "replayed"
    REPEATED = "repeated"
    """An agent's usual repetition: nothing to log."""
    BUSY = "busy"
    PROOF = "proof"
    CALLBACK = "callback"


class Admitted(NamedTuple):
    """A request that may be served."""

    request: Request
    key: Key
    source: Source
    time: int
    """When it came."""

    @property
    def repeated(self) -> Repeated:
        """What an agent keeps when it sends the request again."""
        return self.request.action, self.request.seqno, self.request.domain.lower()


class Refused(NamedTuple):
    """Why, and in words."""

    why: Why
    text: str
    repeated: Admitted | None = None
    """The request, if it is refused only because it is being served."""


class Rules(NamedTuple):
    """What one listener wants."""

    keys: KeyRing
    hash_type_min: int
    fault: Fault
    transport: str = ""
    """Each has its own rates: the source of a datagram can be forged, that of a connection not."""


class Admission:
    """One for all listeners: a request that one of them has served is not new to another."""

    __slots__ = ("current", "rates", "served", "spare")

    def __init__(self, rates: SourceRates, served: ServedRequests) -> None:
        self.rates = rates
        self.spare = SourceRates(FENCING_SPARE_HASHES)
        """For all who have used up their share, or in whose name somebody else has."""
        self.served = served
        self.current = CurrentRequests()

    def admit(self, data: bytes, source: str, rules: Rules, now: int) -> Admitted | Refused:
        """Judge a request; one that is admitted counts as current until `current.end`."""
        pace = rules.transport + source
        if not (self.rates.admit(pace, now) or self.spare.admit("", now, len(rules.keys))):
            return Refused(Why.RATE, "it sends too many requests (source_rate)")
        try:
            request = decode_request(data)
        except ValueError as error:
            return Refused(Why.MALFORMED, str(error))
        if request.unused:
            return Refused(Why.MALFORMED, "bytes that have to be zero are not")
        if fault := rules.fault(request, source):
            return Refused(Why.ADDRESS, fault)
        key = rules.keys.signer(data, rules.hash_type_min)
        if key is None:
            return Refused(Why.SIGNATURE, _signature_hint(request, rules))
        admitted = Admitted(request, key, Source(source, key.name), now)
        if request.hash_type and not self.served.add(request.action, request.digest):
            return Refused(Why.REPLAYED, "the same request was served before")
        if not self.rates.admit(_SIGNED + pace, now):
            return Refused(Why.RATE, "it sends too many requests (source_rate)")
        if not self.current.begin(admitted.repeated, source, now):
            return Refused(Why.REPEATED, "it is being served", admitted)
        return admitted

    def punish(self, source: str, rules: Rules, now: int) -> None:
        """An agent has signed a request, and then failed to prove its key."""
        self.rates.punish(_SIGNED + rules.transport + source, now)


def _signature_hint(request: Request, rules: Rules) -> str:
    if request.hash_type < rules.hash_type_min:
        names = HASH_NAMES[request.hash_type], HASH_NAMES[rules.hash_type_min]
        return "it is signed with {}; wanted: {} or better (hash)".format(*names)
    return "it is signed with another key: compare the key files"


def stream_fault(request: Request, _source: str) -> str:
    """Over a connection nobody is called back."""
    is_empty = not (request.address or request.port or request.family)
    return "" if is_empty else "it names an address, as only multicast requests do"


def callback_fault(networks: Callable[[], Sequence[Network]], ports: Sequence[range]) -> Fault:
    """The check for multicast requests: an agent is called back in these networks, at these ports.

    `networks` is asked for each request, since interfaces come and go.
    """

    def fault(request: Request, source: str) -> str:
        agent = ipaddress.ip_address(source.partition("%")[0])
        if request.address != agent.packed or request.family != _FAMILIES[len(agent.packed)]:
            return "it asks to call back another address than it comes from"
        if not any(request.port in each for each in ports):
            return f"it asks to call back port {request.port} (callback_ports)"
        around = next((each for each in networks() if agent in each), None)
        if around is None:
            return "its address is in no network of the interface (callback_networks)"
        if agent.is_multicast or _is_broadcast(agent, around):
            return "its address is not that of one host"
        return ""

    return fault


def _is_broadcast(agent: ipaddress.IPv4Address | ipaddress.IPv6Address, around: Network) -> bool:
    is_wide = agent.version == 4 and around.num_addresses > 2
    return is_wide and agent in (around.broadcast_address, around.network_address)
