"""The events that the daemons count, log and record in the blackbox, and their messages.

The numbers are stored in blackbox dumps, so a number must never change its meaning. Append new
events to the range of their subsystem.

`LOG_MESSAGES` gives the level, subsystem and template of each event. Where Corosync logs the same
event, the line follows its wording (see the log_printf calls in its exec/ directory). Other tools
search for the phrases under "Log messages" in docs/reference/compatibility.md, so those must not
change. Events without an entry are counted but not logged.
"""

from enum import IntEnum, unique
from typing import Final, NamedTuple

from unisono._base.event import event


@unique
class LogEvent(IntEnum):
    """A loggable event. Each subsystem has a range of 100 numbers."""

    # Dropped ring input
    DATAGRAM_MALFORMED = 100
    DATAGRAM_FOREIGN_VERSION = 101
    DATAGRAM_UNLISTED_SOURCE = 102
    TOKEN_DUPLICATE = 103
    TOKEN_FOREIGN_RING = 104
    TOKEN_DISCARDED = 105
    JOIN_IGNORED = 106
    RING_SEQ_CLAMPED = 107
    PACKET_MALFORMED = 108
    FRAGMENT_ORPHANED = 109
    NODE_ID_DUPLICATE = 110
    MESSAGE_OUT_OF_WINDOW = 111
    COMMIT_TOKEN_IGNORED = 112
    NODE_UNKNOWN = 113
    SOURCE_DIFFERS = 114

    # Ring protocol
    STATE_ENTERED = 200
    TOKEN_LOST = 201
    TOKEN_RETRANSMITTED = 202
    MESSAGE_RETRANSMITTED = 203
    RETRANSMIT_REQUESTED = 204
    CONSENSUS_TIMEOUT = 205
    FAILED_TO_RECEIVE = 206
    MERGE_DETECTED = 207
    PAUSE_DETECTED = 208
    RECOVERY_STARTED = 209
    FOREIGN_MESSAGE = 210
    TOKEN_RESTED = 211
    QUEUE_FULL = 212
    MESSAGE_SKIPPED = 213
    TOKEN_HELD = 214
    SYNC_OVERDUE = 215
    MEMBER_SILENT = 216
    NODE_REFUSES = 217
    GATHER_ORDERED = 218
    NODE_LEAVING = 240
    TIMER_LATE = 241

    # Services
    SYNC_STARTED = 300
    SYNC_FINISHED = 301
    SYNC_ABORTED = 302
    SERVICE_MESSAGE_MALFORMED = 303
    SERVICE_MESSAGE_UNKNOWN = 304
    SENDER_UNKNOWN = 305
    CONFIG_VERSION_MISMATCH = 306
    NODE_KILLED = 307
    GHOST_REMOVED = 308
    JOINLIST_STALE = 309
    GROUP_JOIN_IGNORED = 310
    FRAGMENT_DROPPED = 311
    BATCH_RESENT = 312
    BATCH_STALE = 313
    SERVICE_ORDER_IGNORED = 314
    QUORUM_CHANGED = 315
    QUORUM_WAITS = 316
    QUORUM_MISSING = 317
    QUORUM_DEVICE_SILENT = 318
    EXPECTED_VOTES_FILE = 319
    NODE_SHUT_DOWN = 320

    # Local clients
    CLIENT_CONNECTED = 400
    CLIENT_GONE = 401
    CLIENT_REFUSED = 402
    CLIENT_MALFORMED = 403
    CLIENT_TOO_SLOW = 404
    CLIENT_REQUEST_UNKNOWN = 405
    CLIENT_FOREIGN_DATAGRAM = 406
    CLIENT_FILES_SWEPT = 407
    CLIENT_MISCOUNTED = 408

    # Transport
    SEND_FAILED = 500
    RECEIVE_FAILED = 501
    SEGMENTATION_REFUSED = 502
    RECEIVE_OFFLOAD_REFUSED = 503
    SOCKET_BUFFER_REFUSED = 504
    TARGET_UNKNOWN = 505
    UNREAD_DISCARDED = 506
    INVALID_DIGEST = 507
    PACKET_REFUSED = 508
    SESSION_MADE = 509
    SESSION_OLD = 510
    NODE_ID_TWICE = 511
    LINK_UP = 512
    LINK_DOWN = 513
    PEER_GONE = 514
    FRAMES_SPOILED = 515
    SENDER_KEY_RENEWED = 516
    NODELIST_DIFFERS = 518
    NO_ANSWER = 519
    LINK_NOT_OPENED = 520
    LINK_ADDRESS_LOST = 528
    LINK_OPENED = 529
    KEY_INSTALLED = 530
    KEY_USED = 531
    KEY_REMOVED = 532
    KEY_REFUSED = 533
    KEY_NOT_TAKEN = 534
    KEYS_NOT_STORED = 535
    LINK_DEGRADED = 560
    LINK_RECOVERED = 561
    LINK_SWITCHED = 562
    LINK_TOO_NARROW = 563
    PATH_MTU_LOWERED = 564
    PATH_MTU_RAISED = 565
    NODE_EXCLUDED = 590
    NODE_READMITTED = 591
    PAIR_BROKEN = 593
    EXCLUDED_BY_PEER = 594

    # Daemon
    STARTED = 600
    STOPPING = 601
    PRIORITY_REFUSED = 602
    MEMORY_LOCK_REFUSED = 603
    CLIENTS_PAUSED = 604
    CLIENTS_RESUMED = 605
    CLIENT_BACKLOG_STARTED = 606
    CLIENT_BACKLOG_ENDED = 607
    RING_SEQ_STORED = 608
    VIEW_INSTALLED = 609
    RING_SEQ_UNREADABLE = 610
    CONFIG_WARNING = 611
    MEMBERS_AGREED = 612
    ADDRESS_CHANGED = 613
    NAME_UNRESOLVED = 614
    RING_SEQ_NOT_STORED = 615
    RING_SEQ_STORED_AGAIN = 616
    CLIENT_ASLEEP = 617
    CLIENT_AWAKE = 618
    NODE_ABSENT = 619
    WATCHDOG_ARMED = 620
    WATCHDOG_DISARMED = 621
    WATCHDOG_FAILED = 622
    RESOURCE_FAILED = 623
    RESOURCE_RECOVERED = 624
    TRANSPORT_STARTING = 625
    SERVICES_STOPPING = 626
    EXITED = 627
    EXITED_WITH_ERROR = 628
    TOKEN_LATE = 629
    NOT_SCHEDULED = 630
    MEMBERS_FAILED = 631
    WATCHDOG_TIMEOUT_DIFFERS = 632
    RECORDER_FAILED = 640
    RECORDER_RESUMED = 641
    CRASH_DUMPER_ENDED = 642
    BLACKBOX_DUMPED = 643
    BLACKBOX_NOT_DUMPED = 644
    STATE_RECORDED = 645
    RELOAD_ORDERED = 650
    RELOAD_DROPPED = 651
    CONFIGURATION_REFUSED = 652
    SETTING_CHANGED = 653
    LOGS_REOPENED = 655
    RELOAD_ENDED = 656
    SETTINGS_DIFFER = 657
    RELOAD_VETOED = 658
    NODE_MISCONFIGURED = 659
    NODE_INCOMPATIBLE = 689
    DISK_WRITE_PENDING = 690
    DISK_WRITE_SLOW = 691
    RESTART_PENDING = 699

    # Fencing
    FENCING_REQUEST_DROPPED = 700
    HYPERVISOR_TOLD = 701

    # Normal ring operation: recorded in the blackbox, but too frequent to log
    TOKEN_VISITED = 900
    FLOW_LIMITED = 901
    TOKEN_USED = 902
    JOIN_HEARD = 903
    TOKEN_LOADED = 910
    WINDOW_REDUCED = 911
    MESSAGE_SLICED = 912
    TOKEN_KEPT_MOVING = 913
    TOKEN_LENT = 914
    TOKEN_RECALLED = 915
    LOAN_LOST = 916


