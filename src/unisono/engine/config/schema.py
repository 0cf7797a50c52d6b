"""The schema of corosync.conf(5): the type, default, bounds and unit of every directive.

Validation, the configuration reference and the man page are all derived from `SECTIONS`. To add a
directive, add a row here and the field that it sets in config.settings.

See also votequorum(5), corosync-qdevice(8) and Corosync's exec/totemconfig.c.
"""

import re
from typing import Final

from unisono._base.config.directive import (
    I32,
    U8,
    U16,
    U64,
    Directive,
    Hazard,
    SectionSchema,
    Status,
    Syntax,
    count,
    keyword,
    number,
    section,
    text,
    timer,
)  # fmt: skip
from unisono._base.config.log_settings import LOG_SECTIONS
from unisono._base.limits import (
    KNET_FRAME_BYTES_MAX,
    LINKS_MAX,
)

_HOLD_MS_MIN: Final = 14
"""Corosync's MINIMUM_TIMEOUT_HOLD: the minimum timeout * 0.8 - 10."""
_DIGITS_MAX: Final = 9
_UNIMPLEMENTED: Final = Status.UNIMPLEMENTED
_OBSOLETE: Final = Status.OBSOLETE
_ISOLATION: Final = Hazard.ISOLATION
_IDENTITY: Final = Hazard.IDENTITY
_EXTERNAL: Final = Status.EXTERNAL
_USES_DEFAULT: Final = "the default applies"
_DSCP_MAX: Final = 63
_DSCP_NAMES: Final = {
    **{f"cs{precedence}": 8 * precedence for precedence in range(8)},
    **{f"af{queue}{drop}": 8 * queue + 2 * drop for queue in (1, 2, 3, 4) for drop in (1, 2, 3)},
    "ef": 46,
}
"""The class selectors of RFC 2474, and the forwarding classes of RFC 2597 and RFC 3246."""
_C_INTEGERS: Final = (
    (r"\+?0[xX][0-9a-fA-F]{1,9}", 16),
    (r"\+?0[0-7]{0,9}", 8),
    (r"\+?[1-9][0-9]?", 10),
)


def parse_link_number(key: str) -> int | None:
    """Return N if `key` has the form `ringN_addr`, otherwise None."""
    digits = key.removeprefix("ring").removesuffix("_addr")
    if not (digits.isascii() and digits.isdigit() and len(digits) <= _DIGITS_MAX):
        return None
    return int(digits) if key == f"ring{int(digits)}_addr" else None


def _parse_dscp(text: str) -> int | None:
    """Parse the name of a code point, or its number in one of C's notations."""
    for pattern, base in _C_INTEGERS:
        if re.fullmatch(pattern, text) and int(text, base) <= _DSCP_MAX:
            return int(text, base)
    return _DSCP_NAMES.get(text)


def _parse_priority(text: str) -> str | None:
    return text if re.fullmatch(r"max|min|[+-]?[0-9]{1,9}", text) else None


def _resource(path: str, description: str) -> SectionSchema:
    return section(
        path,
        description,
        number(
            "poll_period",
            3000,
            "Interval between checks.",
            _UNIMPLEMENTED,
            kind=U64,
            unit="ms",
            if_invalid=_USES_DEFAULT,
        ),
        text("max", "Upper limit for the resource.", _UNIMPLEMENTED),
        text(
            "recovery",
            "Action to take when the limit is exceeded, such as none, watchdog or reboot.",
            _UNIMPLEMENTED,
        ),
    )


def _host_resource(path: str, description: str, limit_description: str) -> SectionSchema:
    return section(
        path,
        description,
        number("poll_period", 3000, "Interval between checks.", kind=U64, unit="ms", low=500,
            high=120_000, if_invalid=_USES_DEFAULT),
        text("max", f"Upper limit for the resource, {limit_description}."),
        keyword("recovery", "none", "none watchdog quit reboot",
            "Action to take when the limit is exceeded. With any value except none, the watchdog "
            "resets the node.", unimplemented_choice="shutdown", if_invalid="no action is taken"),
    )  # fmt: skip


