"""Settings: what machines and drivers receive, with units converted and defaults applied.

Interface:   each field names the directive that sets it, and has its default from there; one that
             names none follows from others, and stays as it is until the daemon is started again.
Invariants:  times are nanoseconds, sizes bytes; nothing here is text that still needs parsing, but
             `Settings.texts`, from which all the rest came.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from unisono._base.config.directive import KeyValue
from unisono._base.config.schema import directive
from unisono._base.ids import MS, NodeId

UST: Final = "ust"
KNET: Final = "knet"
UDPU: Final = "udpu"
UDP: Final = "udp"
LINKED: Final = (UST, KNET)
"""Transports with several links."""
ALL_UNISONO_WINDOW_SIZE: Final = 512
ALL_UNISONO_MAX_MESSAGES: Final = 256
"""A window of full datagrams (750 kB) is below the receive buffers that members ask for."""
SECURE_WINDOW_SIZE: Final = 50
SECURE_MAX_MESSAGES: Final = 17
"""In place of these two with transports ust and knet: a window of their frames (60 kB) is 3 MB."""
START_DELAY_NS: Final = 10 * MS


def _set_by(path: str, default: object = None) -> Any:
    """A field that `path` sets; `default` where the directive's own does not do."""
    row = directive(path)
    default = row.setting(row.default) if default is None else default
    return field(default=default, repr=not row.is_secret, metadata={"directive": path})


def _given_by(path: str) -> dict[str, str]:
    """Metadata of a field without a default."""
    return {"directive": path}


@dataclass(frozen=True, slots=True)
class RingSettings:
    """Timers and constants of the ring (corosync.conf(5), totem); every time in nanoseconds."""

    token_timeout_ns: int = _set_by("totem.token")
    token_warning_percent: int = _set_by("totem.token_warning")
    token_retransmit_ns: int = _set_by("totem.token_retransmit", 714 * MS)
    hold_ns: int = _set_by("totem.hold", 561 * MS)
    join_ns: int = _set_by("totem.join")
    send_join_ns: int = _set_by("totem.send_join")
    consensus_ns: int = _set_by("totem.consensus", 3600 * MS)
    merge_ns: int = _set_by("totem.merge")
    fail_recv_const: int = _set_by("totem.fail_recv_const")
    seqno_unchanged_const: int = _set_by("totem.seqno_unchanged_const")
    miss_count_const: int = _set_by("totem.miss_count_const")
    window_size: int = _set_by("totem.window_size")
    max_messages: int = _set_by("totem.max_messages")
    all_unisono_window_size: int = _set_by("totem.window_size", ALL_UNISONO_WINDOW_SIZE)
    """`window_size` in a ring of Unisono members only, unless the file sets it."""
    all_unisono_max_messages: int = _set_by("totem.max_messages", ALL_UNISONO_MAX_MESSAGES)
    """`max_messages` in a ring of Unisono members only, unless the file sets it."""
    cancel_token_hold_on_retransmit: bool = _set_by("totem.cancel_token_hold_on_retransmit")
    net_mtu_bytes: int = _set_by("totem.netmtu")
    """Largest datagram of the ring, its headers included: `totem.netmtu`, or a frame."""
    device_sync_timeout_ns: int = _set_by("quorum.device.sync_timeout", 0)
    """How long the services of a member may wait for the vote of its quorum device; 0: none."""
    start_delay_ns: int = START_DELAY_NS
    """Before the first join; until then no other node is listened to either."""
    forming_retransmit_ns: int = 0
    """`token_retransmit_ns` while a ring forms and its services agree; 0: no other."""


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """One `nodelist.node`: `addresses` are numeric, by link number, "" where there is none."""

    node_id: NodeId = field(metadata=_given_by("nodelist.node.nodeid"))
    name: str = field(metadata=_given_by("nodelist.node.name"))
    addresses: tuple[str, ...] = field(metadata=_given_by("nodelist.node.ringN_addr"))
    votes: int = _set_by("nodelist.node.quorum_votes")
    names: tuple[str, ...] = _set_by("nodelist.node.ringN_addr", ())
    """ringX_addr as written, by link number like `addresses`."""
    public_key: bytes = _set_by("nodelist.node.ust_pubkey", b"")
    """X25519, 32 bytes; empty with the cluster key alone."""
    port: int = 0
    """UDP port on all links, where it is not the links' own: of members within programs."""

    @property
    def where(self) -> str:
        """Its addresses, for people."""
        return " ".join(filter(None, self.addresses))