@event
class Log:
    """An occurrence of a log event, to be counted, logged and recorded in the blackbox."""

    event: LogEvent
    a: int = 0
    b: int = 0
    text: str = ""


class Level(IntEnum):
    """Corosync's nine log levels, numbered to match the `logging` module."""

    TRACE = 5
    DEBUG = 10
    INFO = 20
    NOTICE = 25
    WARNING = 30
    ERROR = 40
    CRIT = 50
    ALERT = 60
    EMERG = 70


class LogMessage(NamedTuple):
    """How a log event is logged. `text` is a template over the event's {a}, {b} and {text}."""

    level: Level
    subsystem: str
    text: str
    per_subject: bool = False
    """Whether each link, node or setting is rate-limited separately. Use this only for subjects
    named in the configuration, never for values that an unauthenticated peer controls.
    """


STOPPED_BY_SIGNAL: Final = "Node was shut down by a signal"
STOPPED_BY_ADMIN: Final = "Node {a} was shut down by sysadmin"
STOPPED_BY_PEER: Final = "Killed by node {a} : {text}"
"""Texts of `STOPPING`, which also appear in the service's status and in the diagnosis."""
QUORUM_TEXTS: Final = {
    True: "This node is within the primary component and will provide service.",
    False: "This node is within the non-primary component and will NOT provide any services.",
}