# fmt: off
SECTIONS: Final[dict[str, SectionSchema]] = {schema.path: schema for schema in (
    section(
        "totem", "Settings of the Totem protocol and its transport.",
        number("version", None, "Version of the file format. Required.", low=2, high=2),
        text("cluster_name",
            "Cluster name, which must be the same on all nodes. Transport ust derives its keys "
            "from it, and udp its multicast address. A reload refuses a new name on these "
            "transports (isolation) and with a quorum device (two clusters)."),
        text("cluster_uuid", "Cluster identifier, maintained by pcs.", _EXTERNAL),
        keyword("transport", None, "ust knet udpu udp",
            "Network transport. ust connects Unisono nodes only and is always encrypted. The "
            "other transports interoperate with Corosync, and only knet supports encryption. The "
            "default is knet if the file sets ip_version, link_mode or a key that starts with "
            "knet_, or if the daemon was started as corosync. Otherwise it is ust.",
            derived_default="ust or knet", hazard=_ISOLATION),
        keyword("ip_version", None, "ipv4 ipv6 ipv4-6 ipv6-4",
            "Address families to use when resolving names, in order of preference. The default is "
            "ipv4 with udp, otherwise ipv6-4.", hazard=_IDENTITY),
        number("config_version", 0,
            "Revision number of the configuration. A node that joins with an older revision exits, "
            "unless a majority of the nodes has that revision.",
            kind=U64, reload=True),
        number("netmtu", 1500,
            "Maximum IP packet size (udpu, udp), or maximum message size before fragmentation "
            f"(knet, default {KNET_FRAME_BYTES_MAX}). Transport ust discovers the MTU "
            "automatically.", low=256, high=65_536, unit="bytes", zero_is_default=True),
        keyword("clear_node_high_bit", "no", "yes no",
            "Clear the most significant bit of generated node IDs.", if_invalid=_USES_DEFAULT,
            hazard=_IDENTITY),
        keyword("block_unlisted_ips", "yes", "yes no",
            "Drop datagrams from addresses that are not in the node list (udpu).",
            if_invalid="unlisted addresses stay blocked", reload=True),
        timer("token", 3000, "Time without receiving the token after which it is considered lost."),
        number("failover_timeout", 0,
            "Turns on fast failover (ust, knet): the time after which a silent node is excluded, "
            "from 200 ms up to the token timeout. With 0, the others wait for token plus consensus "
            "as Corosync does. 400 suits up to five nodes; for more, a warning names the value to "
            "use. Under a cluster manager, a pause of this length gets a node fenced. It is "
            "ignored if a quorum device is configured.",
            unit="ms", reload=True),
        number("token_coefficient", 650, "Extra token timeout for each node beyond the first two.",
            unit="ms", reload=True),
        number("token_warning", 75,
            "Log a warning when the token has been away for this percentage of the token timeout, "
            "but at least for token_retransmit. 0 disables the warning.",
            high=100, unit="%", reload=True),
        count("token_retransmits_before_loss_const", 4,
            "Number of token retransmissions before the token timeout expires."),
        timer("token_retransmit", None, "Token retransmission timeout.",
            derived_default="token / (token_retransmits_before_loss_const + 0.2)"),
        timer("hold", None, "Time for which the token is held when the ring is idle.",
            low=_HOLD_MS_MIN, derived_default="token_retransmit * 0.8 - 10"),
        timer("join", 50, "Interval between join messages."),
        number("send_join", 0, "Maximum random delay before a join message.", unit="ms",
            reload=True),
        timer("consensus", None,
            "Timeout for reaching consensus on a new membership. Must not be less than join.",
            derived_default="1.2 * token"),
        timer("merge", 200, "Interval between merge detect messages when the ring is idle."),
        timer("downcheck", 1000, "Interval between checks of an interface that is down.",
            _UNIMPLEMENTED),
        count("fail_recv_const", 2500,
            "Number of token rotations without an expected message before a new ring is formed. "
            "That also takes a token timeout or, on knet and ust, two and the consensus timeout."),
        count("seqno_unchanged_const", 30,
            "Number of idle token rotations before the token is held."),
        count("miss_count_const", 5,
            "Number of token visits before a missing message is requested. From the second visit, "
            "later messages count as visits too."),
        count("window_size", 50,
            "Maximum number of messages that all nodes together send per token rotation."),
        count("max_messages", 17,
            "Maximum number of messages that one node sends per token visit. While a node holds "
            "the token of an idle ring, it limits each burst, and `window_size` their total."),
        keyword("cancel_token_hold_on_retransmit", "no", "yes no",
            "Do not hold the token while retransmissions are requested.", reload=True,
            if_invalid=_USES_DEFAULT),
        number("heartbeat_failures_allowed", 0,
            "Number of missed heartbeats to tolerate. 0 disables heartbeats.", _UNIMPLEMENTED),
        timer("max_network_delay", 50, "Maximum one-way network delay, used for heartbeat timing.",
            _UNIMPLEMENTED),
        keyword("crypto_model", "nss", "nss openssl gcrypt",
            "Crypto library that Corosync nodes use (knet). It does not affect the wire format.",
            _EXTERNAL),
        keyword("crypto_cipher", None,
            "none aes128 aes192 aes256 aes-128-cbc aes-192-cbc aes-256-cbc chacha20",
            "Cipher: aes256 or chacha20 (ust); none, aes128, aes192 or aes256 (knet); none (udpu, "
            "udp). With knet, all three names that end in -cbc select aes256, as in Corosync "
            "3.2.0.",
            derived_default="aes256 (ust), none (knet, udpu, udp)", hazard=_ISOLATION,
            knet_reload=True),
        keyword("crypto_hash", None, "none md5 sha1 sha256 sha384 sha512",
            "Message authentication algorithm (knet). It cannot be none if a cipher is set. The "
            "ciphers of ust have built-in authentication.",
            derived_default="sha256 (ust, knet with a cipher), otherwise none", hazard=_ISOLATION,
            knet_reload=True),
        keyword("secauth", None, "on off",
            "Shorthand for crypto_cipher aes256 and crypto_hash sha256 (knet). Transport ust is "
            "always encrypted.", derived_default="on (ust), off (knet, udpu, udp)",
            hazard=_ISOLATION, knet_reload=True,
            if_invalid="this line does NOT enable encryption; only `on` does"),
        text("keyfile", "Path of the cluster key file (ust, knet).",
            default="/etc/corosync/authkey", knet_reload=True),
        text("key", "The cluster key as an inline value (ust, knet). Ignored if keyfile is set.",
            is_secret=True, hazard=_ISOLATION, knet_reload=True),
        text("ust_private_key_file",
            "Path of this node's private key (ust). Used if the node list contains public keys.",
            default="/etc/corosync/ust_private_key"),
        keyword("link_mode", "passive", "passive active rr",
            "How traffic is distributed over multiple links (ust, knet).", reload=True),
        number("knet_mtu", 0, "Upper bound for path MTU discovery (ust, knet); 0 for none.",
            unit="bytes", reload=True),
        number("knet_pmtud_interval", 30, "Interval between MTU probes (ust, knet).", unit="s",
            zero_is_default=True, reload=True),
        keyword("knet_compression_model", "none", "none zlib lz4 lz4hc lzo2 lzma bzip2 zstd",
            "Compression algorithm (knet). lzo2 is not supported; lz4 and zstd require additional "
            "Python packages. Corosync rejects an explicit none, so omit the line instead.",
            knet_reload=True),
        number("knet_compression_threshold", 0,
            "Messages up to this size are not compressed (knet). 0 means 100.", unit="bytes",
            knet_reload=True),
        number("knet_compression_level", 0,
            "Compression level, on the scale of the algorithm (knet). 0 selects its default.",
            kind=I32, knet_reload=True),
        number("ip_dscp", 0,
            "Differentiated services code point of the ring's IPv4 and IPv6 packets. A number may "
            "also be hexadecimal (0x2e) or octal (056). 0 leaves packets unmarked, except that "
            "knet over IPv4 then uses 4, as Corosync does.", kind=U8,
            syntax=Syntax(f"0..{_DSCP_MAX}, cs0..cs7, af11..af43, ef", _parse_dscp)),
        number("nodeid", None, "Local node ID. Use nodelist.node.nodeid instead.", _OBSOLETE),
        number("threads", 0, "Number of sending threads in Corosync 1.x.", _OBSOLETE),
        text("rrp_mode", "Redundant ring mode of Corosync 1.x and 2.x.", _OBSOLETE),
        number("rrp_token_expired_timeout", None, "Redundant ring option.", _OBSOLETE, unit="ms"),
        number("rrp_problem_count_timeout", None, "Redundant ring option.", _OBSOLETE, unit="ms"),
        number("rrp_problem_count_threshold", None, "Redundant ring option.", _OBSOLETE),
        number("rrp_problem_count_mcast_threshold", None, "Redundant ring option.", _OBSOLETE),
        number("rrp_autorecovery_check_timeout", None, "Redundant ring option.", _OBSOLETE,
            unit="ms"),
        text("vsftype", "Virtual synchrony filter of Corosync 1.x.", _OBSOLETE),
    ),
    section(
        "totem.interface",
        f"Settings of one link. Transports ust and knet support links 0..{LINKS_MAX - 1}; udpu and "
        "udp support only link 0.",
        number("linknumber", 0, "Number of the link.", kind=U8, reload=True),
        text("bindnetaddr",
            "Local address or network to bind to (udp). The nodelist takes precedence.",
            hazard=_IDENTITY),
        text("mcastaddr", "Multicast address (udp). The default is derived from cluster_name.",
            hazard=_ISOLATION),
        keyword("broadcast", "no", "yes no", "Use broadcast instead of multicast (udp, IPv4).",
            hazard=_ISOLATION, if_invalid=_USES_DEFAULT),
        number("mcastport", 5405,
            "UDP port. Transport udp also sends from this port minus one. With ust and knet, the "
            "default for link N is 5405 + N.", kind=U16, zero_is_default=True, hazard=_ISOLATION),
        number("ttl", 1, "Time to live of multicast packets (udp).", kind=U8),
        number("knet_link_priority", 1,
            "Link priority (ust, knet). In passive mode, the working link with the highest "
            "priority is used, and of equal ones that with the lowest number. 0 counts as 1, as in "
            "Corosync, so demote a link by raising the others.", kind=U8, reload=True),
        number("knet_ping_interval", 0,
            "Heartbeat interval (ust, knet). With ust, it applies while the link is in use and is "
            "capped at a third of token. 0 means token / (2 * knet_pong_count), which ust caps at "
            "100 for up to five nodes. The cap grows with the cluster.", unit="ms", reload=True),
        number("knet_ping_timeout", 0,
            "Heartbeat timeout (ust, knet). With ust, it is also the heartbeat interval of an "
            "idle link. 0 means token / knet_pong_count, which ust caps at 400 for up to five "
            "nodes. The cap grows with the cluster.", unit="ms",
            reload=True),
        number("knet_ping_precision", 2048,
            "Number of samples used to compute the average latency (ust, knet).", reload=True,
            zero_is_default=True),
        number("knet_pong_count", 2,
            "Number of consecutive heartbeat replies before a link is considered up (ust, knet).",
            high=255, zero_is_default=True, reload=True, if_invalid=_USES_DEFAULT),
        keyword("knet_transport", "udp", "udp sctp",
            "Transport protocol of the link. Only udp is supported.", hazard=_ISOLATION),
        number("ringnumber", 0, "Corosync 2.x name of linknumber.", _OBSOLETE,
            if_invalid=_USES_DEFAULT),
        repeated=True,
    ),
    section(
        "totem.interface.member", "Member list of Corosync 1.x. Use nodelist instead.",
        text("memberaddr", "Address of a member.", _OBSOLETE),
        repeated=True,
        is_strict=True,
    ),
    section("nodelist", "The nodes of the cluster."),
    section(
        "nodelist.node", "Settings of one node.",
        text("ringN_addr",
            f"IP address or host name on link N, where N is 0..{LINKS_MAX - 1} (ust, knet) or 0 "
            "(udpu, udp).", matches=lambda name: parse_link_number(name) is not None, reload=True),
        number("nodeid", None,
            "Node ID. The default is the IPv4 address as an integer. With knet, it is required "
            "and must be in 1..65535.", low=1, hazard=_IDENTITY),
        text("name", "Node name. It is compared with the host name to identify the local node.",
            reload=True),
        number("quorum_votes", 1, "Number of votes that the node has.", reload=True),
        text("ust_pubkey",
            "Public key of the node in base64 or hexadecimal (ust). Set it for all nodes or for "
            "none.", hazard=_ISOLATION),
        repeated=True,
    ),
    section(
        "quorum", "Quorum settings. See votequorum(5).",
        keyword("provider", None, "corosync_votequorum",
            "Quorum algorithm. If it is not set, every partition is quorate.",
            hazard=Hazard.NO_PROVIDER),
        number("expected_votes", None,
            "Total number of votes in the cluster. The default is computed from the node list.",
            reload=True),
        number("two_node", 0,
            "Set to 1 to let one node of a two-node cluster be quorate. Disabled if there are "
            "more than two nodes.", kind=U8, reload=True),
        number("wait_for_all", None,
            "Set to 1 to require all nodes before quorum is gained or regained. The default is "
            "the value of two_node.", kind=U8, reload=True),
        number("votes", None, "Votes of the local node. Use nodelist.node.quorum_votes instead.",
            _OBSOLETE),
        number("last_man_standing", 0,
            "Set to 1 to lower the expected votes when nodes are lost and the rest remain "
            "quorate. Use it together with wait_for_all.", kind=U8, reload=True),
        number("last_man_standing_window", 10_000,
            "Delay before last_man_standing lowers the expected votes.", unit="ms", reload=True),
        number("auto_tie_breaker", 0,
            "Set to 1 to let a partition with exactly half of the votes stay quorate if it "
            "contains the tie breaker node. Disabled while the number of votes is odd, unless "
            "wait_for_all is set.", kind=U8, reload=True),
        text("auto_tie_breaker_node",
            "Tie breaker node: lowest, highest or a list of node IDs in order of precedence. As in "
            "Corosync, it is chosen from the last quorate partition, not from the node list, so it "
            "moves: with lowest and node 1 of four down, nodes 2 and 3 stay quorate without node "
            "4. List a single ID to pin it.", default="lowest", reload=True),
        number("allow_downscale", 0,
            "Set to 1 to lower the expected votes, down to the configured value, when a node "
            "shuts down cleanly. A reload refuses to replace it with a quorum device (no device).",
            kind=U8),
        number("expected_votes_tracking", 0,
            "Set to 1 to persist the highest expected votes across restarts. Implied by "
            "allow_downscale.", kind=U8),
        number("leaving_timeout", None, "Stored in CMAP but never used.", _OBSOLETE, unit="ms"),
    ),
    section(
        "quorum.device", "Quorum device settings. See corosync-qdevice(8).",
        text("model", "Device model, such as net. If it is not set, there is no quorum device.",
            reload=True),
        number("timeout", 10_000, "Time without a poll after which the device loses its vote.",
            unit="ms", reload=True),
        number("sync_timeout", 30_000,
            "Maximum time that a membership change waits for a poll from the device.", unit="ms",
            reload=True),
        number("votes", None, "Number of votes that the device has.", reload=True,
            derived_default="nodes - 1"),
        number("master_wins", 0,
            "Set to 1 to make the partition that has the device's vote quorate.", _EXTERNAL,
            kind=U8, reload=True),
    ),
    section(
        "quorum.device.net", "Settings of the network quorum device, read by corosync-qdevice.",
        text("host", "Host that runs corosync-qnetd.", _EXTERNAL, reload=True),
        number("port", 5403, "TCP port of corosync-qnetd.", _EXTERNAL, kind=U16, reload=True),
        keyword("tls", "on", "on off required", "Use TLS for the connection.", _EXTERNAL,
            reload=True),
        keyword("algorithm", None, "test ffsplit 2nodelms lms",
            "Algorithm that decides which partition gets the vote.", _EXTERNAL, reload=True),
        text("tie_breaker", "Tie breaker node: lowest, highest or a node ID.", _EXTERNAL,
            default="lowest", reload=True),
        number("connect_timeout", None, "Connection timeout.", _EXTERNAL, unit="ms", reload=True),
        keyword("force_ip_version", "0", "0 4 6", "IP version to use. 0 allows both.", _EXTERNAL,
            reload=True),
        keyword("keep_active_partition_tie_breaker", "on", "on off",
            "Prefer the currently active partition in a tie.", _EXTERNAL, reload=True),
        stores_strings=True,
    ),
    section(
        "quorum.device.heuristics",
        "Health checks that the quorum device runs, read by corosync-qdevice.",
        keyword("mode", "off", "on sync off", "When to run the checks.", _EXTERNAL, reload=True),
        number("timeout", None, "Timeout of the checks.", _EXTERNAL, unit="ms", reload=True),
        number("sync_timeout", None, "Timeout during a membership change.", _EXTERNAL, unit="ms",
            reload=True),
        number("interval", None, "Interval between runs.", _EXTERNAL, unit="ms", reload=True),
        text("exec_NAME", "Command line of a check.", _EXTERNAL,
            matches=lambda name: name[:5] == "exec_" != name, reload=True),
        stores_strings=True,
    ),
    *LOG_SECTIONS,
    section(
        "uidgid",
        "Users and groups that may connect, in addition to root and the daemon's own user.",
        text("uid", "User name or UID.", reload=True),
        text("gid", "Group name or GID.", reload=True),
        repeated=True,
        is_strict=True,
    ),
    section(
        "system", "Settings of the daemon process.",
        keyword("qb_ipc_type", "native", "native shm socket",
            "IPC mechanism for local clients. native is the same as shm."),
        keyword("sched_rr", "yes", "yes no",
            "Use real-time scheduling at the highest priority, or nice -20 if the kernel refuses "
            "it."),
        text("state_dir", "Directory for persistent state.", default="/var/lib/corosync"),
        text("priority",
            "Nice value of the daemon if sched_rr is no. max is -20, min is 19, and 0 keeps the "
            "value that the daemon inherited.",
            syntax=Syntax("a whole number, max, min", _parse_priority), default="0"),
        keyword("move_to_root_cgroup", "auto", "yes no auto",
            "Move the process to the root cgroup.", _UNIMPLEMENTED),
        keyword("allow_knet_handle_fallback", "no", "yes no",
            "Let Corosync fall back to an unprivileged knet handle. Unisono does not need "
            "privileges for knet.", _EXTERNAL),
    ),
    section(
        "nozzle", "A virtual network device on top of knet.",
        text("name", "Name of the device.", _UNIMPLEMENTED),
        text("ipaddr", "IP address. Its low-order part is replaced by the node ID.",
            _UNIMPLEMENTED),
        text("ipprefix", "Prefix length of the address.", _UNIMPLEMENTED),
        text("macaddr", "MAC address. Its low-order part is replaced by the node ID.",
            _UNIMPLEMENTED),
    ),
    section(
        "resources", "Watchdog and monitored resources.",
        text("watchdog_device", "Path of the watchdog device, or off to disable it.",
            default="off"),
        number("watchdog_timeout", 6, "Timeout after which the watchdog resets the node.", low=2,
            high=120, unit="s", if_invalid=_USES_DEFAULT),
    ),
    _resource("resources.system", "Resources of the host."),
    _host_resource("resources.system.memory_used", "Memory usage, excluding caches.",
        "as a percentage above 0 and at most 100"),
    _host_resource("resources.system.load_15min", "The 15-minute load average.", "such as 12.5"),
    _resource("resources.process", "Resources of a process."),
    _resource("resources.process.memory_used", "Memory usage of a process."),
    section(
        "pload", "Load generator.",
        number("count", None, "Number of messages.", _UNIMPLEMENTED),
        number("size", None, "Size of each message.", _UNIMPLEMENTED, unit="bytes"),
        stores_strings=True,
    ),
)}
"""All sections, by dotted path."""
# fmt: on


def find(path: str, name: str) -> Directive | None:
    """Return the directive for a key in section `path`, or None if the key is unknown.

    Patterns are matched too, so `ring3_addr` finds `ringN_addr`.
    """
    keys = SECTIONS[path].keys if path in SECTIONS else {}
    exact = keys.get(name)
    if exact is not None and exact.matches is None:
        return exact
    return next((row for row in keys.values() if row.matches and row.matches(name)), None)


def directive(path: str) -> Directive:
    """Return the directive with the exact name `section.key`. Raise KeyError if there is none."""
    section_path, _, name = path.rpartition(".")
    return SECTIONS[section_path].keys[name]