@dataclass(frozen=True, slots=True)
class LinkSettings:
    """One link of ust or knet, 0..7: `totem.interface` of that number."""

    number: int = field(metadata=_given_by("totem.interface.linknumber"))
    port: int = field(metadata=_given_by("totem.interface.mcastport"))
    priority: int = _set_by("totem.interface.knet_link_priority")
    """The highest that is up carries the frames when `link_mode` is passive."""
    ping_interval_ns: int = _set_by("totem.interface.knet_ping_interval", 100 * MS)
    ping_timeout_ns: int = _set_by("totem.interface.knet_ping_timeout", 400 * MS)
    pong_count: int = _set_by("totem.interface.knet_pong_count")
    idle_interval_ns: int = _set_by("totem.interface.knet_ping_timeout", 400 * MS)
    """Between pings while the link answers and hardly carries anything (ust)."""
    ping_precision: int = _set_by("totem.interface.knet_ping_precision")
    """Samples of the mean latency (knet)."""


@dataclass(frozen=True, slots=True)
class LinkedSettings:
    """What the transports with several links have in common: which key, which links."""

    cipher: str = _set_by("totem.crypto_cipher", "aes256")
    key_file: str = _set_by("totem.keyfile")
    key: str = _set_by("totem.key")
    """`totem.key` itself, in place of a file."""
    link_mode: str = _set_by("totem.link_mode")
    """`passive`, `active` or `rr`."""
    links: tuple[LinkSettings, ...] = ()
    """Ascending by number; those on which the local node has an address."""
    mtu_bytes: int = _set_by("totem.knet_mtu")
    """`knet_mtu`, size of an IP packet; 0 finds it out."""
    mtu_interval_ns: int = _set_by("totem.knet_pmtud_interval")


@dataclass(frozen=True, slots=True)
class SecureSettings(LinkedSettings):
    """The secure transport (UST); its `cipher` is `aes256` or `chacha20`."""

    private_key_file: str = _set_by("totem.ust_private_key_file", "")
    """Private key of this node (level 2); empty with the cluster key alone."""
    accepts_unlisted: bool = False
    """Whether nodes with the key may come that are not listed: of members within programs."""


@dataclass(frozen=True, slots=True)
class KnetSettings(LinkedSettings):
    """knet; its `cipher` is `none`, `aes128`, `aes192` or `aes256`."""

    cipher: str = _set_by("totem.crypto_cipher", "none")
    hash: str = _set_by("totem.crypto_hash", "none")
    """`none`, `md5`, `sha1`, `sha256`, `sha384` or `sha512`; never `none` with a cipher."""
    secret: bytes = _set_by("totem.key", b"")
    """The bytes of the key in force, once they are read; empty without a hash."""
    compression_model: str = _set_by("totem.knet_compression_model")
    compression_threshold: int = _set_by("totem.knet_compression_threshold")
    """Longer messages are compressed; 0 is the library's own, 100."""
    compression_level: int = _set_by("totem.knet_compression_level")

    @property
    def needs_key(self) -> bool:
        """Whether packets are authenticated."""
        return self.hash != "none"

    @property
    def crypto(self) -> tuple[str, str, bytes]:
        """All that two nodes must have in common to read each other."""
        return self.cipher, self.hash, self.secret


@dataclass(frozen=True, slots=True)
class TransportSettings:
    """How datagrams travel: `kind` is `ust`, `knet`, `udpu` or `udp`; addresses are numeric."""

    kind: str = field(metadata=_given_by("totem.transport"))
    bind_address: str = field(metadata=_given_by("totem.interface.bindnetaddr"))
    port: int = _set_by("totem.interface.mcastport")
    multicast_address: str = _set_by("totem.interface.mcastaddr")
    ttl: int = _set_by("totem.interface.ttl")
    broadcast: bool = _set_by("totem.interface.broadcast")
    block_unlisted_ips: bool = _set_by("totem.block_unlisted_ips")
    secure: SecureSettings | None = None
    """With kind `ust`, and only then."""
    knet: KnetSettings | None = None
    """With kind `knet`, and only then."""
    reason: str = field(default="", compare=False)
    """Why it is this kind, in words."""

    @property
    def linked(self) -> LinkedSettings | None:
        """What transports with several links have in common; None with udpu and udp."""
        return self.secure or self.knet


@dataclass(frozen=True, slots=True)
class QuorumSettings:
    """The quorum section: votequorum(5)."""

    votequorum: bool = _set_by("quorum.provider", default=False)
    expected_votes: int = _set_by("quorum.expected_votes", 0)
    """Of the whole cluster, a quorum device included."""
    votes: int = _set_by("nodelist.node.quorum_votes")
    two_node: bool = _set_by("quorum.two_node", default=False)
    wait_for_all: bool = _set_by("quorum.wait_for_all", default=False)
    last_man_standing: bool = _set_by("quorum.last_man_standing", default=False)
    last_man_standing_window_ns: int = _set_by("quorum.last_man_standing_window")
    auto_tie_breaker: bool = _set_by("quorum.auto_tie_breaker", default=False)
    auto_tie_breaker_node: str | tuple[NodeId, ...] = _set_by("quorum.auto_tie_breaker_node")
    """`lowest`, `highest`, or node ids of which the first that was there decides."""
    allow_downscale: bool = _set_by("quorum.allow_downscale", default=False)
    expected_votes_tracking: bool = _set_by("quorum.expected_votes_tracking", default=False)
    """On with `allow_downscale`, too."""
    device_model: str = _set_by("quorum.device.model")
    """Empty when there is no quorum device."""
    device_votes: int = _set_by("quorum.device.votes", 0)
    device_timeout_ns: int = _set_by("quorum.device.timeout")
    device_sync_timeout_ns: int = _set_by("quorum.device.sync_timeout")


