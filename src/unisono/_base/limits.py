"""Resource limits shared by several packages.

Limits that are inherited from Corosync, libqb or libknet name their origin.
"""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# -- Ring (Corosync's exec/totemsrp.c and exec/totem.h) --------------------------------------------
NODES_MAX: Final = 384
"""Maximum number of nodes in a join message or commit token (PROCESSOR_COUNT_MAX)."""

# -- Transport and daemon --------------------------------------------------------------------------
READS_PER_WAKE_UP_MAX: Final = 64
"""Maximum number of reads from one datagram socket before yielding to the event loop."""
SOCKET_BUFFER_BYTES: Final = 4 * MIB
"""Requested send and receive buffer size of a ring socket: two windows of 64 kB frames."""
LOG_WINDOW_SECONDS: Final = 10
LOG_SUBSYSTEMS_MAX: Final = 32
"""Maximum number of separately configured log subsystems (LOGSYS_MAX_SUBSYS_COUNT)."""
RELOAD_REPORT_BYTES_MAX: Final = 16 * KIB
"""Maximum size of a node's reload report. Its lists are truncated to fit."""
BLACKBOX_BYTES_MIN: Final = 64 * KIB
BLACKBOX_BYTES_MAX: Final = 64 * MIB
"""Maximum configurable size of the blackbox."""

# -- Service messages (Corosync's exec/cpg.c and exec/sync.c) --------------------------------------
SYNC_SERVICE_LIST_MAX: Final = 128
GROUP_NAME_BYTES_MAX: Final = 128
REPLICA_GROUP_PREFIX: Final = b"unisono/"
"""The start of the names of the groups that replicate objects and locks."""
CPG_MEMBERS_MAX: Final = 128
"""Capacity of libcpg's member arrays, which libcpg fills without a bounds check."""
CMAP_VALUE_BYTES_MAX: Final = 16 * KIB
"""Maximum size of a CMAP value (ICMAP_MAX_VALUE_LEN)."""

# -- Local IPC -------------------------------------------------------------------------------------
IPC_MESSAGE_BYTES_MIN: Final = 12_328
IPC_MESSAGE_BYTES_MAX: Final = MIB
CPG_ATOMIC_BYTES_MAX: Final = MIB - KIB
CLIENT_DESCRIPTORS_MAX: Final = 8_192
"""Maximum number of file descriptors used by all local clients together.

A stream client needs one and a libqb shared-memory client needs eight. A single user may hold only
as many as remain free, and therefore at most half.
"""
DESCRIPTORS_RESERVED: Final = 128
"""Number of file descriptors reserved for the daemon itself, capped at half of its limit."""
HANDSHAKE_SECONDS_MAX: Final = 5
HELD_GROUPS_MAX: Final = CLIENT_DESCRIPTORS_MAX // 2
"""Maximum number of groups for which a node can hold senders: one for each possible client."""

# -- Stream protocol -------------------------------------------------------------------------------
BATCH_BYTES_MAX: Final = 32 * KIB
"""Size at which a batch is flushed. A larger message is sent in a batch of its own."""
MESSAGE_BYTES_MAX: Final = MIB
"""Maximum size of a message sent by a stream client."""
STREAM_FRAME_BYTES_MAX: Final = MIB + 4 * KIB

# -- Client library --------------------------------------------------------------------------------
CLIENT_UNSENT_BYTES_MAX: Final = 256 * KIB
"""Size of a group's send buffer above which `send` blocks."""

# -- Configuration (Corosync's exec/coroparse.c and include/corosync/icmap.h) ----------------------
CONFIG_LINE_BYTES_MAX: Final = 510
"""Maximum line length. Corosync's 512-byte line buffer also holds the newline and a NUL."""
CONFIG_PATH_BYTES_MIN: Final = 3
"""Minimum length of a dotted key path (ICMAP_KEYNAME_MINLEN)."""
CONFIG_PATH_BYTES_MAX: Final = 255
"""Exclusive upper bound on the length of a dotted key path (ICMAP_KEYNAME_MAXLEN)."""
CONFIG_BYTES_MAX: Final = MIB
"""Maximum size of a configuration file."""
CONFIG_ERRORS_MAX: Final = 100
"""Number of errors after which the parser gives up on a configuration."""
CONFIG_WARNINGS_MAX: Final = 100
"""Maximum number of warnings kept for a configuration. Further ones are only counted."""
LINKS_MAX: Final = 8
"""Maximum number of links, which are numbered from 0 (INTERFACE_MAX)."""

# -- Secure transport ------------------------------------------------------------------------------
SECURE_FRAME_BYTES_MAX: Final = 62_400
"""Maximum size of a Totem frame on the secure transport.

After encryption and fragmentation for any MTU from 1280 to 9000, such a frame still fits in one GSO
send, which is limited to 65,507 bytes and 64 segments.
"""
UDP_PAYLOAD_BYTES_MAX: Final = 65_507
"""Maximum UDP payload: 65,535 bytes minus the IPv4 and UDP headers."""

# -- knet ------------------------------------------------------------------------------------------
KNET_FRAME_BYTES_MAX: Final = 60_000
"""Maximum size of a Totem datagram that Unisono sends over knet.

Corosync sends larger ones. With typical settings, this size fits in one GSO send after
fragmentation and encryption.
"""
KNET_MESSAGE_BYTES_MAX: Final = 65_536
"""Maximum size of an uncompressed, unfragmented knet message (KNET_MAX_PACKET_SIZE)."""
KNET_LZMA_BYTES_MAX: Final = 80 * MIB
"""Memory limit for decompressing an LZMA message. The highest preset needs 65 MiB."""

# -- Key rotation ----------------------------------------------------------------------------------
KEYS_RETIRED_MAX: Final = 16
"""Maximum number of fingerprints of removed authkeys that a node keeps. The oldest is dropped."""
KEYRING_SECONDS_MAX: Final = 3_600
"""Maximum time for which a keyring command waits for the other nodes."""

# -- Blackbox --------------------------------------------------------------------------------------
BLACKBOX_CELLS_MAX: Final = 1 << 21
"""Maximum number of cells that the dump reader accepts (80 MiB)."""

# -- AIS services ----------------------------------------------------------------------------------
AIS_GROUPS_MAX: Final = 256
"""Maximum number of supplementary groups per user, limited by what Python reads from a socket."""


# -- logging (specific to Unisono) ----------------------------------------------------------------
LOG_LINES_PER_EVENT: Final = 5
"""Maximum lines per log event within LOG_WINDOW_SECONDS. Further lines are only counted."""
LOG_SUBJECTS_MAX: Final = 256
"""Maximum number of nodes, links and settings with their own rate limit; the rest share one."""
LOG_TEXT_CHARACTERS_MAX: Final = 512
"""Maximum length of a log message. Longer ones are truncated, as in Corosync."""
LOG_QUEUE_LINES_MAX: Final = 2_000
"""Maximum lines queued per target. Further lines are dropped, and their number is logged later."""
LOG_COMMANDS_MAX: Final = 64
"""Extra queue slots per target for commands such as reopening or reconfiguring."""
LOG_FLUSH_SECONDS_MAX: Final = 1
"""Maximum time that a clean shutdown waits for queued lines to be written."""
