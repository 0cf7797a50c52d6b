"""Resource limits of the cluster engine."""

from typing import Final

from unisono._base.limits import KIB, MIB

# -- ring (corosync exec/totemsrp.c, exec/totem.h) ---------------------------
RTR_ENTRIES_MAX: Final = 30
"""RETRANSMIT_ENTRIES_MAX: retransmit requests in one token."""
STORED_MESSAGES_MAX: Final = 16_384
"""QUEUE_RTR_ITEMS_SIZE_MAX: messages a ring store holds."""
TOKEN_BYTES_MAX: Final = 1_500
"""Largest regular token accepted."""
DATAGRAM_BYTES_MAX: Final = 65_535
"""Largest UDP payload read."""
MULTICAST_BYTES_MAX: Final = MIB + 64 * KIB
"""Largest process-group message: Corosync's assembly buffer."""
SEND_QUEUE_BYTES_MAX: Final = 4 * MIB
"""totempg's send queue, in bytes of packets (MESSAGE_QUEUE_MAX * net_mtu)."""
RING_SEQ_TRUSTED_MAX: Final = 1 << 48
"""A ring sequence up to here is believed at once: rings never get so far by themselves (ours)."""
RING_SEQ_STEP_MAX: Final = 1 << 32
"""Beyond it, one message raises the ring sequence by this much at most (ours)."""
RING_SEQ_STORED_MAX: Final = 1 << 63
"""A stored ring sequence beyond it is damage: what follows has to fit into 64 bits (ours)."""
SELF_DELIVERY_ROUNDS_MAX: Final = 64
"""Datagrams that a machine sends itself within one call (ours)."""

# -- transport and daemon (ours) -----------------------------------------------------------------
DISCARD_READS_MAX: Final = 65_536
"""Reads of one socket when everything unread is thrown away."""
BUSY_READ_BYTES: Final = 16_384
"""Who brought so much at once has more: others run before the next read, which finds more, too."""
GSO_SEGMENTS_MAX: Final = 64
"""UDP_MAX_SEGMENTS of Linux before 6.9."""
GSO_BYTES_MAX: Final = 65_000
"""Bytes of one batch: below 65,507, the largest UDP payload over IPv4."""
TURN_ROUNDS_MAX: Final = 64
"""Exchanges between ring and services within one turn of the loop; the rest waits for the next."""
REFUSED_MULTICASTS_MAX: Final = 1 << 21
"""Service messages kept while the ring's queue is full; clients are paused long before. Blocks that
waited there when a Corosync member came are sent again as single messages: a full queue of batches
holds a million of them at most (ours)."""
RELOADS_WAITING_MAX: Final = 256
"""Reloads that wait for one reading of the configuration; more of them are refused."""
RELOAD_TRIES_MAX: Final = 5
"""Changes of the membership that a reload survives by beginning anew."""
LEAVE_SECONDS_MAX: Final = 1
"""Longest wait for a clean goodbye."""

# -- service messages (corosync exec/cpg.c, sync.c) ----------------------------------------------
CPG_PROCESSES_MAX: Final = 32_768
"""Processes in all groups of the ring together (ours: the view of all fits a stream frame)."""
ITERATIONS_PER_CLIENT_MAX: Final = 64
"""Open iterations (CPG, CMAP) of one local client (ours)."""
CMAP_KEYS_PER_USER_MAX: Final = 4_096
"""Keys that one user has written through CMAP (ours)."""
CMAP_BYTES_PER_USER_MAX: Final = MIB
"""Their names and values together (ours)."""
CPG_LISTED_PER_USER_MAX: Final = 1 << 20
"""Processes that the open iterations of one user have still to tell: 70 MB (ours)."""
ZERO_COPY_BUFFERS_MAX: Final = 256
"""Zero-copy buffers of one libcpg client (ours)."""
CMAP_TRACKERS_PER_CLIENT_MAX: Final = 64
"""Trackers of one local client (ours)."""
CMAP_TRACKERS_PER_USER_MAX: Final = 256
"""The same of all clients of one user: each may have to hear of a change before anybody else gets a
turn, some 10 microseconds long (ours)."""
CMAP_LISTED_KEYS_PER_USER_MAX: Final = 1 << 20
"""Keys that the open iterations of one user have still to tell: 70 MB (ours)."""

