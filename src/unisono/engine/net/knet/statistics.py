"""The traffic counters published under `stats.knet.*` in CMAP.

As in libknet, received bytes are counted after decryption, and sent bytes after encryption. See
cs_knet_stats and cs_knet_handle_stats in Corosync's exec/stats.c, and knet_link_stats in libknet.h.
"""

from typing import Final

PACKET_TYPES: Final = ("data", "ping", "pong", "pmtu")
"""The packet types that have their own counters, such as `tx_data_packets`."""
LINK_KEYS: Final = (
    *(f"tx_{packet_type}_{field}" for packet_type in PACKET_TYPES
      for field in ("errors", "retries")),
    *(f"{direction}_{packet_type}_{field}" for packet_type in PACKET_TYPES
      for direction in ("tx", "rx") for field in ("packets", "bytes")),
    "tx_total_packets", "rx_total_packets", "tx_total_bytes", "rx_total_bytes", "tx_total_errors",
    "rx_total_retries",
)  # fmt: skip
"""The traffic counters of `stats.knet.nodeID.linkN`."""
HANDLE_KEYS: Final = (
    "tx_uncompressed_packets",
    *(f"{direction}_compressed_{field}" for direction in ("tx", "rx")
      for field in ("packets", "original_bytes", "size_bytes")),
    *(f"{direction}_compress_time_{field}" for direction in ("tx", "rx")
      for field in ("min", "max", "ave")),
    "tx_crypt_packets", "tx_crypt_byte_overhead", "tx_crypt_time_min", "tx_crypt_time_max",
    "tx_crypt_time_ave", "rx_crypt_packets", "rx_crypt_time_min", "rx_crypt_time_max",
    "rx_crypt_time_ave",
)  # fmt: skip
"""The keys of `stats.knet.handle`, all 64-bit. Per-packet times are not measured and stay 0."""
RX_COMPRESSED_KEYS: Final = (
    "rx_compressed_packets", "rx_compressed_original_bytes", "rx_compressed_size_bytes",
)  # fmt: skip


class LinkTraffic:
    """The packets and bytes on one link to one host."""

    __slots__ = ("_counts", "rx_data_bytes", "rx_data_packets")

    def __init__(self) -> None:
        self._counts = dict.fromkeys(LINK_KEYS, 0)
        """The counters. Send errors stay 0, because `Sender` counts them for all hosts together."""
        self.rx_data_packets = 0
        self.rx_data_bytes = 0

    def record_sent(self, packet_type: str, packets: int, size: int) -> None:
        """Count sent packets of one type, totalling `size` bytes."""
        self._add(f"tx_{packet_type}", packets, size)

    def record_received(self, packet_type: str, size: int) -> None:
        """Count a received control packet; the caller counts data packets directly, for speed."""
        self._add(f"rx_{packet_type}", 1, size)

    def _add(self, field: str, packets: int, size: int) -> None:
        self._counts[f"{field}_packets"] += packets
        self._counts[f"{field}_bytes"] += size

    def as_dict(self) -> dict[str, int]:
        """Return the value of each of `LINK_KEYS`."""
        counts = self._counts | {
            "rx_data_packets": self.rx_data_packets,
            "rx_data_bytes": self.rx_data_bytes,
        }
        for direction in ("tx", "rx"):
            for field in ("packets", "bytes"):
                total = sum(
                    counts[f"{direction}_{packet_type}_{field}"] for packet_type in PACKET_TYPES
                )
                counts[f"{direction}_total_{field}"] = total
        return counts
