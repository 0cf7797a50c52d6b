"""The schema: every directive of corosync.conf(5), one row each, from which all else follows.

Interface:   `SECTIONS`; `find` and `directive` look rows up. A new directive is a row here and the
             field of config.settings that it sets.
See also:    man corosync.conf(5), votequorum(5), corosync-qdevice(8); corosync exec/totemconfig.c.
Invariants:  the only place that knows a default, a bound, a unit, a type or a choice.
"""

from typing import Final

from unisono._base.config.directive import (
    I32,
    U8,
    U16,
    U64,
    Directive,
    SectionRow,
    Status,
    count,
    number,
    section,
    text,
    timer,
    word,
)  # fmt: skip
from unisono._base.limits import (
    BLACKBOX_BYTES_MAX,
    BLACKBOX_BYTES_MIN,
    KNET_FRAME_BYTES_MAX,
    LINKS_MAX,
    MIB,
)

_HOLD_MS_MIN: Final = 14
"""MINIMUM_TIMEOUT_HOLD: the least time-out * 0.8 - 10."""
_DIGITS_MAX: Final = 9
_LATER: Final = Status.LATER
_OBSOLETE: Final = Status.OBSOLETE
_OTHERS: Final = Status.OTHERS
_FACILITIES: Final = (
    "auth authpriv cron daemon ftp kern lpr mail news syslog user uucp "
    "local0 local1 local2 local3 local4 local5 local6 local7"
)
_PRIORITIES: Final = "alert crit debug emerg err error info notice warning"


def link_of(key: str) -> int | None:
    """The link that `ringN_addr` is about, None for another key."""
    digits = key.removeprefix("ring").removesuffix("_addr")
    if not (digits.isascii() and digits.isdigit() and len(digits) <= _DIGITS_MAX):
        return None
    return int(digits) if key == f"ring{int(digits)}_addr" else None


def _resource(path: str, meaning: str) -> SectionRow:
    return section(
        path,
        meaning,
        number("poll_period", 3000, "Interval between checks.", _LATER, kind=U64, unit="ms"),
        text("max", "Highest allowed value.", _LATER),
        text("recovery", "Action above it: none, watchdog, reboot, ...", _LATER),
    )


def _host_resource(path: str, meaning: str, highest: str) -> SectionRow:
    return section(
        path,
        meaning,
        number("poll_period", 3000, "Interval between checks.", kind=U64, unit="ms", low=500,
            high=120_000),
        text("max", f"Highest allowed value, {highest}."),
        word("recovery", "none", "none watchdog quit reboot",
            "What follows above it; all but none let the watchdog reset the node.",
            later="shutdown"),
    )  # fmt: skip


# fmt: off
_LOG_TARGETS: Final = (
    word("to_stderr", "yes", "yes no on off", "Log to standard error.", reload=True),
    word("to_syslog", "yes", "yes no on off", "Log to syslog.", reload=True),
    word("to_logfile", "no", "yes no on off", "Log to logfile.", reload=True),
    text("logfile", "Path of the log file; opened with to_logfile only.", reload=True),
    word("debug", "off", "on off trace",
        "Log debug messages; on and trace override the priorities.", reload=True),
    word("syslog_facility", "daemon", _FACILITIES, "Syslog facility; the same for all subsystems.",
        reload=True),
    word("syslog_priority", "info", _PRIORITIES, "Minimum level for syslog.", any_case=True,
        reload=True),
    word("logfile_priority", "info", _PRIORITIES, "Minimum level for logfile and standard error.",
        any_case=True, reload=True),
    word("to_file", None, "yes no on off", "to_logfile of 1.x.", _OBSOLETE),
    word("syslog_level", None, _PRIORITIES, "syslog_priority of 1.x.", _OBSOLETE, any_case=True),
)
"""Valid at the top of logging and for one subsystem, which has the top's values by default."""

