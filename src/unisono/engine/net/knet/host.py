"""The knet state for one peer: its links, duplicate detection and reassembly.

A link's state and MTU depend only on replies to outstanding probes. A message is delivered once,
and counts as seen only when it is complete. See libknet's host.c, links.c, threads_rx.c,
threads_heartbeat.c and threads_pmtud.c.
"""

from collections.abc import Sequence
from dataclasses import replace
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import Buffer, Nanos, NodeId
from unisono._base.limits import KNET_MESSAGE_BYTES_MAX
from unisono.engine.config.settings import LinkSettings
from unisono.engine.limits import PINGS_OUTSTANDING_MAX
from unisono.engine.net.knet.control import ControlChannel
from unisono.engine.net.knet.message_window import MessageWindow
from unisono.engine.net.knet.statistics import LinkTraffic
from unisono.engine.net.knet.wire.fragments import count_consecutive
from unisono.engine.net.knet.wire.packets import (
    DATA_HEAD_BYTES,
    MTU_BYTES,
    PING_BYTES,
    Data,
    MtuProbe,
    MtuReply,
    Ping,
    decode_clock,
    encode_clock,
)
from unisono.engine.net.links.assembly import Assembly, Sizes
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.links.links import Links, Probe
from unisono.engine.wire.compression import decompress

UDP_HEADERS_BYTES: Final = 28
"""The size of the IPv4 and UDP headers; MTU probes state the size of the IP packet."""
_IP_BYTES_MAX: Final = 0xFFFF
_WHOLE: Final = Struct(">HH2xHBxBHb")
"""The data header, laid out for a quick check for an unfragmented, uncompressed message."""
assert _WHOLE.size == DATA_HEAD_BYTES
_VERSION_AND_DATA: Final = 0x0100
_UNFRAGMENTED: Final = 0x0100