@dataclass(frozen=True, slots=True)
class AccessSettings:
    """uidgid: effective user and group ids that may connect besides uid 0 and gid 0."""

    uids: frozenset[int] = _set_by("uidgid.uid", frozenset())
    gids: frozenset[int] = _set_by("uidgid.gid", frozenset())


@dataclass(frozen=True, slots=True)
class LogTargets:
    """Where lines go and from which level on; levels are words as they are printed."""

    to_stderr: bool = _set_by("logging.to_stderr")
    to_syslog: bool = _set_by("logging.to_syslog")
    to_logfile: bool = _set_by("logging.to_logfile")
    logfile: str = _set_by("logging.logfile")
    logfile_priority: str = _set_by("logging.logfile_priority")
    """Of standard error, too."""
    syslog_priority: str = _set_by("logging.syslog_priority")
    debug: str = _set_by("logging.debug")
    """`off`, `on` or `trace`: other than off, it stands in for both priorities."""


@dataclass(frozen=True, slots=True)
class SubsystemLogging(LogTargets):
    """One subsystem that goes its own way; what its section leaves out is filled in already."""

    subsystem: str = ""


@dataclass(frozen=True, slots=True)
class LoggingSettings(LogTargets):
    """The logging section; its own targets hold for every subsystem that is not listed."""

    subsystems: tuple[SubsystemLogging, ...] = field(
        default=(), metadata=_given_by("logging.logger_subsys")
    )
    syslog_facility: str = _set_by("logging.syslog_facility")
    timestamp: str = _set_by("logging.timestamp")
    """`off`, `on` or `hires`."""
    fileline: bool = _set_by("logging.fileline")
    function_name: bool = _set_by("logging.function_name")
    format: str = _set_by("logging.format")
    """`text` or `json`, of standard error and files."""
    blackbox: bool = _set_by("logging.blackbox")
    """Whether there is a blackbox."""
    blackbox_bytes: int = _set_by("logging.blackbox_bytes")


@dataclass(frozen=True, slots=True)
class WatchdogSettings:
    """What resets this node when it is of no use any more."""

    device: str = _set_by("resources.watchdog_device", "")
    """Empty when there is none."""
    timeout_ns: int = _set_by("resources.watchdog_timeout")
    memory_max_percent: float = _set_by("resources.system.memory_used.max", 0.0)
    """0 when there is no limit."""
    memory_period_ns: int = _set_by("resources.system.memory_used.poll_period")
    memory_recovery: str = _set_by("resources.system.memory_used.recovery")
    load_max: float = _set_by("resources.system.load_15min.max", 0.0)
    """0 when there is no limit."""
    load_period_ns: int = _set_by("resources.system.load_15min.poll_period")
    load_recovery: str = _set_by("resources.system.load_15min.recovery")


class Texts(NamedTuple):
    """What the files of a configuration say."""

    main: str | bytes
    extra: tuple[tuple[str, str | bytes], ...]
    """Name and text of each file of uidgid.d."""


@dataclass(frozen=True, slots=True)
class Settings:
    """Everything a daemon needs to know; made by `config.load` and by nobody else outside tests."""

    node_id: NodeId = field(metadata=_given_by("nodelist.node.nodeid"))
    nodes: tuple[NodeSettings, ...]
    transport: TransportSettings
    cluster_name: str = _set_by("totem.cluster_name")
    config_version: int = _set_by("totem.config_version")
    ring: RingSettings = field(default_factory=RingSettings)
    quorum: QuorumSettings = field(default_factory=QuorumSettings)
    access: AccessSettings = field(default_factory=AccessSettings)
    logging: LoggingSettings = field(default_factory=LoggingSettings)
    watchdog: WatchdogSettings = field(default_factory=WatchdogSettings)
    ipc_type: str = _set_by("system.qb_ipc_type", "shm")
    """`shm` or `socket` (`native` means `shm`)."""
    state_dir: str = _set_by("system.state_dir")
    sched_rr: bool = _set_by("system.sched_rr")
    """True only when the file says `sched_rr: yes` in so many words."""
    keys: Mapping[str, KeyValue] = field(default_factory=dict, repr=False, compare=False)
    """The key map: what the file says, under the names of CMAP, without secrets."""
    texts: Texts | None = field(default=None, repr=False, compare=False)
    """What the files said when these settings came to hold: they may be edited by now."""
