"""A simulated cluster without authentication, whose datagrams are replayed, altered and forged."""

from collections.abc import Callable, Sequence
from typing import Final

from tests.simulation.campaign_cluster import CampaignCluster
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono.engine.totem import wire

U32: Final = 0xFFFF_FFFF


class ByzantineCluster(CampaignCluster):
    """A cluster with the faults that any host on an unauthenticated network can cause."""

    def eavesdrop(self) -> None:
        """Start capturing datagrams for `echo` and `tamper`."""
        self._fault("eavesdrop")
        self.network.record()

    def echo(self, target: NodeId, choice: int) -> None:
        """Replay a captured datagram to `target`."""
        datagram = self._pick_captured(choice)
        if datagram is not None:
            self._byzantine_fault(f"echo {target}")
            self.nodes[target].arrive(datagram, target)

    def tamper(self, target: NodeId, choice: int, word: int, value: int) -> None:
        """Replay a captured datagram with the 32-bit field at index `word` set to `value`."""
        datagram = self._pick_captured(choice)
        if datagram is not None:
            self._byzantine_fault(f"tamper {target} word {word} = {value:#x}")
            self.nodes[target].arrive(tampered(datagram, word, value), target)

    def forge(
        self, target: NodeId, kind: str, sender: NodeId, rep: NodeId, ahead: int, number: int
    ) -> None:
        """Deliver a forged datagram to `target`. See `counterfeit`."""
        totem = self.nodes[target].totem
        if totem is None:
            return
        ring = RingId(rep or totem.ring.rep, RingSeq(max(0, totem.ring.seq + ahead)))
        self._byzantine_fault(
            f"forge {target} {kind} from {sender} on {ring.rep}.{ring.seq:x} {number:#x}"
        )
        datagram = counterfeit(kind, sender, ring, self.world.members, number)
        self.nodes[target].arrive(datagram, sender)

    def _pick_captured(self, choice: int) -> bytes | None:
        recorded = self.network.recorded
        return recorded[choice % len(recorded)] if recorded else None


def tampered(datagram: bytes, word: int, value: int) -> bytes:
    """Return `datagram` with the 32-bit field at index `word` (wrapping) set to `value`."""
    fields = (len(datagram) - wire.HEADER_LAYOUT.size) // 4
    if fields <= 0:
        return datagram
    begin = wire.HEADER_LAYOUT.size + 4 * (word % fields)
    return datagram[:begin] + (value & U32).to_bytes(4, "little") + datagram[begin + 4 :]


def counterfeit(
    kind: str, sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int
) -> bytes:
    """Return a datagram of `kind` for `ring`, with its other fields derived from `number`.

    The header is always valid, so that the receiver parses the datagram, but counts and lists may
    be inconsistent.
    """
    return _FORGERS[kind](sender, ring, members, number & U32)


def _chosen(members: Sequence[NodeId], number: int) -> list[NodeId]:
    return [node for index, node in enumerate(members) if number >> (index % 32) & 1]


def _forge_join(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    proc = sorted({*_chosen(members, number), sender})
    failed = _chosen(members, number >> 8)
    return wire.encode_join(wire.Join(sender, proc, failed, ring.seq))


def _forge_leave(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    proc = [node for node in members if node != sender]
    return wire.encode_join(wire.Join(sender, proc, [sender], ring.seq, leave=True))


def _forge_merge(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    return wire.encode_merge_detect(wire.MergeDetect(sender, ring, sender))


def _forge_cancel(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    return wire.encode_hold_cancel(wire.HoldCancel(ring, sender))


def _forge_token(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    seq = number >> 4 & 0x7FFF
    aru = seq if number & 1 else seq // 2
    requests = [wire.Rtr(ring, seq + step) for step in range(number & 0xF)]
    token_seq = U32 >> 1 if number & 2 else number >> 8 & 0xFFFF
    return wire.encode_token(
        wire.Token(sender, ring, seq, token_seq, aru, sender, number & U32, number >> 16,
                  number >> 2 & 1, requests)
    )  # fmt: skip


def _forge_commit(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    addr = sorted({*_chosen(members, number), sender})
    entries = [wire.CommitEntry(ring, number >> 8 & 0xFF, number >> 4 & 0xFF, 0) for _ in addr]
    return wire.encode_commit(
        wire.CommitToken(sender, number >> 20, ring, 0, number >> 16 & 7, addr, entries)
    )


def _forge_mcast(sender: NodeId, ring: RingId, members: Sequence[NodeId], number: int) -> bytes:
    encapsulated, guarantee = bool(number >> 4 & 1), number >> 3 & 1
    body = number.to_bytes(4, "little") * (number >> 20 & 0xFF)
    message = wire.Mcast(
        sender, sender, number & 0x3FFF, number >> 8, ring, guarantee, encapsulated, body
    )
    return wire.encode_mcast_header(message) + body


_FORGERS: Final[dict[str, Callable[[NodeId, RingId, Sequence[NodeId], int], bytes]]] = {
    "join": _forge_join,
    "leave": _forge_leave,
    "merge": _forge_merge,
    "cancel": _forge_cancel,
    "token": _forge_token,
    "commit": _forge_commit,
    "mcast": _forge_mcast,
}
COUNTERFEIT_KINDS: Final = tuple(_FORGERS)
