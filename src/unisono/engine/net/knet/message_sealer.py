"""Compression, fragmentation and encryption of outgoing knet messages.

Each message gets its own sequence number regardless of its destination, and all recipients receive
the same packets. See libknet's threads_tx.c, compress.c, and calc_max_data_outlen in onwire.c.
"""

from collections.abc import Sequence
from typing import Final

from unisono._base.ids import NodeId
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono.engine.net.knet.host import Host
from unisono.engine.net.knet.key_slots import KeySlots
from unisono.engine.net.knet.message_window import AHEAD_MAX
from unisono.engine.net.knet.packet_seal import Seal
from unisono.engine.net.knet.wire.fragments import encode_message
from unisono.engine.net.knet.wire.packets import PING_BYTES, SEQ_MAX, encode_data_head
from unisono.engine.net.links.link_config import Compression
from unisono.engine.net.links.links import FRAME_UNIT_BYTES
from unisono.engine.wire.compression import compress

THRESHOLD_BYTES: Final = 100
"""The default compression threshold (KNET_COMPRESS_THRESHOLD in libknet)."""


def data_bytes_max(seal: Seal, payload: int) -> int:
    """Return the message bytes per packet; libknet reserves space for a ping's header."""
    return seal.plain_bytes_max(payload) - PING_BYTES


class Recipients:
    """A set of hosts that receive the same packets, with counts of what was sent to them."""

    __slots__ = ("_hosts", "bytes", "data_max", "packets", "paths")

    def __init__(self, hosts: Sequence[Host], seal: Seal) -> None:
        payload = UDP_PAYLOAD_BYTES_MAX
        self._hosts = []
        for host in hosts:
            links = host.links.chosen()
            payload = min(payload, host.links.max_payload(links))
            self._hosts.append((host, links))
        self.paths = tuple([(host.node, link) for host, links in self._hosts for link in links])
        self.data_max = data_bytes_max(seal, payload)
        self.packets = 0
        self.bytes = 0

    def flush_statistics(self) -> None:
        """Add the accumulated send counts to the link statistics."""
        packets, size = self.packets, self.bytes
        self.packets = self.bytes = 0
        if packets:
            for host, links in self._hosts:
                host.links.frames_sent += max(packets, size // FRAME_UNIT_BYTES + 1)
                for link in links:
                    host.statistics[link].record_sent("data", packets, size)


class MessageSealer:
    """Turns this node's messages into knet packets."""

    __slots__ = ("_me", "_overhead", "_sealed", "_compressed", "_slots", "compression", "seq")

    def __init__(self, me: NodeId, slots: KeySlots, compression: Compression) -> None:
        self._me = me
        self._slots = slots
        self.compression = compression
        self.seq = 0
        """The last message's 16-bit sequence number, which skips 0 when it wraps."""
        self._sealed = 0
        self._overhead = 0
        self._compressed = [0, 0, 0]
        """The number of messages compressed, and their original and compressed bytes."""

    def advance_seq(self) -> bool:
        """Advance the sequence number, and return True if all hosts must be pinged first."""
        self.seq = self.seq % SEQ_MAX + 1
        return not self.seq % AHEAD_MAX

    def seal_whole(self, message: bytes, to: Recipients, to_all: bool) -> bytes | None:
        """Encrypt the next message if it fits in one packet and needs no ping, or return None."""
        seq = self.seq % SEQ_MAX + 1
        if len(message) > to.data_max or not seq % AHEAD_MAX or self.compression.model != "none":
            return None
        self.seq = seq
        packet = self._slots.seal.seal(encode_data_head(self._me, seq, 0, to_all, 1, 0) + message)
        self._count_sent(to, 1, len(packet), len(message))
        return packet

    def seal(self, message: bytes, to: Recipients, to_all: bool) -> Sequence[bytes]:
        """Return the packets for `message`, numbered by the last call to `advance_seq`."""
        number, text = self._compress(message)
        packets = encode_message(self._me, self.seq, number, to_all, text, to.data_max)
        seal = self._slots.seal
        if len(packets) == 1:
            packet = seal.seal(packets[0])
            self._count_sent(to, 1, len(packet), len(text))
            return [packet]
        run = seal.seal_batch(packets)
        self._count_sent(to, len(packets), len(run.data), len(text))
        return run

    def _count_sent(self, to: Recipients, packets: int, size: int, data: int) -> None:
        to.packets += packets
        to.bytes += size
        self._sealed += packets
        self._overhead += size - data

    def _compress(self, message: bytes) -> tuple[int, bytes]:
        settings = self.compression
        if settings.model == "none" or len(message) <= (
            settings.threshold_bytes or THRESHOLD_BYTES
        ):
            return 0, message
        number, text = compress(settings.model, settings.level, message)
        if number:
            for index, amount in enumerate((1, len(message), len(text))):
                self._compressed[index] += amount
        return number, text

    def statistics(self) -> dict[str, int]:
        """Return the transmit counters of `stats.knet.handle`."""
        messages, previous, after = self._compressed
        is_clear = self._slots.crypto.is_clear
        return {
            "tx_uncompressed_packets": self._sealed - messages,
            "tx_compressed_packets": messages,
            "tx_compressed_original_bytes": previous,
            "tx_compressed_size_bytes": after,
            "tx_crypt_packets": 0 if is_clear else self._sealed,
            "tx_crypt_byte_overhead": 0 if is_clear else self._overhead,
        }