_TRACE = Level.TRACE
_DEBUG, _NOTICE, _WARNING, _ERROR = Level.DEBUG, Level.NOTICE, Level.WARNING, Level.ERROR
LOG_MESSAGES: Final[dict[LogEvent, LogMessage]] = {
    LogEvent.DATAGRAM_MALFORMED: LogMessage(
        _WARNING, "TOTEM", "Dropped malformed datagram: {text}"
    ),
    LogEvent.DATAGRAM_FOREIGN_VERSION: LogMessage(
        _WARNING, "TOTEM", "Dropped datagram with an unsupported protocol version: {text}"
    ),
    LogEvent.DATAGRAM_UNLISTED_SOURCE: LogMessage(
        _WARNING, "TOTEM", "Packet rejected from {text}, which is not in the nodelist"
    ),
    LogEvent.TOKEN_DUPLICATE: LogMessage(_DEBUG, "TOTEM", "Dropped duplicate token from node {a}"),
    LogEvent.TOKEN_FOREIGN_RING: LogMessage(
        _DEBUG, "TOTEM", "Dropped token from node {a}: it belongs to another ring"
    ),
    LogEvent.TOKEN_DISCARDED: LogMessage(
        _DEBUG, "TOTEM", "Dropped token from node {a}: no ring is formed"
    ),
    LogEvent.JOIN_IGNORED: LogMessage(_DEBUG, "TOTEM", "Ignored stale join message from node {a}"),
    LogEvent.RING_SEQ_CLAMPED: LogMessage(
        _WARNING,
        "TOTEM",
        "Join or commit message from node {a} has an implausible ring sequence {b:#x}",
    ),
    LogEvent.PACKET_MALFORMED: LogMessage(
        _WARNING, "TOTEM", "Dropped malformed packet from node {a}: {text}"
    ),
    LogEvent.FRAGMENT_ORPHANED: LogMessage(
        _DEBUG, "TOTEM", "Dropped fragment from node {a}: the first fragment is missing"
    ),
    LogEvent.NODE_ID_DUPLICATE: LogMessage(
        _ERROR, "TOTEM", "Another node is using this node's ID {a}"
    ),
    LogEvent.MESSAGE_OUT_OF_WINDOW: LogMessage(
        _WARNING, "TOTEM", "Message {b} from node {a} is outside the receive window"
    ),
    LogEvent.COMMIT_TOKEN_IGNORED: LogMessage(
        _DEBUG, "TOTEM", "Ignored commit token from node {a}"
    ),
    LogEvent.NODE_UNKNOWN: LogMessage(
        _WARNING, "TOTEM", "Received a message from node {a}, which is not in the nodelist"
    ),
    LogEvent.SOURCE_DIFFERS: LogMessage(
        _WARNING,
        "TOTEM",
        "Node {a} is sending from the address that the nodelist assigns to node {b}: compare "
        "nodeid and ringN_addr in the configuration files",
    ),
    LogEvent.STATE_ENTERED: LogMessage(_DEBUG, "TOTEM", "Entering {text}"),
    LogEvent.TOKEN_LOST: LogMessage(
        _WARNING, "TOTEM", "A processor failed, forming new configuration: token timed out"
    ),
    LogEvent.WATCHDOG_ARMED: LogMessage(
        _NOTICE, "WD", "Watchdog {text} is armed with a timeout of {a} s"
    ),
    LogEvent.WATCHDOG_TIMEOUT_DIFFERS: LogMessage(
        _WARNING, "WD", "Watchdog {text}, instead of the configured {a} s"
    ),
    LogEvent.WATCHDOG_DISARMED: LogMessage(_NOTICE, "WD", "Watchdog {text} is disarmed"),
    LogEvent.WATCHDOG_FAILED: LogMessage(_ERROR, "WD", "Cannot use the watchdog {text}"),
    LogEvent.RESOURCE_FAILED: LogMessage(_ERROR, "MON", "Resource {text}"),
    LogEvent.RESOURCE_RECOVERED: LogMessage(_NOTICE, "MON", "Resource {text}"),
    LogEvent.GATHER_ORDERED: LogMessage(
        _WARNING, "MAIN", "Forcing into GATHER state at the administrator's request"
    ),
    LogEvent.RETRANSMIT_REQUESTED: LogMessage(_NOTICE, "TOTEM", "Retransmit List: {a:x}"),
    LogEvent.CONSENSUS_TIMEOUT: LogMessage(_DEBUG, "TOTEM", "The consensus timeout expired"),
    LogEvent.FAILED_TO_RECEIVE: LogMessage(_WARNING, "TOTEM", "FAILED TO RECEIVE"),
    LogEvent.MERGE_DETECTED: LogMessage(_DEBUG, "TOTEM", "Node {a} is on another ring: merging"),
    LogEvent.PAUSE_DETECTED: LogMessage(
        _WARNING,
        "TOTEM",
        "Process pause detected for {a} ms, flushing membership messages",
    ),
    LogEvent.NODE_LEAVING: LogMessage(_DEBUG, "TOTEM", "Node {a} is leaving the ring"),
    LogEvent.TIMER_LATE: LogMessage(_DEBUG, "MAIN", "The process did not run for {a} ms"),
    LogEvent.RECOVERY_STARTED: LogMessage(
        _DEBUG, "TOTEM", "Started recovering messages from the old ring"
    ),
    LogEvent.MESSAGE_SKIPPED: LogMessage(
        _WARNING, "TOTEM", "Skipped message {b} from node {a}: no remaining member received it"
    ),
    LogEvent.SYNC_STARTED: LogMessage(_DEBUG, "SYNC", "Started service synchronization"),
    LogEvent.SYNC_FINISHED: LogMessage(
        _NOTICE, "MAIN", "Completed service synchronization, ready to provide service."
    ),
    LogEvent.SYNC_ABORTED: LogMessage(
        _DEBUG, "SYNC", "Synchronization aborted by a membership change"
    ),
    LogEvent.SERVICE_MESSAGE_MALFORMED: LogMessage(
        _WARNING, "SERV", "Dropped malformed service message from node {a}: {text}"
    ),
    LogEvent.SERVICE_MESSAGE_UNKNOWN: LogMessage(
        _DEBUG, "SERV", "Dropped unknown service message from node {a}"
    ),
    LogEvent.SENDER_UNKNOWN: LogMessage(
        _DEBUG, "SERV", "Dropped message from an unknown process on node {a}"
    ),
    LogEvent.CONFIG_VERSION_MISMATCH: LogMessage(
        _ERROR, "CMAP", "Received config version ({b}) differs from the local config version ({a})"
    ),
    LogEvent.QUORUM_CHANGED: LogMessage(_NOTICE, "QUORUM", "{text}"),
    LogEvent.QUORUM_WAITS: LogMessage(
        _NOTICE,
        "VOTEQ",
        "Waiting for all cluster members. Current votes: {a} expected_votes: {b}",
    ),
    LogEvent.QUORUM_MISSING: LogMessage(_NOTICE, "VOTEQ", "No quorum: {text}"),
    LogEvent.QUORUM_DEVICE_SILENT: LogMessage(
        _WARNING, "VOTEQ", "Lost contact with quorum device {text}: its vote no longer counts"
    ),
    LogEvent.EXPECTED_VOTES_FILE: LogMessage(_WARNING, "VOTEQ", "{text}"),
    LogEvent.NODE_SHUT_DOWN: LogMessage(_NOTICE, "CFG", STOPPED_BY_ADMIN),
    LogEvent.NODE_KILLED: LogMessage(_DEBUG, "CFG", "Node {b} asks to kill node {a}: {text}"),
    LogEvent.GHOST_REMOVED: LogMessage(_DEBUG, "CPG", "Removed stale group member on node {a}"),
    LogEvent.CLIENT_REFUSED: LogMessage(_WARNING, "MAIN", "Refused client with {text}"),
    LogEvent.CLIENT_MALFORMED: LogMessage(_WARNING, "MAIN", "Client {a} disconnected: {text}"),
    LogEvent.CLIENT_TOO_SLOW: LogMessage(_WARNING, "MAIN", "Client {a} disconnected: {text}"),
    LogEvent.CLIENT_CONNECTED: LogMessage(_DEBUG, "MAIN", "Client {a} connected: {text}"),
    LogEvent.CLIENT_GONE: LogMessage(_DEBUG, "MAIN", "Client {a} disconnected: {text}"),
    LogEvent.CLIENT_MISCOUNTED: LogMessage(
        _WARNING, "MAIN", "Client {a} announced more requests than it had sent: {text}"
    ),
    LogEvent.SEND_FAILED: LogMessage(_WARNING, "TOTEM", "Send failed: {text}"),
    LogEvent.RECEIVE_FAILED: LogMessage(_WARNING, "TOTEM", "Receive failed: {text}"),
    LogEvent.SEGMENTATION_REFUSED: LogMessage(
        _DEBUG, "TOTEM", "UDP segmentation offload is unavailable: sending datagrams individually"
    ),
    LogEvent.RECEIVE_OFFLOAD_REFUSED: LogMessage(
        _DEBUG, "TOTEM", "The kernel does not support UDP_GRO"
    ),
    LogEvent.SOCKET_BUFFER_REFUSED: LogMessage(
        _WARNING,
        "TOTEM",
        "Requested a socket buffer of {b} bytes but got {a}; raise net.core.rmem_max and wmem_max",
    ),
    LogEvent.TARGET_UNKNOWN: LogMessage(
        _WARNING, "TOTEM", "Node {a} has no address in the nodelist"
    ),
    LogEvent.KEY_INSTALLED: LogMessage(
        _NOTICE, "TOTEM", "Authkey {text} is installed and accepted"
    ),
    LogEvent.KEY_USED: LogMessage(
        _NOTICE, "TOTEM", "Authkey {text} is active; the previous key is still accepted"
    ),
    LogEvent.KEY_REMOVED: LogMessage(
        _NOTICE, "TOTEM", "Authkey {text} is removed and no longer accepted"
    ),
    LogEvent.KEY_REFUSED: LogMessage(_WARNING, "TOTEM", "Rejected authkey from node {a}: {text}"),
    LogEvent.KEY_NOT_TAKEN: LogMessage(
        _WARNING, "TOTEM", "Node {a} has not acknowledged authkey {text}; check that node's log"
    ),
    LogEvent.KEYS_NOT_STORED: LogMessage(_ERROR, "TOTEM", "Failed to store authkeys: {text}"),
    LogEvent.STARTED: LogMessage(
        _NOTICE, "MAIN", "Corosync Cluster Engine (Unisono {text}) starting up"
    ),
    LogEvent.TRANSPORT_STARTING: LogMessage(_NOTICE, "TOTEM", "Initializing transport ({text})."),
    LogEvent.SERVICES_STOPPING: LogMessage(
        _NOTICE, "SERV", "Unloading all Corosync service engines."
    ),
    LogEvent.EXITED: LogMessage(_NOTICE, "MAIN", "Corosync Cluster Engine exiting normally"),
    LogEvent.EXITED_WITH_ERROR: LogMessage(
        _ERROR, "MAIN", "Corosync Cluster Engine exiting with status {a}."
    ),
    LogEvent.TOKEN_LATE: LogMessage(_NOTICE, "TOTEM", "Token has not been received in {a} ms"),
    LogEvent.NOT_SCHEDULED: LogMessage(
        _WARNING,
        "MAIN",
        "Corosync main process was not scheduled (@{b}) for {a:.4f} ms (threshold is {text} ms). "
        "Consider token timeout increase.",
    ),
    LogEvent.MEMBERS_FAILED: LogMessage(
        _NOTICE, "TOTEM", "Failed to receive the leave message. failed: {text}"
    ),
    LogEvent.RECORDER_FAILED: LogMessage(
        _WARNING, "MAIN", "Blackbox recording is disabled: {text}"
    ),
    LogEvent.RECORDER_RESUMED: LogMessage(
        _NOTICE, "MAIN", "Blackbox recording resumed; {a} records were lost"
    ),
    LogEvent.CRASH_DUMPER_ENDED: LogMessage(
        _WARNING, "MAIN", "The blackbox cannot be saved after a crash: {text}"
    ),
    LogEvent.BLACKBOX_DUMPED: LogMessage(_NOTICE, "MAIN", "Wrote blackbox dump to {text}"),
    LogEvent.BLACKBOX_NOT_DUMPED: LogMessage(
        _WARNING, "MAIN", "Failed to write blackbox dump: {text}"
    ),
    LogEvent.RELOAD_ORDERED: LogMessage(_NOTICE, "CFG", "Config reload requested by node {a}"),
    LogEvent.RELOAD_DROPPED: LogMessage(
        _WARNING, "CFG", "Config reload requested by node {a} was vetoed; {text}"
    ),
    LogEvent.RELOAD_VETOED: LogMessage(
        _ERROR, "CFG", "Config reload vetoed by node {a}: {text}", per_subject=True
    ),
    LogEvent.NODE_MISCONFIGURED: LogMessage(
        _WARNING, "CFG", "Node {a} is misconfigured: {text}", per_subject=True
    ),
    LogEvent.CONFIGURATION_REFUSED: LogMessage(
        _ERROR, "CFG", "Unable to reload the configuration: {text}", per_subject=True
    ),
    LogEvent.SETTING_CHANGED: LogMessage(_NOTICE, "CFG", "{text}", per_subject=True),
    LogEvent.RESTART_PENDING: LogMessage(
        _WARNING, "CFG", "This change awaits a restart: {text}", per_subject=True
    ),
    LogEvent.LOGS_REOPENED: LogMessage(_NOTICE, "MAIN", "Reopened log files"),
    LogEvent.RELOAD_ENDED: LogMessage(_NOTICE, "CFG", "Config reload: {text}"),
    LogEvent.STATE_RECORDED: LogMessage(Level.DEBUG, "MAIN", "State: {text}"),
    LogEvent.SETTINGS_DIFFER: LogMessage(
        _WARNING,
        "CFG",
        "Totem or quorum settings differ from the rest of the cluster on these nodes: {text}. "
        "Make corosync.conf identical on all nodes, then run `unisono admin reload`",
    ),
    LogEvent.STOPPING: LogMessage(_NOTICE, "MAIN", "{text}"),
    LogEvent.PRIORITY_REFUSED: LogMessage(_WARNING, "MAIN", "Could not raise the priority: {text}"),
    LogEvent.MEMORY_LOCK_REFUSED: LogMessage(_WARNING, "MAIN", "Could not lock memory: {text}"),
    LogEvent.CLIENTS_PAUSED: LogMessage(
        _DEBUG, "MAIN", "Clients paused: the ring is busy or changing"
    ),
    LogEvent.CLIENTS_RESUMED: LogMessage(_DEBUG, "MAIN", "Clients resumed"),
    LogEvent.CLIENT_BACKLOG_STARTED: LogMessage(
        _NOTICE,
        "MAIN",
        "A client on node {a} is lagging ({text}); senders to its group will wait for it",
        per_subject=True,
    ),
    LogEvent.CLIENT_BACKLOG_ENDED: LogMessage(
        _NOTICE, "MAIN", "A client on node {a} is no longer lagging ({text})", per_subject=True
    ),
    LogEvent.CLIENT_ASLEEP: LogMessage(
        _WARNING,
        "MAIN",
        "A client on node {a} has stopped reading ({text}); its group no longer waits for it",
        per_subject=True,
    ),
    LogEvent.CLIENT_AWAKE: LogMessage(
        _NOTICE, "MAIN", "A client on node {a} has resumed reading ({text})", per_subject=True
    ),
    LogEvent.RING_SEQ_STORED: LogMessage(_DEBUG, "TOTEM", "Reserved ring sequences up to {a:x}"),
    LogEvent.DISK_WRITE_PENDING: LogMessage(
        _WARNING, "MAIN", "Slow disk: still writing {text} after {b} ms"
    ),
    LogEvent.DISK_WRITE_SLOW: LogMessage(_WARNING, "MAIN", "Slow disk: writing {text} took {b} ms"),
    LogEvent.RING_SEQ_NOT_STORED: LogMessage(
        _ERROR,
        "MAIN",
        "{text}. This node keeps running, but cannot be restarted until this is fixed",
    ),
    LogEvent.RING_SEQ_STORED_AGAIN: LogMessage(
        _NOTICE, "MAIN", "Ring sequence stored in {text} again"
    ),
    LogEvent.VIEW_INSTALLED: LogMessage(_NOTICE, "TOTEM", "{text}"),
    LogEvent.MEMBERS_AGREED: LogMessage(_NOTICE, "QUORUM", "{text}"),
    LogEvent.RING_SEQ_UNREADABLE: LogMessage(_WARNING, "MAIN", "{text}"),
    LogEvent.CONFIG_WARNING: LogMessage(_WARNING, "MAIN", "{text}", per_subject=True),
    LogEvent.TOKEN_VISITED: LogMessage(_TRACE, "TOTEM", "Token received: sequence {a}, {b} sent"),
    LogEvent.TOKEN_USED: LogMessage(_TRACE, "TOTEM", "Held token used: sequence {a}, {b} sent"),
    LogEvent.TOKEN_LOADED: LogMessage(_TRACE, "TOTEM", "Token starts carrying at sequence {a}"),
    LogEvent.WINDOW_REDUCED: LogMessage(_TRACE, "TOTEM", "Congestion window reduced to {a} bytes"),
    LogEvent.MESSAGE_SLICED: LogMessage(_TRACE, "TOTEM", "Retransmitting message {a} in slices"),
    LogEvent.TOKEN_KEPT_MOVING: LogMessage(_TRACE, "TOTEM", "Token keeps moving at sequence {a}"),
    LogEvent.TOKEN_LENT: LogMessage(_TRACE, "TOTEM", "Token lent to node {a} at sequence {b}"),
    LogEvent.TOKEN_RECALLED: LogMessage(_TRACE, "TOTEM", "Lent token recalled at sequence {a}"),
    LogEvent.LOAN_LOST: LogMessage(_TRACE, "TOTEM", "Recall found no borrower at sequence {a}"),
    LogEvent.JOIN_HEARD: LogMessage(
        _TRACE, "TOTEM", "Join message from node {a}, ring sequence {b}"
    ),
    LogEvent.FLOW_LIMITED: LogMessage(_TRACE, "TOTEM", "Flow control: {a} sent, {b} queued"),
    LogEvent.MEMBER_SILENT: LogMessage(
        _WARNING,
        "TOTEM",
        "A processor failed, forming new configuration: node {a} is unreachable",
        per_subject=True,
    ),
    LogEvent.NODE_INCOMPATIBLE: LogMessage(_WARNING, "TOTEM", "Refused {text}"),
    LogEvent.INVALID_DIGEST: LogMessage(_WARNING, "TOTEM", "{text}"),
    LogEvent.SESSION_OLD: LogMessage(
        _WARNING,
        "TOTEM",
        "Session renewal with node {a} is overdue: the node is not responding",
        per_subject=True,
    ),
    LogEvent.NODE_ID_TWICE: LogMessage(_ERROR, "TOTEM", "Node ID {a} is used by two hosts"),
    LogEvent.LINK_UP: LogMessage(_NOTICE, "TOTEM", "Link {b} to node {a} is up", per_subject=True),
    LogEvent.LINK_DOWN: LogMessage(
        _WARNING, "TOTEM", "Link {b} to node {a} is down", per_subject=True
    ),
    LogEvent.LINK_DEGRADED: LogMessage(
        _WARNING, "TOTEM", "Link {b} to node {a} is degraded: {text}", per_subject=True
    ),
    LogEvent.LINK_RECOVERED: LogMessage(
        _NOTICE, "TOTEM", "Link {b} to node {a} is no longer degraded", per_subject=True
    ),
    LogEvent.LINK_SWITCHED: LogMessage(
        _NOTICE, "TOTEM", "Traffic to node {a} moves from link {text} to link {b}", per_subject=True
    ),
    LogEvent.LINK_TOO_NARROW: LogMessage(
        _ERROR,
        "TOTEM",
        "Link {b} to node {a} is unusable: it passes pings, but drops UDP payloads of {text} bytes",
        per_subject=True,
    ),
    LogEvent.PATH_MTU_LOWERED: LogMessage(
        _WARNING,
        "TOTEM",
        "Path MTU of link {b} to node {a} lowered: the largest UDP payload is {text}",
        per_subject=True,
    ),
    LogEvent.PATH_MTU_RAISED: LogMessage(
        _NOTICE,
        "TOTEM",
        "Path MTU of link {b} to node {a} raised: the largest UDP payload is {text}",
        per_subject=True,
    ),
    LogEvent.PEER_GONE: LogMessage(
        _DEBUG,
        "TOTEM",
        "The daemon on node {a} is down: its port is closed and it is not responding",
    ),
    LogEvent.FRAMES_SPOILED: LogMessage(
        _WARNING,
        "TOTEM",
        "Forged packets are corrupting frames sent to node {a}: encrypting each packet separately",
    ),
    LogEvent.SENDER_KEY_RENEWED: LogMessage(_DEBUG, "TOTEM", "Sending with key generation {a}"),
    LogEvent.NODE_REFUSES: LogMessage(
        _WARNING,
        "TOTEM",
        "Node {a} refuses to form a ring with node {b}: compare the nodelists of both nodes",
    ),
    LogEvent.NODE_EXCLUDED: LogMessage(
        _WARNING, "TOTEM", "Excluding node {a} from the ring (cause: {text})"
    ),
    LogEvent.NODE_READMITTED: LogMessage(_NOTICE, "TOTEM", "Node {a} may rejoin the ring"),
    LogEvent.PAIR_BROKEN: LogMessage(
        _WARNING, "TOTEM", "Nodes {a} and {b} cannot reach each other"
    ),
    LogEvent.EXCLUDED_BY_PEER: LogMessage(
        _WARNING, "TOTEM", "Node {a} has excluded this node from the ring (cause: {text})"
    ),
    LogEvent.NODELIST_DIFFERS: LogMessage(
        _WARNING,
        "TOTEM",
        "Node {a} is in the nodelist of node {b} but not in the local one: compare the two "
        "nodelists",
    ),
    LogEvent.NO_ANSWER: LogMessage(
        _WARNING,
        "TOTEM",
        "No response from node {a}: its daemon is not running, or this node is missing from its "
        "nodelist",
        per_subject=True,
    ),
    LogEvent.LINK_NOT_OPENED: LogMessage(_WARNING, "TOTEM", "Cannot open link {a} yet: {text}"),
    LogEvent.LINK_ADDRESS_LOST: LogMessage(
        _WARNING, "TOTEM", "Link {a} is unusable: no interface has the address {text} any more"
    ),
    LogEvent.LINK_OPENED: LogMessage(_NOTICE, "TOTEM", "Opened link {a}: its address is available"),
    LogEvent.ADDRESS_CHANGED: LogMessage(
        _NOTICE, "TOTEM", "Node {a} on link {b}: {text}", per_subject=True
    ),
    LogEvent.NODE_ABSENT: LogMessage(_WARNING, "TOTEM", "{text}"),
    LogEvent.NAME_UNRESOLVED: LogMessage(
        _WARNING, "TOTEM", "Node {a} on link {b}: {text}", per_subject=True
    ),
    LogEvent.FENCING_REQUEST_DROPPED: LogMessage(_WARNING, "FENCE", "{text}"),
    LogEvent.HYPERVISOR_TOLD: LogMessage(_NOTICE, "FENCE", "{text}"),
}
