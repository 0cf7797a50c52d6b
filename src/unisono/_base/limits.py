"""Every bound of the product, with its origin: paper, Corosync's headers, or ours.

Invariants:  no package invents a bound of its own; a bound without a place here does not exist.
"""

from typing import Final

from unisono._base.ids import MS, SECOND

KIB: Final = 1024
MIB: Final = 1024 * KIB

# -- ring (corosync exec/totemsrp.c, exec/totem.h) ---------------------------
NODES_MAX: Final = 384
"""PROCESSOR_COUNT_MAX: nodes in a join list or a commit token."""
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
READS_PER_WAKE_UP_MAX: Final = 64
"""Reads of one datagram socket before the loop gets its turn again."""
DISCARD_READS_MAX: Final = 65_536
"""Reads of one socket when everything unread is thrown away."""
SOCKET_BUFFER_BYTES: Final = 4 * MIB
"""Receive and send buffer asked for each ring socket: two windows of 64 kB frames."""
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
LOG_LINES_PER_EVENT: Final = 5
"""Lines that one log event may write within LOG_WINDOW_SECONDS; the others are counted."""
LOG_WINDOW_SECONDS: Final = 10
LOG_SUBJECTS_MAX: Final = 256
"""Nodes, links and settings of which such lines are counted each for itself; of more, together."""
LOG_TEXT_CHARACTERS_MAX: Final = 512
"""Longer text of one line is cut, as Corosync does."""
LOG_QUEUE_LINES_MAX: Final = 2_000
"""Lines that wait for one target; what comes beyond is counted, and told when it is empty again."""
LOG_ORDERS_MAX: Final = 64
"""Orders (reopen, change) that wait for one target beside its lines."""
LOG_FLUSH_SECONDS_MAX: Final = 1
"""Longest wait of a clean stop for targets that have lines to write."""
LOG_SUBSYSTEMS_MAX: Final = 32
"""LOGSYS_MAX_SUBSYS_COUNT: subsystems with settings of their own."""
RELOAD_REPORT_BYTES_MAX: Final = 16 * KIB
"""What one node says of a configuration that it has read; longer lists are cut."""
RELOADS_WAITING_MAX: Final = 256
"""Reloads that wait for one reading of the configuration; more of them are refused."""
RELOAD_TRIES_MAX: Final = 5
"""Changes of the membership that a reload survives by beginning anew."""
BLACKBOX_BYTES_MIN: Final = 64 * KIB
BLACKBOX_BYTES_MAX: Final = 64 * MIB
"""Memory of the blackbox: some thousand records, and no more than a node can spare."""
LEAVE_SECONDS_MAX: Final = 1
"""Longest wait for a clean goodbye."""

# -- service messages (corosync exec/cpg.c, sync.c) ----------------------------------------------
SERVICES_MAX: Final = 64
SYNC_SERVICE_LIST_MAX: Final = 128
GROUP_NAME_BYTES_MAX: Final = 128
CPG_MEMBERS_MAX: Final = 128
"""libcpg copies member lists into arrays of this size without a check."""
CPG_PROCESSES_MAX: Final = 32_768
"""Processes in all groups of the ring together (ours: the view of all fits a stream frame)."""
ITERATIONS_PER_CLIENT_MAX: Final = 64
"""Open iterations (CPG, CMAP) of one local client (ours)."""
CMAP_VALUE_BYTES_MAX: Final = 16 * KIB
"""ICMAP_MAX_VALUE_LEN."""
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
IPC_MESSAGE_BYTES_MIN: Final = 12_328
IPC_MESSAGE_BYTES_MAX: Final = MIB
CPG_ATOMIC_BYTES_MAX: Final = MIB - KIB
CLIENT_DESCRIPTORS_MAX: Final = 8_192
"""File descriptors of all local clients together: 1 each for stream clients, 8 over libqb's shared
memory. One user may have as many as remain free, half of them at most (ours)."""
DESCRIPTORS_RESERVED: Final = 128
"""File descriptors that the daemon keeps for itself, but no more than half of its limit (ours)."""
GREETINGS_PER_UID_MAX: Final = 256
"""Connections of one user that have not spoken yet; one more ends the oldest (ours)."""
GREETINGS_REFUSED_MAX: Final = 8
"""The same of all whom the daemon will refuse: they are told why if they speak at once (ours)."""
HANDSHAKE_SECONDS_MAX: Final = 5
CLIENT_OUTPUT_BYTES_SLOW: Final = 4 * MIB
"""Unread output of one client above which those who send to its group have to wait (ours). A client
of a service without groups is disconnected: nothing else would end its growth."""
CLIENT_OUTPUT_BYTES_FAR: Final = 16 * MIB
"""The same above which the ring is slowed down, the more the more it grows: somebody goes on
sending, as the clients of a Corosync daemon do (ours)."""
HELD_GROUPS_MAX: Final = 1_024
"""Groups for which one node may ask others to wait; beyond that the ring is slowed down (ours)."""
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