SECTIONS: Final[dict[str, SectionRow]] = {each.path: each for each in (
    section(
        "totem", "The cluster protocol.",
        number("version", None, "Version of this file's format; required.", low=2, high=2),
        text("cluster_name",
            "Name of the cluster, the same on all nodes: ust derives its keys from it, udp its "
            "multicast address. To change it, stop all nodes, then start them.", common=True),
        text("cluster_uuid", "Written and read by pcs.", _OTHERS),
        word("transport", None, "ust knet udpu udp",
            "How packets travel. ust: between Unisono nodes, always encrypted. The others: also to "
            "Corosync nodes; of them, knet can encrypt. Without this line it is knet if the file "
            "has ip_version, link_mode or a key that begins with knet_, or if the daemon was "
            "started as corosync; else ust.", derived="ust or knet", common=True),
        word("ip_version", None, "ipv4 ipv6 ipv4-6 ipv6-4",
            "Address family that names resolve to; the first is preferred. Default ipv4 with udp, "
            "else ipv6-4."),
        number("config_version", 0,
            "Version of the configuration; a node that joins with an older one stops.", kind=U64,
            reload=True),
        number("netmtu", 1500,
            "Largest IP packet of the ring, IPv4 or IPv6 (udpu, udp); largest message before it is "
            f"cut into packets (knet, default {KNET_FRAME_BYTES_MAX}); ust detects it.",
            low=256, high=65_536, unit="bytes", zero_is_default=True),
        word("clear_node_high_bit", "no", "yes no", "Clear the top bit of generated node ids."),
        word("block_unlisted_ips", "yes", "yes no",
            "Drop datagrams from addresses that are not in the node list (udpu)."),
        timer("token", 3000,
            "Token timeout: how long without a token before a failure is assumed."),
        number("token_coefficient", 650, "Added to the token timeout for each node beyond two.",
            unit="ms", reload=True),
        number("token_warning", 75,
            "Warn when this share of the token timeout has passed; 0: never.", high=100, unit="%",
            reload=True),
        count("token_retransmits_before_loss_const", 4,
            "Token retransmissions before the token timeout."),
        timer("token_retransmit", None, "Token retransmission timeout.",
            derived="token / (token_retransmits_before_loss_const + 0.2)"),
        timer("hold", None, "Token hold time when idle.", low=_HOLD_MS_MIN,
            derived="token_retransmit * 0.8 - 10"),
        timer("join", 50, "Interval between join messages."),
        number("send_join", 0, "Maximum random delay before a join message.", unit="ms",
            reload=True),
        timer("consensus", None, "Timeout for agreement on a membership; at least join.",
            derived="1.2 * token"),
        timer("merge", 200, "Interval between merge detection messages when idle."),
        timer("downcheck", 1000, "Interval between checks of an interface that is down.", _LATER),
        count("fail_recv_const", 2500, "Rotations without an expected message before regrouping."),
        count("seqno_unchanged_const", 30, "Idle rotations before the token is held."),
        count("miss_count_const", 5, "Token visits before a missing message is requested."),
        count("window_size", 50, "Maximum of messages per token rotation, all nodes."),
        count("max_messages", 17, "Maximum of messages per token visit, one node."),
        word("cancel_token_hold_on_retransmit", "no", "yes no",
            "Do not hold the token while retransmissions are requested.", reload=True),
        number("heartbeat_failures_allowed", 0, "Heartbeats that may fail; 0 is off.", _LATER),
        timer("max_network_delay", 50, "Delay of one packet, for heartbeats.", _LATER),
        word("crypto_model", "nss", "nss openssl gcrypt",
            "Crypto library of Corosync nodes (knet); all have the same packets.", _OTHERS),
        word("crypto_cipher", None, "none aes128 aes192 aes256 chacha20",
            "Cipher: aes256 or chacha20 (ust); none, aes128, aes192 or aes256 (knet); none (udpu, "
            "udp).", derived="aes256 (ust), none (knet, udpu, udp)", common=True, knet_reload=True),
        word("crypto_hash", None, "none md5 sha1 sha256 sha384 sha512",
            "Message authentication (knet), needed with a cipher; the ciphers of ust include it.",
            derived="sha256 (ust), none (knet, udpu, udp)", common=True, knet_reload=True),
        word("secauth", None, "on off", "Short for aes256 and sha256 (knet); ust is never off.",
            derived="on (ust), off (knet, udpu, udp)", common=True, knet_reload=True),
        text("keyfile", "Path of the shared key (ust, knet).", default="/etc/corosync/authkey",
            knet_reload=True),
        text("key", "The shared key itself (ust, knet); keyfile takes precedence.", is_secret=True,
            common=True, knet_reload=True),
        text("ust_private_key_file",
            "Path of this node's private key (ust), when the node list has public keys.",
            default="/etc/corosync/ust_private_key"),
        word("link_mode", "passive", "passive active rr", "Use of several links (ust, knet).",
            reload=True),
        number("knet_mtu", 0, "MTU of all links (ust, knet); 0: detected.", unit="bytes",
            knet_reload=True),
        number("knet_pmtud_interval", 30, "Interval between MTU probes (ust, knet).", unit="s",
            zero_is_default=True, knet_reload=True),
        word("knet_compression_model", "none", "none zlib lz4 lz4hc lzo2 lzma bzip2 zstd",
            "Compression of messages (knet). Not lzo2; lz4 and zstd need packages.",
            knet_reload=True),
        number("knet_compression_threshold", 0,
            "Messages up to this size are not compressed (knet); 0: 100.", unit="bytes",
            knet_reload=True),
        number("knet_compression_level", 0,
            "Compression level (knet), as the library has it; 0: its own choice.",
            kind=I32, knet_reload=True),
        text("ip_dscp", "Service class of the packets.", _LATER, default="0"),
        number("nodeid", None, "Node id; use nodelist.node instead.", _OBSOLETE),
        number("threads", 0, "Threads of 1.x.", _OBSOLETE),
        text("rrp_mode", "Redundant rings of 1.x and 2.x.", _OBSOLETE),
        number("rrp_token_expired_timeout", None, "Redundant rings.", _OBSOLETE, unit="ms"),
        number("rrp_problem_count_timeout", None, "Redundant rings.", _OBSOLETE, unit="ms"),
        number("rrp_problem_count_threshold", None, "Redundant rings.", _OBSOLETE),
        number("rrp_problem_count_mcast_threshold", None, "Redundant rings.", _OBSOLETE),
        number("rrp_autorecovery_check_timeout", None, "Redundant rings.", _OBSOLETE, unit="ms"),
        text("vsftype", "Virtual synchrony filter of 1.x.", _OBSOLETE),
    ),
    section(
        "totem.interface",
        f"One link: 0..{LINKS_MAX - 1} (ust, knet); udpu and udp have link 0 only.",
        number("linknumber", 0, "Number of the link.", kind=U8, knet_reload=True),
        text("bindnetaddr", "Own address or its network (udp); the nodelist takes precedence."),
        text("mcastaddr", "Multicast address of udp; default from cluster_name.", common=True),
        word("broadcast", "no", "yes no", "Use broadcast instead of multicast (udp, IPv4).",
            common=True),
        number("mcastport", 5405,
            "UDP port; udp sends from the port below. Default of link N (ust, knet): 5405 + N.",
            kind=U16, zero_is_default=True, common=True),
        number("ttl", 1, "Hops of multicast packets (udp).", kind=U8),
        number("knet_link_priority", 1,
            "Priority of the link (ust, knet); the highest working one is used.", kind=U8,
            reload=True),
        number("knet_ping_interval", 0,
            "Heartbeat interval (ust, knet); with ust while a link is in use, and at most a third "
            "of token. 0: token / (2 * knet_pong_count), with ust at most 100.", unit="ms",
            reload=True),
        number("knet_ping_timeout", 0,
            "Heartbeat timeout (ust, knet), with ust also the interval while a link is idle. 0: "
            "token / knet_pong_count, with ust at most 400.", unit="ms", reload=True),
        number("knet_ping_precision", 2048, "Samples of the mean latency (knet).", reload=True,
            zero_is_default=True),
        number("knet_pong_count", 2, "Answers in a row before a link is up again (ust, knet).",
            high=255, zero_is_default=True, reload=True),
        word("knet_transport", "udp", "udp sctp", "Transport of the link: only udp."),
        number("ringnumber", 0, "linknumber of 2.x.", _OBSOLETE),
        repeated=True,
    ),
    section(
        "totem.interface.member", "Members in version 1.x; replaced by the nodelist.",
        text("memberaddr", "Address of a member.", _OBSOLETE),
        repeated=True,
        closed=True,
    ),
    section("nodelist", "Every node of the cluster."),
    section(
        "nodelist.node", "One node.",
        text("ringN_addr",
            f"Address or name on link N: 0..{LINKS_MAX - 1} (ust, knet), 0 (udpu, udp).",
            matches=lambda name: link_of(name) is not None, reload=True),
        number("nodeid", None,
            "Node id; default the IPv4 address as a number. Required with knet: 1..65535.", low=1),
        text("name", "Name of the node; finds the local node by host name.", reload=True),
        number("quorum_votes", 1, "Votes of the node.", reload=True),
        text("ust_pubkey",
            "Public key of the node (ust), base64 or hexadecimal; for all nodes or none."),
        repeated=True,
    ),
    section(
        "quorum", "Quorum: see votequorum(5).",
        word("provider", None, "corosync_votequorum",
            "Quorum algorithm; without it, every partition is quorate."),
        number("expected_votes", None, "Votes of the whole cluster; default from the node list.",
            reload=True),
        number("two_node", 0,
            "In a cluster of two, one node is enough; 1: on. Off with more than two nodes.",
            kind=U8, reload=True),
        number("wait_for_all", None,
            "Quorum, at first or after a loss, needs all nodes; 1: on. Default as two_node.",
            kind=U8, reload=True),
        number("votes", None, "Votes of this node; the nodelist takes precedence.", _OBSOLETE),
        number("last_man_standing", 0,
            "When nodes are lost and the others keep the quorum, expected votes fall; 1: on. Use "
            "it with wait_for_all.", kind=U8),
        number("last_man_standing_window", 10_000, "Delay before expected votes fall.", unit="ms"),
        number("auto_tie_breaker", 0,
            "Half of the votes keeps the quorum when the tie breaker is in it; 1: on.", kind=U8),
        text("auto_tie_breaker_node", "The tie breaker: lowest, highest or a list of node ids.",
            default="lowest"),
        number("allow_downscale", 0,
            "A node that stops cleanly lowers the expected votes, down to the configured ones; "
            "1: on.", kind=U8),
        number("expected_votes_tracking", 0,
            "Remember the highest expected votes when the daemon stops; 1: on. Always with "
            "allow_downscale.", kind=U8),
        number("leaving_timeout", None, "Stored and never used.", _OBSOLETE, unit="ms"),
    ),
    section(
        "quorum.device", "Quorum device: corosync-qdevice(8).",
        text("model", "Kind of device, for instance net; without it there is none.", reload=True),
        number("timeout", 10_000, "Without a poll for so long, the device has no vote.", unit="ms",
            reload=True),
        number("sync_timeout", 30_000, "How long a membership change waits for a poll.", unit="ms",
            reload=True),
        number("votes", None, "Votes of the device.", reload=True, derived="nodes - 1"),
        number("master_wins", 0, "The partition with the vote of the device wins.", _OTHERS,
            kind=U8, reload=True),
    ),
    section(
        "quorum.device.net", "Quorum device over TCP; read by corosync-qdevice.",
        text("host", "Host of corosync-qnetd.", _OTHERS, reload=True),
        number("port", 5403, "Its port.", _OTHERS, kind=U16, reload=True),
        word("tls", "on", "on off required", "Encryption.", _OTHERS, reload=True),
        word("algorithm", None, "test ffsplit 2nodelms lms",
            "Algorithm that decides who gets the vote.", _OTHERS, reload=True),
        text("tie_breaker", "lowest, highest or a node id.", _OTHERS, default="lowest",
            reload=True),
        number("connect_timeout", None, "Connection timeout.", _OTHERS, unit="ms", reload=True),
        word("force_ip_version", "0", "0 4 6", "Address family.", _OTHERS, reload=True),
        word("keep_active_partition_tie_breaker", "on", "on off",
            "Prefer the partition that is active.", _OTHERS, reload=True),
        as_text=True,
    ),
    section(
        "quorum.device.heuristics", "Checks that the quorum device runs; read by corosync-qdevice.",
        word("mode", "off", "on sync off", "When they run.", _OTHERS, reload=True),
        number("timeout", None, "Timeout of the checks.", _OTHERS, unit="ms", reload=True),
        number("sync_timeout", None, "Timeout during a membership change.", _OTHERS, unit="ms",
            reload=True),
        number("interval", None, "Interval between runs.", _OTHERS, unit="ms", reload=True),
        text("exec_NAME", "Command line.", _OTHERS,
            matches=lambda name: name[:5] == "exec_" != name, reload=True),
        as_text=True,
    ),
    section(
        "logging", "Log targets.",
        *_LOG_TARGETS,
        word("timestamp", "hires", "off on hires", "Timestamp of each line.", reload=True),
        word("fileline", "off", "on off", "Add source file and line; for events, their number.",
            reload=True),
        word("function_name", "off", "on off", "Add the function name; for events, their name.",
            reload=True),
        word("format", "text", "text json",
            "Format of logfile and standard error: text, or one JSON object per line.",
            reload=True),
        word("blackbox", "on", "on off", "Blackbox."),
        number("blackbox_bytes", 4 * MIB, "Memory of the blackbox.", low=BLACKBOX_BYTES_MIN,
            high=BLACKBOX_BYTES_MAX, unit="bytes"),
    ),
    section(
        "logging.logger_subsys",
        "Settings of one subsystem, where they differ from those of logging.",
        text("subsys", "Name of the subsystem; required.", reload=True),
        *_LOG_TARGETS,
        repeated=True,
    ),
    section(
        "logging.logging_daemon",
        "Settings of one daemon, and of one of its subsystems; in effect when name is corosync.",
        text("name", "Name of the daemon; required.", reload=True),
        text("subsys", "Name of the subsystem.", reload=True),
        *_LOG_TARGETS,
        repeated=True,
    ),
    section(
        "uidgid", "Users and groups that may connect, besides root and the daemon's user.",
        text("uid", "User, name or number.", reload=True),
        text("gid", "Group, name or number.", reload=True),
        repeated=True,
        closed=True,
    ),
    section(
        "system", "The process.",
        word("qb_ipc_type", "native", "native shm socket", "Local connections; native is shm."),
        word("sched_rr", "no", "yes no", "Real-time scheduling (default of Corosync: yes)."),
        text("state_dir", "Directory of the state.", default="/var/lib/corosync"),
        text("priority", "Nice value, max or min.", _LATER, default="0"),
        word("move_to_root_cgroup", "auto", "yes no auto", "Leave the unit's cgroup.", _LATER),
        word("allow_knet_handle_fallback", "no", "yes no",
            "Whether Corosync uses knet without privileges; Unisono needs none.", _OTHERS),
    ),
    section(
        "nozzle", "A network device over knet.",
        text("name", "Name of the device.", _LATER),
        text("ipaddr", "Address; its low part becomes the node id.", _LATER),
        text("ipprefix", "Length of its prefix.", _LATER),
        text("macaddr", "Hardware address; its low part becomes the node id.", _LATER),
    ),
    section(
        "resources", "Watchdog and monitored resources.",
        text("watchdog_device", "Path of the watchdog; off is none.", default="off"),
        number("watchdog_timeout", 6, "Time after which it resets the node.", low=2, high=120,
            unit="s"),
    ),
    _resource("resources.system", "Resources of the host."),
    _host_resource("resources.system.memory_used", "Memory in use, caches excepted.",
        "above 0 and at most 100 percent"),
    _host_resource("resources.system.load_15min", "Load of 15 minutes.", "such as 12.5"),
    _resource("resources.process", "Resources of a process."),
    _resource("resources.process.memory_used", "Memory in use of a process."),
    section(
        "pload", "Load generator.",
        number("count", None, "Messages.", _LATER),
        number("size", None, "Bytes of a message.", _LATER, unit="bytes"),
        as_text=True,
    ),
)}
"""The table."""
# fmt: on


def find(path: str, name: str) -> Directive | None:
    """The row of a key as it is written in a file (`ring3_addr` finds `ringN_addr`), or None."""
    keys = SECTIONS[path].keys if path in SECTIONS else {}
    found = keys.get(name)
    if found is not None and found.matches is None:
        return found
    return next((row for row in keys.values() if row.matches and row.matches(name)), None)


def directive(path: str) -> Directive:
    """The row of `section.key`, spelt as there; it must exist."""
    before, _, name = path.rpartition(".")
    return SECTIONS[before].keys[name]