# -- local IPC (libqb) -------------------------------------------------------------------------
GREETINGS_PER_UID_MAX: Final = 256
"""Connections of one user that have not spoken yet; one more ends the oldest (ours)."""
GREETINGS_REFUSED_MAX: Final = 8
"""The same of all whom the daemon will refuse: they are told why if they speak at once (ours)."""
CLIENT_OUTPUT_BYTES_SLOW: Final = 4 * MIB
"""Unread output of one client above which those who send to its group have to wait (ours). A client
of a service without groups is disconnected: nothing else would end its growth."""
CLIENT_OUTPUT_BYTES_FAR: Final = 16 * MIB
"""The same above which the ring is slowed down, the more the more it grows: somebody goes on
sending, as the clients of a Corosync daemon do (ours)."""
CLIENT_OUTPUT_BYTES_MAX: Final = 64 * MIB
"""Unread output of one client above which it is disconnected (ours)."""
CLIENTS_OUTPUT_BYTES_MAX: Final = 256 * MIB
"""Unread output of all clients above which those that read nothing are disconnected (ours)."""
CLIENT_ASLEEP_SECONDS: Final = 30
"""After so long without reading nobody waits any more for a client that is behind (ours). A program
that reads has up to a mebibyte in its library, and is not seen to read while it works on that."""
CLIENT_AWAKE_BYTES: Final = 64 * KIB
"""Least that it has to read within this time to count as a reader (ours)."""
PACE_LEVELS: Final = 16
"""Steps in which the ring is slowed down (ours)."""

# -- client library (ours) -----------------------------------------------------------------------
IN_PROCESS_BYTES_MAX: Final = 256 * KIB
"""Requests of one client in the member's own process that wait; about what a socket takes."""

# -- secure transport (ours) -------------------------------------------------------------------
SECURE_PAYLOAD_BYTES_MIN: Final = 1_200
"""UDP payload that every path is assumed to carry: IPv6's least MTU, 1280, less the headers."""
SECURE_PAYLOAD_BYTES_LEAST: Final = 512
"""Below this even the interface's own word is not taken: handshakes would not fit."""
PINGS_OUTSTANDING_MAX: Final = 64
"""Unanswered pings remembered per link; the oldest is forgotten and counts as lost."""
PROBES_WAITING_MAX: Final = 128
"""Pings that wait until the owner takes them: a round of suspicion on eight links, and more."""
LINK_CHANGES_MAX: Final = 64
"""Links that went up or down and were not told yet."""
PONGS_NEEDED_MAX: Final = 64
"""However often a link flaps, after so many pongs in a row it is used again."""
COMPLAINTS_MAX: Final = 256
"""Source addresses and reasons whose complaints are counted apart; one entry counts the rest."""
COMPLAINT_LINES_MAX: Final = 32
"""Lines about unreadable packets per 30 s, over all sources: addresses can be invented."""
SOURCES_REMEMBERED_MAX: Final = 1_024
"""Source addresses that one link's reader remembers; all are forgotten beyond."""
CONNECTIONS_PER_LOOK_MAX: Final = 256
"""TCP connections that one link accepts in ten seconds; those beyond wait in the kernel's queue."""
ROUTES_REMEMBERED_MAX: Final = 256
"""Combinations of nodes and links whose addresses are remembered; all are forgotten beyond."""
LOOK_UPS_MAX: Final = 4
"""Names being resolved at once; the others wait for the next round."""

# -- knet (libknet) ----------------------------------------------------------------------------
KNET_CRYPTO_SLOTS_MAX: Final = 4
"""Settings under which packets are read while keys or ciphers change: libknet has two, which is too
few when another change begins before the last one is over (ours)."""

# -- rotation of authkeys (ours) ---------------------------------------------------------------
KEYRING_COMMANDS_MAX: Final = 8
"""Commands of operators that one daemon works on at once."""
KEY_TRANSFERS_MAX: Final = 150
"""Times that a member of the ring is told a key: 30 s; the next change of the ring begins anew."""
KEY_TRANSFERS_OUTSIDE_MAX: Final = 5
"""Times that a node beside the ring is told the active key after a handshake with the former."""
CLIQUE_STEPS_MAX: Final = 1_000
"""Choices tried for the largest group of nodes that hear each other; then the best so far is taken:
some hundredths of a second."""
UNHEARD_NODES_MAX: Final = 256
"""Nodes that one node says it does not hear; the others count as heard. Fits every datagram."""
HEARING_BYTES_MAX: Final = 1_000
"""Of what nodes do not hear, so much is told beside one heartbeat; the rest goes with the next."""
SECURE_PARTIAL_FRAMES_MAX: Final = 64
"""Frames of one peer of which some pieces have come; the oldest makes space for another."""
SECURE_PARTIAL_BYTES_MAX: Final = 4 * MIB
"""Bytes of these pieces."""