# -- stream protocol (ours; DESIGN D6a) ------------------------------------------------------------
BATCH_BYTES_MAX: Final = 32 * KIB
"""A batch is flushed before it grows beyond this; a larger message has a batch of its own."""
MESSAGE_BYTES_MAX: Final = MIB
"""Largest message of a stream client."""
STREAM_FRAME_BYTES_MAX: Final = MIB + 4 * KIB

# -- client library (ours) -----------------------------------------------------------------------
CLIENT_INBOX_BYTES_MAX: Final = 4 * MIB
"""Unread events of one group above which the library stops reading its socket."""
CLIENT_INBOX_BYTES_RESUME: Final = CLIENT_INBOX_BYTES_MAX * 15 // 16
"""Below this it reads again: soon, for a daemon takes a program that does not read for asleep."""
CLIENT_UNREAD_SECONDS_MAX: Final = 30
"""How long `send` waits for space while the inbox is full and nobody takes from it."""
IN_PROCESS_BYTES_MAX: Final = 256 * KIB
"""Requests of one client in the member's own process that wait; about what a socket takes."""
CLIENT_UNSENT_BYTES_MAX: Final = 256 * KIB
"""Unsent messages of one group above which `send` waits."""
CLIENT_ANSWERS_MAX: Final = 1_024
"""Questions to the daemon on one connection that wait for their answers."""
CLIENT_SENDERS_MAX: Final = 4_096
"""Members remembered by one connection; forgotten and met again beyond."""
PARTIAL_MESSAGE_BYTES_MAX: Final = 64 * MIB
"""Largest message put together from partial deliveries: libcpg sends what it is given."""
PARTIAL_SENDERS_MAX: Final = 128
"""Messages put together at once: one per member of a CPG group."""

# -- replicated state (ours) ---------------------------------------------------------------------
SNAPSHOT_PIECE_BYTES: Final = 256 * KIB
"""Of a snapshot in one message: other messages find their place between two."""
SNAPSHOT_BYTES_MAX: Final = 4 * 1024 * MIB
"""Largest snapshot that a replica receives; with a larger one it gives up, the others go on."""
OPERATIONS_BYTES_MAX: Final = 4 * MIB
"""Operations of one replica that are not certain yet; further ones wait."""
OPERATIONS_UNSTORED_MAX: Final = 4_096
"""Operations that wait to be written to the disk; a replica whose disk is that slow gives up."""
BARRIERS_REMEMBERED_MAX: Final = 10_000
"""Barriers of which the cluster knows how often they have opened; longest ago is forgotten."""
WRITERS_REMEMBERED_MAX: Final = 1_024
"""Replicas whose last operation is remembered, so that none counts twice; the one that has written
nothing for longest is forgotten. A group has at most CPG_MEMBERS_MAX at once."""

