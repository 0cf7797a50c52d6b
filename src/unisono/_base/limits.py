"""Resource limits that more than one package depends on."""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# -- ring (corosync exec/totemsrp.c, exec/totem.h) ---------------------------
NODES_MAX: Final = 384
"""PROCESSOR_COUNT_MAX: nodes in a join list or a commit token."""

# -- transport and daemon (ours) -----------------------------------------------------------------
READS_PER_WAKE_UP_MAX: Final = 64
"""Reads of one datagram socket before the loop gets its turn again."""
SOCKET_BUFFER_BYTES: Final = 4 * MIB
"""Receive and send buffer asked for each ring socket: two windows of 64 kB frames."""
LOG_WINDOW_SECONDS: Final = 10
LOG_SUBSYSTEMS_MAX: Final = 32
"""LOGSYS_MAX_SUBSYS_COUNT: subsystems with settings of their own."""
RELOAD_REPORT_BYTES_MAX: Final = 16 * KIB
"""What one node says of a configuration that it has read; longer lists are cut."""
BLACKBOX_BYTES_MIN: Final = 64 * KIB
BLACKBOX_BYTES_MAX: Final = 64 * MIB
"""Memory of the blackbox: some thousand records, and no more than a node can spare."""

# -- service messages (corosync exec/cpg.c, sync.c) ----------------------------------------------
SYNC_SERVICE_LIST_MAX: Final = 128
GROUP_NAME_BYTES_MAX: Final = 128
CPG_MEMBERS_MAX: Final = 128
"""libcpg copies member lists into arrays of this size without a check."""
CMAP_VALUE_BYTES_MAX: Final = 16 * KIB
"""ICMAP_MAX_VALUE_LEN."""

# -- local IPC (libqb) -------------------------------------------------------------------------
IPC_MESSAGE_BYTES_MIN: Final = 12_328
IPC_MESSAGE_BYTES_MAX: Final = MIB
CPG_ATOMIC_BYTES_MAX: Final = MIB - KIB
CLIENT_DESCRIPTORS_MAX: Final = 8_192
"""File descriptors of all local clients together: 1 each for stream clients, 8 over libqb's shared
memory. One user may have as many as remain free, half of them at most (ours)."""
DESCRIPTORS_RESERVED: Final = 128
"""File descriptors that the daemon keeps for itself, but no more than half of its limit (ours)."""
HANDSHAKE_SECONDS_MAX: Final = 5
HELD_GROUPS_MAX: Final = 1_024
"""Groups for which one node may ask others to wait; beyond that the ring is slowed down (ours)."""

# -- stream protocol (ours; DESIGN D6a) ------------------------------------------------------------
BATCH_BYTES_MAX: Final = 32 * KIB
"""A batch is flushed before it grows beyond this; a larger message has a batch of its own."""
MESSAGE_BYTES_MAX: Final = MIB
"""Largest message of a stream client."""
STREAM_FRAME_BYTES_MAX: Final = MIB + 4 * KIB

# -- client library (ours) -----------------------------------------------------------------------
CLIENT_UNSENT_BYTES_MAX: Final = 256 * KIB
"""Unsent messages of one group above which `send` waits."""

# -- configuration (corosync exec/coroparse.c, include/corosync/icmap.h) -------------------------
CONFIG_LINE_BYTES_MAX: Final = 510
"""parse_section reads lines into 512 bytes, newline and NUL included."""
CONFIG_PATH_BYTES_MIN: Final = 3
"""ICMAP_KEYNAME_MINLEN: section path and key, joined by dots."""
CONFIG_PATH_BYTES_MAX: Final = 255
"""ICMAP_KEYNAME_MAXLEN; a path stays below."""
CONFIG_BYTES_MAX: Final = MIB
"""Size of one configuration file (ours)."""
CONFIG_ERRORS_MAX: Final = 100
"""Faults collected from one configuration before reading stops (ours)."""
CONFIG_WARNINGS_MAX: Final = 100
"""Warnings kept about one configuration; the rest is counted (ours)."""
LINKS_MAX: Final = 8
"""INTERFACE_MAX: links 0 to 7."""

# -- secure transport (ours) -------------------------------------------------------------------
SECURE_FRAME_BYTES_MAX: Final = 62_400
"""Largest Totem frame on UST: sealed and cut for an MTU of 1280..9000 it leaves in one GSO send,
which carries 65,507 bytes and 64 segments at most."""
UDP_PAYLOAD_BYTES_MAX: Final = 65_507
"""65,535 less the headers of IPv4 and UDP: no path carries more in one datagram."""

# -- knet (libknet) ----------------------------------------------------------------------------
KNET_FRAME_BYTES_MAX: Final = 60_000
"""Largest Totem datagram that we send over knet: cut and sealed under the usual settings it leaves
in one GSO send. Corosync's are larger (ours)."""
KNET_MESSAGE_BYTES_MAX: Final = 65_536
"""KNET_MAX_PACKET_SIZE: a datagram of the ring, before it is cut and after it was decompressed."""
KNET_LZMA_BYTES_MAX: Final = 80 * MIB
"""Memory for one message that a peer has compressed by lzma: its highest level needs 65 (ours)."""

# -- rotation of authkeys (ours) ---------------------------------------------------------------
KEYS_RETIRED_MAX: Final = 16
"""Fingerprints of removed authkeys that a node remembers; the oldest is forgotten."""
KEYRING_SECONDS_MAX: Final = 3_600
"""Longest that one of them may wait for the other nodes."""

# -- blackbox (ours; libqb lib/log_blackbox.c, lib/ringbuffer.c) --------------------------
BLACKBOX_CELLS_MAX: Final = 1 << 21
"""Largest ring that a reader believes in: 80 MiB."""

# -- AIS services (ours) -------------------------------------------------------------------------
AIS_GROUPS_MAX: Final = 256
"""Supplementary groups of a user: Python reads no more from a socket."""
