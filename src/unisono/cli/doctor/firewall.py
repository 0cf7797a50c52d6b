"""Finding the nftables rule that drops a packet, in the format of libnftables-json(5).

The kernel has no dry run, and tracing would change the rule set. This evaluation knows only common
matches, and gives up on a chain if a rule that it does not understand might accept the packet.
"""

import ipaddress
import operator
from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

_INBOUND_HOOKS: Final = ("ingress", "prerouting", "input")
_OUTBOUND_HOOKS: Final = ("output", "postrouting", "egress")
_VERDICTS: Final = ("accept", "drop", "reject", "jump", "goto", "return")
_ORDERINGS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


class Extent(IntEnum):
    """Which packets of a flow a condition holds for. That of several is their minimum."""

    NONE = 0
    UNKNOWN = 1
    SOME = 2
    """It depends on their size or rate."""
    RANDOM = 3
    ALL = 4


class Packet(NamedTuple):
    """A UDP packet between two daemons, which use the same port."""

    source: str
    destination: str
    port: int
    interface: str
    is_inbound: bool

    @property
    def family(self) -> str:
        """The name of its network protocol in nftables."""
        return "ip6" if ":" in self.source else "ip"

    def fields(self) -> dict[str, Any]:
        """Return the values of the expressions that are known."""
        side = "i" if self.is_inbound else "o"
        return {
            f"{self.family} saddr": ipaddress.ip_address(self.source),
            f"{self.family} daddr": ipaddress.ip_address(self.destination),
            **dict.fromkeys(("ip protocol", "ip6 nexthdr", "meta l4proto"), "udp"),
            **dict.fromkeys(("udp sport", "udp dport", "th sport", "th dport"), self.port),
            **dict.fromkeys((f"meta {side}if", f"meta {side}ifname"), self.interface),
            "meta nfproto": "ipv6" if self.family == "ip6" else "ipv4",
            "meta protocol": self.family,
            "ct state": "established",  # both ends send, so each packet answers another
        }


class Verdict(NamedTuple):
    """What happens to how many of the packets, and which rule says so."""

    action: str
    extent: Extent
    rule: str


class Firewall:
    """The rule set that `nft -j list ruleset` prints."""

    def __init__(self, items: Sequence[Mapping[str, Any]] = ()) -> None:
        self._chains = [item["chain"] for item in items if "chain" in item]
        sets = [item["set"] for item in items if "set" in item]
        self._sets = {(_table(item), f"@{item['name']}"): item.get("elem", []) for item in sets}
        self._rules: dict[tuple[str, str], list[Any]] = {}
        for rule in (item["rule"] for item in items if "rule" in item):
            self._rules.setdefault((_table(rule), rule["chain"]), []).append(rule)

    def find_drop(self, packet: Packet) -> Verdict | None:
        """Return the verdict that drops most of such packets, or None if they all pass."""
        drops = [
            drop
            for chain in self._chains
            if chain.get("hook") in (_INBOUND_HOOKS if packet.is_inbound else _OUTBOUND_HOOKS)
            and chain["type"] == "filter"
            and chain["family"] in (packet.family, "inet", "netdev")
            and _contains(chain.get("dev", "*"), packet.interface)
            for drop in self._drops(chain, packet)
        ]
        return max(drops, key=lambda drop: drop.extent, default=None)

    def _drops(self, chain: Mapping[str, Any], packet: Packet) -> Iterator[Verdict]:
        table, name = _table(chain), chain["name"]
        policy = Verdict(chain["policy"], Extent.ALL, f"the policy of chain {table} {name}")
        for verdict in (*self._walk(table, name, packet), policy):
            if verdict.action != "accept":
                yield verdict
            elif verdict.extent is not Extent.ALL:
                yield verdict._replace(extent=Extent.UNKNOWN)
            if verdict.action == "accept" or verdict.extent is Extent.ALL:
                return

    def _walk(self, table: str, chain: str, packet: Packet) -> Iterator[Verdict]:
        """Yield the verdicts that may apply, in order. The kernel refuses loops of chains."""
        for rule in self._rules.get((table, chain), ()):
            extent, action, target = self._evaluate(rule, packet)
            place = f"rule {rule['handle']} of chain {table} {chain}"
            if extent is Extent.NONE or not action:
                continue
            if action in ("jump", "goto"):
                for verdict in self._walk(table, target["target"], packet):
                    yield verdict._replace(extent=min(extent, verdict.extent))
            elif action != "return":
                yield Verdict(action, extent, place)
            if action in ("goto", "return"):
                if extent is not Extent.ALL:
                    yield Verdict("accept", Extent.UNKNOWN, place)
                return

    def _evaluate(self, rule: Mapping[str, Any], packet: Packet) -> tuple[Extent, str, Any]:
        extent = Extent.ALL
        for statement in rule["expr"]:
            ((name, body),) = statement.items()
            if name in _VERDICTS:
                return extent, name, body
            if name == "match":
                extent = min(extent, self._match(_table(rule), body, packet))
            elif name in ("limit", "quota"):
                extent = min(extent, Extent.SOME)
            elif name in ("vmap", "queue"):
                return min(extent, Extent.UNKNOWN), "accept", None
            elif name not in ("counter", "log"):
                extent = min(extent, Extent.UNKNOWN)
        return extent, "", None

    def _match(self, table: str, match: Mapping[str, Any], packet: Packet) -> Extent:
        ((kind, left),) = match["left"].items()
        if kind == "numgen":
            return Extent.RANDOM
        if kind not in ("payload", "meta", "ct"):
            return Extent.UNKNOWN
        layer, field = left.get("protocol", kind), left.get("field", left.get("key"))
        if layer not in (kind, packet.family, "udp", "th", "ether", "vlan"):
            return Extent.NONE
        if field == "length":
            return Extent.SOME
        value, right = packet.fields().get(f"{layer} {field}"), match["right"]
        if isinstance(right, str) and right.startswith("@"):
            right = self._sets.get((table, right))
        if value is None or right is None:
            return Extent.UNKNOWN
        if ordering := _ORDERINGS.get(match["op"]):
            holds = ordering(value, _like(value, right))
        else:
            holds = _contains(right, value) != (match["op"] == "!=")
        return Extent.ALL if holds else Extent.NONE


def _table(item: Mapping[str, Any]) -> str:
    return f"{item['family']} {item['table']}"


def _like(value: Any, literal: object) -> Any:
    return type(value)(literal)


def _contains(pattern: Any, value: Any) -> bool:
    match pattern:
        case {"set": inner} | {"elem": {"val": inner}}:
            return _contains(inner, value)
        case list():
            return any(_contains(item, value) for item in pattern)
        case {"prefix": {"addr": address, "len": length}}:
            return value in ipaddress.ip_network((address, length), strict=False)
        case {"range": [low, high]}:
            return bool(_like(value, low) <= value <= _like(value, high))
        case 17 if value == "udp":  # without /etc/protocols, nft prints numbers
            return True
        case _:
            return fnmatchcase(str(value), str(pattern))