# -- replicated objects (ours) -------------------------------------------------------------------
PLAIN_DEPTH_MAX: Final = 32
"""Containers within each other, in a value or in an object."""
COMMANDS_PER_BATCH_MAX: Final = 512
"""Commands that travel together; those that come meanwhile wait for the next batch."""
BATCH_BYTES: Final = 64 * KIB
"""Of arguments, beyond which no further command is added to a batch."""
BATCHES_UNCERTAIN_MAX: Final = 4
"""Batches of one copy on their way at once: more would only be smaller."""
COMMANDS_WAITING_MAX: Final = 100_000
"""Commands of one copy that wait for their batch; further ones are refused."""
HISTORY_BATCHES_MAX: Final = 64
"""Batches whose effect is remembered, to name the command after which copies differ."""
CHANGES_UNREAD_MAX: Final = 100_000
"""Changes that one reader of `changes()` has not taken; beyond it the reader gets an error."""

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
SECURE_PAYLOAD_BYTES_MIN: Final = 1_200
"""UDP payload that every path is assumed to carry: IPv6's least MTU, 1280, less the headers."""
UDP_PAYLOAD_BYTES_MAX: Final = 65_507
"""65,535 less the headers of IPv4 and UDP: no path carries more in one datagram."""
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
KNET_FRAME_BYTES_MAX: Final = 60_000
"""Largest Totem datagram that we send over knet: cut and sealed under the usual settings it leaves
in one GSO send. Corosync's are larger (ours)."""
KNET_MESSAGE_BYTES_MAX: Final = 65_536
"""KNET_MAX_PACKET_SIZE: a datagram of the ring, before it is cut and after it was decompressed."""
KNET_CRYPTO_SLOTS_MAX: Final = 4
"""Settings under which packets are read while keys or ciphers change: libknet has two, which is too
few when another change begins before the last one is over (ours)."""
KNET_LZMA_BYTES_MAX: Final = 80 * MIB
"""Memory for one message that a peer has compressed by lzma: its highest level needs 65 (ours)."""

# -- rotation of authkeys (ours) ---------------------------------------------------------------
KEYS_RETIRED_MAX: Final = 16
"""Fingerprints of removed authkeys that a node remembers; the oldest is forgotten."""
KEYRING_COMMANDS_MAX: Final = 8
"""Commands of operators that one daemon works on at once."""
KEYRING_SECONDS_MAX: Final = 3_600
"""Longest that one of them may wait for the other nodes."""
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

# -- blackbox (ours; libqb lib/log_blackbox.c, lib/ringbuffer.c) --------------------------
BLACKBOX_CELLS: Final = 104_448
"""Cells of 40 bytes in the recorder's ring, 4 MiB: as many log events, or fewer with texts."""
BLACKBOX_CELLS_MAX: Final = 1 << 21
"""Largest ring that a reader believes in: 80 MiB."""
BLACKBOX_TEXT_BYTES_MAX: Final = 1_024
"""Bytes of text in one record; the rest is cut."""
BLACKBOX_NAME_BYTES_MAX: Final = 63
"""Bytes of a function's or subsystem's name in one record; the rest is cut."""
BLACKBOX_DUMPS_MAX: Final = 8
"""Dumps kept in one directory; the oldest is removed."""
BLACKBOX_DUMPS_BYTES_MAX: Final = 64 * MIB
"""Bytes of these dumps together; the newest is kept whatever it takes."""
BLACKBOX_FOR_LIBQB_BYTES_MAX: Final = 8 * MIB
"""A larger ring is not written for libqb's tools as well: that takes ten times its memory."""
BLACKBOX_REQUEST_SECONDS_MIN: Final = 1
"""Requests for a dump that come faster are refused."""
BLACKBOX_DAMAGES_MAX: Final = 100
"""Faults told about one damaged dump; the rest is counted."""
BLACKBOX_LAST_WORDS_BYTES: Final = 32 * KIB
"""Space behind the recorder's ring for what Python says of a fatal signal: 100 frames at most."""
BLACKBOX_LAST_LINES_MAX: Final = 256
"""Lines of these last words that a reader believes in; the rest is left out."""
LIBQB_DUMP_BYTES_MAX: Final = 256 * MIB
"""Largest dump of libqb that is read."""
LIBQB_MESSAGE_BYTES_MAX: Final = 512
"""QB_LOG_MAX_LEN, format and arguments together: qb-blackbox ends at a longer message."""
LIBQB_ENTRY_BYTES_MAX: Final = 64 * KIB
"""Largest entry that a reader believes in; libqb's own have at most some kilobytes."""
PRINTF_WIDTH_MAX: Final = 1_024
"""Widths and precisions in a dump's format strings: a damaged one cannot ask for gigabytes."""