class Host:
    """One knet peer."""

    __slots__ = (
        "_assembly", "_has_sent", "_mtu_probes", "_window", "compressed", "control", "counters",
        "links", "links_deadline", "node", "statistics", "unsent",
    )  # fmt: skip

    def __init__(
        self, node: NodeId, config: LinkConfig, now: Nanos, control: ControlChannel
    ) -> None:
        self.node = node
        self.control = control
        self.links = Links(
            to_knet_settings(config.links[node]),
            config.link_mode,
            mtu_bytes=config.mtu_bytes,
            mtu_interval_ns=config.mtu_interval_ns,
            now=now,
        )
        self.links.set_node_count(config.node_count)
        self.links_deadline: Nanos | None = None
        """A copy of `links.deadline`, which the transport updates whenever it takes the probes."""
        self.statistics: dict[int, LinkTraffic] = {}
        self._update_statistics(config)
        self.counters = dict.fromkeys(("delivered", "replayed", "lost"), 0)
        """Message counts, except that `replayed` counts packets."""
        self.compressed = [0, 0, 0]
        """The number of compressed messages received, and their original and compressed bytes."""
        self._window = MessageWindow()
        self._assembly: Assembly[None] = Assembly()
        self._has_sent = False
        """Whether we have sent a message to this host."""
        self.unsent: tuple[Nanos, Sequence[bytes]] | None = None
        """The last unicast that was submitted while no link was up, and when."""
        self._mtu_probes: dict[tuple[int, int], int] = {}
        """The timestamp of the last MTU probe for each link and IP packet size."""

    @property
    def is_unisono(self) -> bool:
        """Whether the host's latest ping came from Unisono rather than from Corosync."""
        return self.control.is_unisono

    def _update_statistics(self, config: LinkConfig) -> None:
        """Create or discard link statistics to match the configured links."""
        previous = self.statistics
        self.statistics = {
            link.number: previous.get(link.number) or LinkTraffic()
            for link in config.links[self.node]
        }

    def reconfigure(self, config: LinkConfig, now: Nanos) -> None:
        """Apply new link and MTU settings."""
        self.links.reconfigure(to_knet_settings(config.links[self.node]), config.link_mode)
        self.links.set_mtu(config.mtu_bytes, config.mtu_interval_ns, now)
        self.links.set_node_count(config.node_count)
        self._update_statistics(config)

    # -- messages ----------------------------------------------------------------------------------

    def begin_sending(self) -> bool:
        """Return True if a message may be sent to the host, and record that sending has begun.

        The host must first have answered a ping with sequence number 0, which tells it that our
        counter has restarted. Otherwise it would discard our first messages as duplicates.

        libknet sends nothing while it takes the links for down. Between Unisono hosts, that would
        only turn loss or delay into an outage, and make every real outage longer.
        """
        self._has_sent |= self.links.any_up
        return self.links.any_up or (self._has_sent and self.is_unisono)

    def try_single_packet(self, packet: bytes, link: int, now: Nanos) -> bytes | None:
        """Return a new, unfragmented and uncompressed message, or None without side effects."""
        if len(packet) <= DATA_HEAD_BYTES:
            return None
        packet_type, host, seq, compression, _broadcast, fragments, channel = _WHOLE.unpack_from(
            packet
        )
        if packet_type != _VERSION_AND_DATA or fragments != _UNFRAGMENTED or compression or channel:
            return None
        if host != self.node or not self._window.accept(seq, now):
            return None
        self.counters["delivered"] += 1
        self._count_received(link, 1, len(packet), now)
        return packet[DATA_HEAD_BYTES:]

    def on_data(
        self, first: Data, packets: Sequence[bytes], offset: int, link: int, now: Nanos
    ) -> tuple[int, Buffer | None]:
        """Process the consecutive packets from `offset` that belong to the message of `first`.

        Returns:
            The number of packets consumed, and the message if it is now complete.

        Raises:
            WireError: If the message is too large or cannot be decompressed.
        """
        count = count_consecutive(packets, offset, first) if first.fragment else 1
        run = packets[offset : offset + count]
        self._count_received(link, count, sum(map(len, run)), now)
        if self._window.has_seen(first.seq):
            self.counters["replayed"] += count
            return count, None
        message = first.data if not first.fragment else self._reassemble(first, run, now)
        if message is not None:
            if first.compression:
                message = self._decompress(first.compression, message)
            elif len(message) > KNET_MESSAGE_BYTES_MAX:
                raise WireError(
                    f"message too large: {len(message)} bytes (maximum {KNET_MESSAGE_BYTES_MAX})"
                )
            self._window.accept(first.seq, now)
            self.counters["delivered"] += 1
        return count, message

    def _reassemble(self, first: Data, run: Sequence[bytes], now: Nanos) -> bytes | None:
        """Add the fragments in `run`, and return the message if it is now complete."""
        bodies = [packet[DATA_HEAD_BYTES:] for packet in run]
        key = first.seq, first.fragments
        if len(run) == first.fragments:
            self._assembly.remove(key)
            return b"".join(bodies)
        sizes = Sizes(first.fragments)
        message = self._assembly.add(key, None, sizes, first.fragment - 1, bodies, now)
        self.counters["lost"] += len(self._assembly.evict())
        return message

    def _decompress(self, number: int, text: Buffer) -> bytes:
        message = decompress(number, text)
        for index, amount in enumerate((1, len(message), len(text))):
            self.compressed[index] += amount
        return message

    def _count_received(self, link: int, packets: int, size: int, now: Nanos) -> None:
        self.links.on_received(link, now)
        if (statistics := self.statistics.get(link)) is not None:
            statistics.rx_data_packets += packets
            statistics.rx_data_bytes += size

    # -- pings and MTU probes ----------------------------------------------------------------------

    def on_probe(self, packet: Ping | MtuProbe, me: NodeId, now: Nanos) -> Ping | MtuReply:
        """Return the reply to a ping or MTU probe, even if we consider the link down."""
        if isinstance(packet, MtuProbe):
            self.statistics[packet.link].record_received("pmtu", MTU_BYTES + packet.fill)
            return MtuReply(me, packet.link, packet.size, packet.max_version)
        self.statistics[packet.link].record_received("ping", PING_BYTES)
        if not packet.seq:
            self._assembly.clear()  # the host has restarted and will reuse sequence numbers
        self._window.on_ping(packet.seq, decode_clock(packet.clock), now)
        self.links.uses_down_links = self._has_sent and self.is_unisono
        self.links.on_contact(packet.link)
        self.links.ping_soon(packet.link, now)
        return packet._replace(host=me, is_answer=True)

    def on_answer(self, packet: Ping | MtuReply, now: Nanos) -> None:
        """Process a pong or MTU reply; `Links` ignores it if it is unsolicited."""
        link = packet.link
        if isinstance(packet, MtuReply):
            self.statistics[link].record_received("pmtu", MTU_BYTES)
            time_ns = self._mtu_probes.pop((link, packet.size), 0)
        else:
            self.statistics[link].record_received("pong", PING_BYTES)
            time_ns = decode_clock(packet.clock)
        unsolicited_pongs, was_up = self.links.unsolicited_pongs, self.links.any_up
        self.links.on_pong(link, time_ns, now)
        if self.links.any_up and not was_up:
            self._window.on_reachable(now)
        if self.links.unsolicited_pongs == unsolicited_pongs and isinstance(packet, Ping):
            self.links.ping_soon(link, now)

    def make_ping(self, probe: Probe, me: NodeId, seq: int, *, is_timed: bool) -> Ping:
        """Build a ping. `seq` is the sequence number of our last message to any host."""
        clock = encode_clock(probe.time_ns, self.control.nonce, self.control.levels)
        return Ping(me, probe.link, clock, seq if self._has_sent else 0, is_timed)

    def make_mtu_probe(self, probe: Probe, me: NodeId, plain_bytes: int) -> MtuProbe:
        """Build an MTU probe of `plain_bytes`, which reaches the probed size after encryption."""
        size = min(probe.size + UDP_HEADERS_BYTES, _IP_BYTES_MAX)
        if len(self._mtu_probes) >= PINGS_OUTSTANDING_MAX:
            self._mtu_probes.clear()
        self._mtu_probes[probe.link, size] = probe.time_ns
        return MtuProbe(me, probe.link, size, max(0, plain_bytes - MTU_BYTES))

    # -- timers ------------------------------------------------------------------------------------

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` must be called next, or None."""
        links, assembly = self.links_deadline, self._assembly.deadline
        return links if assembly is None or (links is not None and links < assembly) else assembly

    @property
    def reassembly_deadline(self) -> Nanos | None:
        """When the oldest partial message expires, or None."""
        return self._assembly.deadline

    def expire(self, now: Nanos) -> None:
        """Handle all timers that are due."""
        self.counters["lost"] += self._assembly.expire(now)
        self.links.expire(now)


def to_knet_settings(links: Sequence[LinkSettings]) -> tuple[LinkSettings, ...]:
    """Adapt link settings to libknet, which needs one more pong and has no idle ping interval."""
    return tuple(
        replace(
            link,
            pong_count=link.pong_count + 1,
            idle_interval_ns=link.ping_interval_ns,
            # With Corosync's defaults, the second ping would be sent just as the timeout expires.
            ping_timeout_ns=link.ping_timeout_ns + link.ping_interval_ns // 4,
        )
        for link in links
    )
