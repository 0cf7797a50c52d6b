"""What each log event says: level, subsystem and text, as a Corosync administrator knows them.

Corosync:    the log_printf calls of corosync exec/totemsrp.c, totemudpu.c, cpg.c, main.c.
Invariants:  a log event without a line here is counted and not logged.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from unisono._base.log_events import LogEvent


class Level(IntEnum):
    """Severity: Corosync's nine levels, spaced as the standard library spaces its own."""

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
    """`text` may use {a}, {b} and {text} of the log event."""

    level: Level
    subsystem: str
    text: str
    is_each: bool = False
    """Many at once are not the same: each says something of another link, node or setting. Only for
    what the configuration names, not for what a stranger sends."""


_TRACE = Level.TRACE
_DEBUG, _NOTICE, _WARNING, _ERROR = Level.DEBUG, Level.NOTICE, Level.WARNING, Level.ERROR

LOG_MESSAGES: Final[dict[LogEvent, LogMessage]] = {
    LogEvent.DATAGRAM_MALFORMED: LogMessage(
        _WARNING, "TOTEM", "Malformed datagram dropped: {text}"
    ),
    LogEvent.DATAGRAM_FOREIGN_VERSION: LogMessage(
        _WARNING, "TOTEM", "Datagram of a foreign protocol version dropped: {text}"
    ),
    LogEvent.DATAGRAM_UNLISTED_SOURCE: LogMessage(
        _WARNING, "TOTEM", "Packet rejected from {text}, which is not in the nodelist"
    ),
    LogEvent.TOKEN_DUPLICATE: LogMessage(_DEBUG, "TOTEM", "Token from {a} seen before, dropped"),
    LogEvent.TOKEN_FOREIGN_RING: LogMessage(
        _DEBUG, "TOTEM", "Token of another ring from {a} dropped"
    ),
    LogEvent.TOKEN_DISCARDED: LogMessage(
        _DEBUG, "TOTEM", "Token from {a} dropped while no ring is formed"
    ),
    LogEvent.JOIN_IGNORED: LogMessage(_DEBUG, "TOTEM", "Stale join message from {a} ignored"),
    LogEvent.RING_SEQ_CLAMPED: LogMessage(
        _WARNING, "TOTEM", "Join or commit message of {a} claims an absurd ring sequence {b:#x}"
    ),
    LogEvent.PACKET_MALFORMED: LogMessage(
        _WARNING, "TOTEM", "Malformed packet from {a} dropped: {text}"
    ),
    LogEvent.FRAGMENT_ORPHANED: LogMessage(
        _DEBUG, "TOTEM", "Fragment from {a} without a beginning dropped"
    ),
    LogEvent.NODE_ID_DUPLICATE: LogMessage(_ERROR, "TOTEM", "Another node uses our node id {a}"),
    LogEvent.MESSAGE_OUT_OF_WINDOW: LogMessage(
        _WARNING, "TOTEM", "Message {b} of {a} is out of the window"
    ),
    LogEvent.COMMIT_TOKEN_IGNORED: LogMessage(_DEBUG, "TOTEM", "Commit token from {a} ignored"),
    LogEvent.NODE_UNKNOWN: LogMessage(
        _WARNING, "TOTEM", "Message of node {a}, which is not in the nodelist"
    ),
    LogEvent.SOURCE_DIFFERS: LogMessage(
        _WARNING,
        "TOTEM",
        "Node {a} sends from the address that the nodelist gives to node {b}: compare nodeid and "
        "ringN_addr in the configuration files",
    ),
    LogEvent.STATE_ENTERED: LogMessage(_DEBUG, "TOTEM", "Entering {text}"),
    LogEvent.TOKEN_LOST: LogMessage(
        _WARNING, "TOTEM", "A processor failed, forming new configuration: token timed out"
    ),
    LogEvent.WATCHDOG_ARMED: LogMessage(
        _NOTICE, "WD", "Watchdog {text} is armed: it resets this node after {a} s without a sign"
    ),
    LogEvent.WATCHDOG_DISARMED: LogMessage(_NOTICE, "WD", "Watchdog {text} is disarmed"),
    LogEvent.WATCHDOG_FAILED: LogMessage(_ERROR, "WD", "Cannot use the watchdog {text}"),
    LogEvent.RESOURCE_FAILED: LogMessage(_ERROR, "MON", "Resource {text}"),
    LogEvent.RESOURCE_RECOVERED: LogMessage(_NOTICE, "MON", "Resource {text}"),
    LogEvent.GATHER_ORDERED: LogMessage(
        _WARNING, "MAIN", "Forcing into GATHER state, as an administrator wants"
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
    LogEvent.RECOVERY_STARTED: LogMessage(
        _DEBUG, "TOTEM", "Recovery of the old ring's messages started"
    ),
    LogEvent.MESSAGE_SKIPPED: LogMessage(
        _WARNING, "TOTEM", "Message {b} of {a} is lost to every member"
    ),
    LogEvent.SYNC_STARTED: LogMessage(_DEBUG, "SYNC", "Synchronization of the services started"),
    LogEvent.SYNC_FINISHED: LogMessage(
        _NOTICE, "MAIN", "Completed service synchronization, ready to provide service"
    ),
    LogEvent.SYNC_ABORTED: LogMessage(
        _DEBUG, "SYNC", "Synchronization aborted by a membership change"
    ),
    LogEvent.SERVICE_MESSAGE_MALFORMED: LogMessage(
        _WARNING, "SERV", "Malformed service message from node {a} dropped: {text}"
    ),
    LogEvent.SERVICE_MESSAGE_UNKNOWN: LogMessage(
        _DEBUG, "SERV", "Unknown service message from node {a} dropped"
    ),
    LogEvent.SENDER_UNKNOWN: LogMessage(
        _DEBUG, "SERV", "Message of unknown sender on node {a} dropped"
    ),
    LogEvent.CONFIG_VERSION_MISMATCH: LogMessage(
        _ERROR, "CMAP", "Received config version differs from ours: {text}"
    ),
    LogEvent.QUORUM_CHANGED: LogMessage(_NOTICE, "QUORUM", "{text}"),
    LogEvent.QUORUM_WAITS: LogMessage(
        _NOTICE,
        "VOTEQ",
        "Waiting for all cluster members. Current votes: {a} expected_votes: {b}",
    ),
    LogEvent.QUORUM_MISSING: LogMessage(_NOTICE, "VOTEQ", "No quorum: {text}"),
    LogEvent.QUORUM_DEVICE_SILENT: LogMessage(
        _WARNING, "VOTEQ", "Lost contact with quorum device {text}: it has no vote"
    ),
    LogEvent.EXPECTED_VOTES_FILE: LogMessage(_WARNING, "VOTEQ", "{text}"),
    LogEvent.NODE_KILLED: LogMessage(_NOTICE, "CFG", "Killed by node {a}: {text}"),
    LogEvent.GHOST_REMOVED: LogMessage(_DEBUG, "CPG", "Process of node {a} that is gone removed"),
    LogEvent.CLIENT_REFUSED: LogMessage(_WARNING, "MAIN", "Refused client with {text}"),
    LogEvent.CLIENT_MALFORMED: LogMessage(_WARNING, "MAIN", "Client {a} disconnected: {text}"),
    LogEvent.CLIENT_TOO_SLOW: LogMessage(_WARNING, "MAIN", "Client {a} disconnected: {text}"),
    LogEvent.CLIENT_CONNECTED: LogMessage(_DEBUG, "MAIN", "Client {a} connected: {text}"),
    LogEvent.CLIENT_GONE: LogMessage(_DEBUG, "MAIN", "Client {a} gone: {text}"),
    LogEvent.CLIENT_MISCOUNTED: LogMessage(
        _WARNING, "MAIN", "Client {a} announced more requests than it had sent: {text}"
    ),
    LogEvent.SEND_FAILED: LogMessage(_WARNING, "TOTEM", "Sending failed: {text}"),
    LogEvent.RECEIVE_FAILED: LogMessage(_WARNING, "TOTEM", "Receiving failed: {text}"),
    LogEvent.SEGMENTATION_REFUSED: LogMessage(
        _DEBUG, "TOTEM", "The kernel refuses UDP segmentation here: sending one by one"
    ),
    LogEvent.RECEIVE_OFFLOAD_REFUSED: LogMessage(_DEBUG, "TOTEM", "The kernel has no UDP_GRO"),
    LogEvent.SOCKET_BUFFER_REFUSED: LogMessage(
        _WARNING,
        "TOTEM",
        "Socket buffer of {b} bytes refused, using {a}; raise net.core.rmem_max and wmem_max",
    ),
    LogEvent.TARGET_UNKNOWN: LogMessage(
        _WARNING, "TOTEM", "Node {a} has no address in the nodelist"
    ),
    LogEvent.KEY_INSTALLED: LogMessage(
        _NOTICE, "TOTEM", "Authkey {text} is installed and accepted"
    ),
    LogEvent.KEY_USED: LogMessage(
        _NOTICE, "TOTEM", "Authkey {text} is active; the one before is still accepted"
    ),
    LogEvent.KEY_REMOVED: LogMessage(
        _NOTICE, "TOTEM", "Authkey {text} is removed: it is refused from now on"
    ),
    LogEvent.KEY_REFUSED: LogMessage(_WARNING, "TOTEM", "Authkey from node {a} refused: {text}"),
    LogEvent.KEY_NOT_TAKEN: LogMessage(
        _WARNING, "TOTEM", "Node {a} does not acknowledge authkey {text}; its log tells why"
    ),
    LogEvent.KEYS_NOT_STORED: LogMessage(_ERROR, "TOTEM", "Authkeys are not stored: {text}"),
    LogEvent.STARTED: LogMessage(_NOTICE, "MAIN", "{text}"),
    LogEvent.RECORDER_FAILED: LogMessage(_WARNING, "MAIN", "The blackbox is off: {text}"),
    LogEvent.RECORDER_RESUMED: LogMessage(
        _NOTICE, "MAIN", "The blackbox is on; {a} records are missing before"
    ),
    LogEvent.CRASH_DUMPER_ENDED: LogMessage(
        _WARNING, "MAIN", "The blackbox cannot be saved after a crash: {text}"
    ),
    LogEvent.BLACKBOX_DUMPED: LogMessage(_NOTICE, "MAIN", "The blackbox is written to {text}"),
    LogEvent.BLACKBOX_NOT_DUMPED: LogMessage(
        _WARNING, "MAIN", "The blackbox is not written: {text}"
    ),
    LogEvent.RELOAD_ORDERED: LogMessage(_NOTICE, "CFG", "Config reload requested by node {a}"),
    LogEvent.RELOAD_DROPPED: LogMessage(
        _WARNING, "CFG", "Config reload of node {a} is given up: nothing was changed"
    ),
    LogEvent.CONFIGURATION_REFUSED: LogMessage(
        _ERROR, "CFG", "Unable to reload the configuration: {text}", is_each=True
    ),
    LogEvent.SETTING_CHANGED: LogMessage(_NOTICE, "CFG", "{text}", is_each=True),
    LogEvent.SETTING_KEPT: LogMessage(
        _WARNING, "CFG", "Kept until the next start: {text}", is_each=True
    ),
    LogEvent.LOGS_REOPENED: LogMessage(_NOTICE, "MAIN", "Log files are opened again"),
    LogEvent.RELOAD_ENDED: LogMessage(_NOTICE, "CFG", "Config reload: {text}"),
    LogEvent.STATE_RECORDED: LogMessage(Level.DEBUG, "MAIN", "State: {text}"),
    LogEvent.SETTINGS_DIFFER: LogMessage(
        _WARNING,
        "CFG",
        "Settings of the ring or votes are others on these nodes than on the rest: {text}. Make "
        "corosync.conf equal everywhere, then `unisono reload`",
    ),
    LogEvent.STOPPING: LogMessage(_NOTICE, "MAIN", "{text}"),
    LogEvent.PRIORITY_REFUSED: LogMessage(_WARNING, "MAIN", "Could not raise the priority: {text}"),
    LogEvent.MEMORY_LOCK_REFUSED: LogMessage(_WARNING, "MAIN", "Could not lock memory: {text}"),
    LogEvent.CLIENTS_PAUSED: LogMessage(
        _DEBUG, "MAIN", "Clients paused: the ring is busy or changing"
    ),
    LogEvent.CLIENTS_RESUMED: LogMessage(_DEBUG, "MAIN", "Clients resumed"),
    LogEvent.RING_SLOWED: LogMessage(
        _DEBUG, "TOTEM", "Holding the ring: a client leaves {a} bytes unread"
    ),
    LogEvent.CLIENT_ASLEEP: LogMessage(
        _WARNING,
        "MAIN",
        "Client {a} ({text}) has stopped reading and leaves {b} bytes of messages unread: "
        "nobody waits for it any more",
    ),
    LogEvent.CLIENT_AWAKE: LogMessage(_NOTICE, "MAIN", "Client {a} ({text}) reads again"),
    LogEvent.RING_UNSLOWED: LogMessage(_DEBUG, "TOTEM", "No longer holding the ring back"),
    LogEvent.RING_SEQ_STORED: LogMessage(_DEBUG, "TOTEM", "Stored new ring sequence {a:x}"),
    LogEvent.RING_SEQ_NOT_STORED: LogMessage(
        _ERROR, "MAIN", "{text}. This node goes on, but it cannot start again until this is solved"
    ),
    LogEvent.RING_SEQ_STORED_AGAIN: LogMessage(
        _NOTICE, "MAIN", "Ring sequence stored in {text} again"
    ),
    LogEvent.VIEW_INSTALLED: LogMessage(_NOTICE, "TOTEM", "{text}"),
    LogEvent.MEMBERS_AGREED: LogMessage(_NOTICE, "QUORUM", "{text}"),
    LogEvent.RING_SEQ_UNREADABLE: LogMessage(_WARNING, "MAIN", "{text}"),
    LogEvent.CONFIG_WARNING: LogMessage(_WARNING, "MAIN", "{text}", is_each=True),
    LogEvent.TOKEN_VISITED: LogMessage(
        _TRACE, "TOTEM", "The token was here: sequence {a}, {b} sent"
    ),
    LogEvent.TOKEN_USED: LogMessage(
        _TRACE, "TOTEM", "The token is still here: sequence {a}, {b} sent"
    ),
    LogEvent.JOIN_HEARD: LogMessage(_TRACE, "TOTEM", "Join message from {a}, ring sequence {b}"),
    LogEvent.FLOW_LIMITED: LogMessage(_TRACE, "TOTEM", "Flow control: {a} sent, {b} have to wait"),
    LogEvent.MEMBER_SILENT: LogMessage(
        _WARNING, "TOTEM", "Node {a} is out of reach, forming new configuration", is_each=True
    ),
    LogEvent.INVALID_DIGEST: LogMessage(_WARNING, "TOTEM", "{text}"),
    LogEvent.SESSION_OLD: LogMessage(
        _WARNING,
        "TOTEM",
        "The session with node {a} is overdue for renewal: it does not answer",
        is_each=True,
    ),
    LogEvent.NODE_ID_TWICE: LogMessage(_ERROR, "TOTEM", "Node id {a} is used by two hosts"),
    LogEvent.LINK_UP: LogMessage(_NOTICE, "TOTEM", "Link {b} to node {a} is up", is_each=True),
    LogEvent.LINK_DOWN: LogMessage(_WARNING, "TOTEM", "Link {b} to node {a} is down", is_each=True),
    LogEvent.PEER_GONE: LogMessage(
        _DEBUG, "TOTEM", "Node {a}: port closed and no answer, the daemon is gone"
    ),
    LogEvent.FRAMES_SPOILED: LogMessage(
        _WARNING,
        "TOTEM",
        "Frames to node {a} are damaged by forged packets: encrypting each packet by itself",
    ),
    LogEvent.SENDER_KEY_RENEWED: LogMessage(_DEBUG, "TOTEM", "Sending with key generation {a}"),
    LogEvent.NODE_REFUSES: LogMessage(
        _WARNING,
        "TOTEM",
        "Node {a} does not agree to a ring with node {b}: compare the nodelist of both files",
    ),
    LogEvent.NODES_LEFT_OUT: LogMessage(_WARNING, "TOTEM", "{text}"),
    LogEvent.NODELIST_DIFFERS: LogMessage(
        _WARNING,
        "TOTEM",
        "Our nodelist has no node {a}, node {b}'s has: compare the nodelist of both files",
    ),
    LogEvent.NO_ANSWER: LogMessage(
        _WARNING,
        "TOTEM",
        "No answer from node {a}: its daemon does not run, or its nodelist lacks this node",
        is_each=True,
    ),
    LogEvent.LINK_NOT_OPENED: LogMessage(_WARNING, "TOTEM", "Link {a} is not used yet: {text}"),
    LogEvent.ADDRESS_CHANGED: LogMessage(
        _NOTICE, "TOTEM", "Node {a} on link {b}: {text}", is_each=True
    ),
    LogEvent.NODE_ABSENT: LogMessage(_WARNING, "TOTEM", "{text}"),
    LogEvent.NAME_UNRESOLVED: LogMessage(
        _WARNING, "TOTEM", "Node {a} on link {b}: {text}", is_each=True
    ),
    LogEvent.FENCING_REQUEST_DROPPED: LogMessage(_WARNING, "FENCE", "{text}"),
    LogEvent.HYPERVISOR_TOLD: LogMessage(_NOTICE, "FENCE", "{text}"),
}