# -- metrics (ours) ------------------------------------------------------------------------------
METRIC_SAMPLES_MAX: Final = 4_096
"""Samples of one name: eight links to each of 384 nodes, and some; more is refused."""
METRICS_ASK_SECONDS_MIN: Final = 0.1
"""The daemon is asked no more often, however many scrape: they share the last answer."""
METRICS_ANSWER_SECONDS_MAX: Final = 2
"""A daemon that has not answered by then counts as down."""
HTTP_REQUESTS_MAX: Final = 8
"""At once, of a command that serves HTTP; one more ends the oldest: silence blocks nobody."""
HTTP_REQUEST_BYTES_MAX: Final = 8 * KIB
"""Largest head of a request."""
HTTP_REQUEST_SECONDS_MAX: Final = 5
"""From the connection to the last byte of the answer; above METRICS_ANSWER_SECONDS_MAX."""
WATCH_EVENTS_MAX: Final = 200
"""Changes that `unisono view` and `unisono status --watch` remember; the oldest are forgotten."""
WATCH_GROUPS_MAX: Final = 100
"""Groups that they show, and processes of each; how many there are is told."""
WATCH_ANSWER_SECONDS_MAX: Final = 5
"""A daemon that has not answered them by then is shown as silent; it reads no client while members
agree on a ring, which takes as long as `token` and `consensus`."""

# -- supervised programs (ours) ------------------------------------------------------------------
SAM_PAUSE_NS_MIN: Final = 100 * MS
"""Before a program is started again; doubled after each that lived only shortly."""
SAM_PAUSE_NS_MAX: Final = 30 * SECOND
SAM_CALM_NS: Final = 10 * SECOND
"""A program that lived so long starts again after the shortest pause."""
SAM_DATA_BYTES_MAX: Final = 64 * KIB
"""What a program may store for its next run: one datagram, below the kernel's default buffer."""
SAM_MESSAGES_PER_READ_MAX: Final = 1_024
"""Messages of a program that are read in a row; more than its socket holds."""

