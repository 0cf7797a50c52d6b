"""The statistics published under `stats.knet.*` in CMAP.

As in libknet, received bytes are counted after decryption, sent bytes after encryption, and
latencies in microseconds. See cs_knet_stats and cs_knet_handle_stats in Corosync's exec/stats.c,
and knet_link_stats in libknet.h.
"""

from typing import Final

PACKET_TYPES: Final = ("data", "ping", "pong", "pmtu")
"""The packet types that have their own counters, such as `tx_data_packets`."""
LINK_KEYS_U8: Final = ("enabled", "connected")
LINK_KEYS_U32: Final = (
    "mtu", "latency_min", "latency_max", "latency_ave", "latency_samples", "down_count", "up_count",
    *(f"tx_{packet_type}_{field}" for packet_type in PACKET_TYPES
      for field in ("errors", "retries")),
)  # fmt: skip
LINK_KEYS_U64: Final = (
    *(f"{direction}_{packet_type}_{field}" for packet_type in PACKET_TYPES
      for direction in ("tx", "rx") for field in ("packets", "bytes")),
    "tx_total_packets", "rx_total_packets", "tx_total_bytes", "rx_total_bytes", "tx_total_errors",
    "rx_total_retries",
)  # fmt: skip
"""The 64-bit keys of `stats.knet.nodeID.linkN`."""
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


class LinkStatistics:
    """Traffic and latency statistics for one link to one host."""

    __slots__ = ("_counts", "_samples_max", "rx_data_bytes", "rx_data_packets")

    def __init__(self, samples_max: int) -> None:
        """Create zeroed counters; latency is averaged over `samples_max` (knet_ping_precision)."""
        self._samples_max = samples_max
        self._counts = dict.fromkeys((*LINK_KEYS_U32[1:], *LINK_KEYS_U64), 0)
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

    def record_state_change(self, *, is_up: bool) -> None:
        """Count a link state change."""
        self._counts["up_count" if is_up else "down_count"] += 1

    def record_latency(self, latency_us: int) -> None:
        """Add a latency sample."""
        counts = self._counts
        samples = min(counts["latency_samples"] + 1, self._samples_max)
        minimum = latency_us if samples == 1 else min(counts["latency_min"], latency_us)
        mean = (counts["latency_ave"] * (samples - 1) + latency_us) // samples
        counts["latency_min"], counts["latency_ave"] = minimum, mean
        counts["latency_max"] = max(counts["latency_max"], latency_us)
        counts["latency_samples"] = samples

    def as_dict(self) -> dict[str, int]:
        """Return the link's CMAP values, except `enabled`, `connected` and `mtu`."""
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