# -- fencing (ours) ------------------------------------------------------------------------------
FENCING_SECTIONS_DEEP_MAX: Final = 16
"""Sections of fence_virt.conf within each other; three are needed."""
FENCING_KEYS_MAX: Final = 1_024
"""Keys of single machines: a request is tried with each of them."""
FENCING_REQUESTS_MAX: Final = 4_096
"""Most requests that a configuration may have served at once."""
FENCING_SOURCES_MAX: Final = 4_096
"""Agents whose pace is remembered; who was heard longest ago is forgotten."""
FENCING_SPARE_HASHES: Final = 2_000
"""Signatures that are checked in a second for sources that have used up their share: 3 % of a
processor. Somebody may forge the address of an agent, which still has to be served."""
FENCING_SWITCHINGS_REMEMBERED_MAX: Final = 100_000
"""Served requests that switched a machine: 10 MB; the oldest is forgotten."""
FENCING_QUESTIONS_REMEMBERED_MAX: Final = 50_000
"""The same of those that asked only; a repeated one does no harm."""
FENCING_CHALLENGES_MAX: Final = 8_192
"""Own challenges that are remembered, so that none of them is answered."""
FENCING_REPEATED_SECONDS: Final = 5
"""So long after an answer its request may still come again: from another network interface."""
FENCING_ADDRESSES_MAX: Final = 16
"""Of one agent, at which it is called back one after the other until it answers."""
FENCING_CONNECT_SECONDS_MAX: Final = 5
"""For the connection back to an agent."""
FENCING_HANDSHAKE_SECONDS_MAX: Final = 5
"""From the connection to the proof of the key, whatever the agent does meanwhile."""
FENCING_SLOW_SECONDS: Final = 1
"""An agent that takes longer to prove its key makes space for others when there is none."""
FENCING_SEND_SECONDS_MAX: Final = 5
"""For an agent to take the answer."""
FENCING_AGE_SECONDS_MAX: Final = 15
"""A request that is older is not carried out any more: its agent has begun anew or given up."""
FENCING_ANSWERING_SECONDS_MAX: Final = 120
"""From a request to its result: a hypervisor that hangs would keep the connection for ever."""
FENCING_OFF_SECONDS_MAX: Final = 15
"""For a machine to be off, or on, after its hypervisor was told so."""
FENCING_ANSWER_SECONDS_MAX: Final = 5
"""For a hypervisor to list its machines; later it counts as not answering."""
FENCING_SWITCHINGS_MAX: Final = 64
"""Machines of one hypervisor that are being switched at once; others wait."""
FENCING_SERIAL_GAP_SECONDS_MAX: Final = 1
"""Between two bytes of one request on a serial port; what came before is dropped."""
FENCING_MACHINES_MAX: Final = 16_384
"""Machines that one daemon knows; a hypervisor with more of them is refused."""

# -- fencing in a cluster of hosts (ours) --------------------------------------------------------
FENCING_HOSTS_MAX: Final = NODES_MAX
"""Hosts that are remembered; beyond it one that can run nothing is forgotten."""
FENCING_HOST_MACHINES_MAX: Final = 2_048
"""Machines of one host: its list has to fit into one message."""
FENCING_REQUESTS_REMEMBERED_MAX: Final = 1_024
"""Requests of which the hosts know who answers: those of some minutes, retransmissions included."""
FENCING_QUESTIONS_MAX: Final = 1_024
"""Questions of other hosts that may still become orders; the oldest are forgotten."""
FENCING_SOURCE_SECONDS_MAX: Final = 10
"""For a program that says whether a host was fenced."""
FENCING_SOURCE_BYTES_MAX: Final = MIB
"""What it may print: Pacemaker keeps 500 fencings."""
FENCING_CONFIRMATION_SECONDS_MAX: Final = 15
"""From an administrator's connection to the answer."""
FENCING_CONFIRMATION_BYTES_MAX: Final = 4 * KIB

# -- AIS services (ours) -------------------------------------------------------------------------
AIS_NAME_BYTES_MAX: Final = 256
"""SA_MAX_NAME_LENGTH."""
AIS_POLICY_ENTRIES_MAX: Final = 64
"""Lines of one policy, or of one demand on an owner."""
AIS_ENTRY_NAMES_BYTES_MAX: Final = 512
"""Of the user, group and label that one such line names together."""
AIS_LISTED_MAX: Final = 256
"""Objects that one request for a list looks at."""
AIS_OBJECTS_MAX: Final = 4_096
"""Objects of one kind; this and what follows can be changed for a cluster."""
AIS_OBJECTS_PER_USER_MAX: Final = 256
AIS_ROOT_SHARE: Final = 4
"""Root may have so many times as much of everything as another user."""
AIS_BYTES_MAX: Final = 1024 * MIB
"""Of all checkpoints, queues and retained events, on every node."""
AIS_BYTES_PER_USER_MAX: Final = 64 * MIB
AIS_RETAINED_EVENTS_MAX: Final = 16_384
AIS_RETAINED_EVENTS_PER_USER_MAX: Final = 1_000
AIS_LOCKS_MAX: Final = 16_384
"""Held, orphaned and waiting (SA_LCK_MAX_NUM_LOCKS)."""
AIS_LOCKS_PER_USER_MAX: Final = 1_024
AIS_DEADLOCK_STEPS_MAX: Final = 10_000
"""Locks looked at before a request waits; beyond it the request waits without more ado."""
AIS_CONNECTIONS_MAX: Final = 8_192
AIS_CONNECTIONS_PER_USER_MAX: Final = 256
"""On all nodes together."""
AIS_OPENINGS_PER_CONNECTION_MAX: Final = 1_024
AIS_REQUESTS_PER_CONNECTION_MAX: Final = 256
"""Requests of one connection that are unanswered, or whose answers it has not confirmed."""
AIS_REQUESTS_AT_ONCE: Final = AIS_REQUESTS_PER_CONNECTION_MAX // 2
"""Those of a program that uses the library; besides them some may wait for locks or messages."""
AIS_FORMER_CONNECTIONS_MAX: Final = 1_024
AIS_FORMER_NS: Final = 60 * SECOND
"""Connections that ended with their daemon, and how long their answers are kept: programs come
back, and ask what became of their last requests."""
AIS_SECTION_BYTES_MAX: Final = 512 * KIB
"""Of one section of a checkpoint, and of all that one request reads: fits one message."""
AIS_SECTIONS_MAX: Final = 65_536
"""Of one checkpoint."""
AIS_EVENT_BYTES_MAX: Final = 64 * KIB
"""Data of one event (SA_EVT_MAX_EVENT_SIZE_ID)."""
AIS_PATTERNS_MAX: Final = 10
"""Patterns of an event, filters of a subscription, and entries about its senders or receivers."""
AIS_PATTERN_BYTES_MAX: Final = 255
AIS_RETENTION_NS_MAX: Final = 100_000 * SECOND
"""How long an event may be kept: a day and some hours, as in OpenSAF."""
AIS_SUBSCRIPTIONS_PER_OPENING_MAX: Final = 16
"""Each may have to be compared with every retained event."""
AIS_DELIVERY_QUEUE_EVENTS_MAX: Final = 1_000
"""Events that wait for one program; OpenAIS: event.delivery_queue_size."""
AIS_EVENT_BYTES_WAITING_MAX: Final = 64 * MIB
"""Of events that wait for all programs of one user on a node; beyond it his events are lost."""
AIS_EVENTS_ENCODED_MAX: Final = 512
"""Small events that stay encoded for the next program that is told of them."""
AIS_EVENT_BYTES_SMALL: Final = KIB
"""What these may have as data."""
AIS_EVENT_OVERHEAD_BYTES: Final = 512
"""What a waiting event takes besides its contents."""
AIS_NOTICES_UNREAD_MAX: Final = 1_000
"""Notices of one kind that a program has been told and has not looked at."""
AIS_SECTION_OVERHEAD_BYTES: Final = 128
"""What a section takes besides its data: reserved for as many as the checkpoint may have."""
AIS_MESSAGE_BYTES_MAX: Final = 512 * KIB
"""Of a message or a reply (SA_MSG_MAX_MESSAGE_SIZE_ID, SA_MSG_MAX_REPLY_SIZE_ID)."""
AIS_MESSAGES_MAX: Final = 262_144
AIS_MESSAGES_PER_USER_MAX: Final = 16_384
"""In all queues, by the user who sent them: who floods others is refused first."""
AIS_AREA_BYTES_MAX: Final = 4 * MIB
"""Of one priority in one queue (SA_MSG_MAX_PRIORITY_AREA_SIZE_ID)."""
AIS_QUEUES_PER_GROUP_MAX: Final = 256
"""SA_MSG_MAX_NUM_QUEUES_PER_GROUP_ID."""
AIS_NODE_FACTS_NS_MAX: Final = SECOND
"""How long a new membership waits for what its nodes say of themselves."""
AIS_TIMERS_MAX: Final = 4_096
"""Of one program."""
AIS_REQUEST_BYTES_MAX: Final = CPG_ATOMIC_BYTES_MAX - KIB
"""Of one request; it travels in one message."""
AIS_FAULTS_MAX: Final = 16
"""Errors in the services that are remembered until they are logged."""
AIS_AUDIT_LINES_MAX: Final = 100
"""Lines of one user in the audit log within LOG_WINDOW_SECONDS; the others are counted."""
AIS_AUDIT_USERS_MAX: Final = 1_024
"""Users whose lines are counted apart."""
AIS_AUDIT_OBJECTS_MAX: Final = 4_096
"""Objects whose denials are counted apart."""
AIS_OPENINGS_MAX: Final = 65_536
AIS_OPENINGS_PER_USER_MAX: Final = 4_096
"""Subscriptions included: each event is compared with all of its channel."""
AIS_CROWD: Final = 16
"""Subscriptions to a channel, queues in a group or waiting locks above which a request costs much
time."""
AIS_COMPARISON_BYTES: Final = 256
"""What each of them counts in a batch, so that no batch takes much longer than 30 milliseconds."""
AIS_FILLED_BYTES: Final = 8 * KIB
"""Zeros before what is written into a section that take all nodes as long as one comparison."""
AIS_FILLED_BYTES_MAX: Final = 4 * MIB
"""The same of requests that are written together; with more each is written alone."""
AIS_ANSWER_BYTES_FREE: Final = 64
"""An answer up to this size does not count: to count it takes longer than to write a section."""
AIS_ANSWER_BYTES_MAX: Final = 512 * MIB
AIS_ANSWER_BYTES_PER_USER_MAX: Final = 16 * MIB
"""Of answers that are kept until the programs have them."""
AIS_PARTS_MAX: Final = 1_024
"""Parts of one write, ranges of one read, sections of one question."""
AIS_BATCH_BYTES_MAX: Final = 256 * KIB
"""Of operations that a daemon writes at once; each user has a turn in every batch. Also of
the answers to one user's programs for which it looks at the state at once."""
AIS_QUESTION_BYTES: Final = KIB
"""What each of those answers counts besides its own bytes, for the time that most take."""
AIS_TURN_SECONDS: Final = 0.03
"""How long they may take, since others wait meanwhile: some answers are short and take long."""
AIS_RUN_BYTES_MAX: Final = 64 * KIB
"""Of requests that go through the daemon together."""
AIS_QUEUED_BYTES_PER_USER_MAX: Final = 4 * MIB
"""Requests of one user that wait for their turn; beyond it his programs are not read."""
AIS_UNREAD_BYTES_SLOW: Final = MIB
"""Unread output of one program above which its requests have to wait."""
AIS_UNREAD_BYTES_MAX: Final = 32 * MIB
"""The same above which it is disconnected."""
AIS_UNREAD_BYTES_PER_USER_MAX: Final = 128 * MIB
"""Of all programs of one user on a node; beyond it those that are slow are disconnected."""
AIS_OPERATION_OVERHEAD_BYTES: Final = 256
"""What a request takes while it waits, besides its contents, and counts in a batch: the smallest
ones take all nodes some 30 microseconds."""
AIS_GROUPS_MAX: Final = 256
"""Supplementary groups of a user: Python reads no more from a socket."""
AIS_STRANGER_SECONDS: Final = 1.0
"""How long members of the daemons' group may take to prove that they belong there; half of it with
each change of the group meanwhile."""
AIS_GUESSES_MAX: Final = 1_000
"""Requests of one connection with handles that it does not have: whoever goes on looks for those of
others, and is disconnected."""
AIS_COMPARE_SECONDS: Final = 10.0
"""Between two comparisons of parts of the state by all nodes."""
AIS_DIFFERENCES_MAX: Final = 3
"""How often a daemon copies the state again because its own was wrong; then it ends."""
AIS_COMPARED_BYTES: Final = 128 * KIB
"""Size of a part, unless one object is larger: some milliseconds on each node."""
AIS_NONCES_MAX: Final = 4
"""Of one member of the daemons' group while they prove themselves: its own, and some that it sent
before it lost the ring's daemon. Each makes all prove themselves again."""
