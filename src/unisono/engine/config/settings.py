"""Immutable settings objects, with defaults applied and units converted.

Durations are in nanoseconds and sizes in bytes. Apart from `Settings.texts`, no field needs further
parsing. A field names the directive that sets it and takes its default from the schema. Fields
without a directive are derived from others. A reload replaces all of them, except those that
await a restart (see `changes`).

The field names of `RingSettings`, `Failover` and `QuorumSettings` are part of
`changes.fingerprint`, which nodes compare with each other, so they must not be renamed.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from unisono._base.config.directive import KeyValue
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.ids import MS, NodeId
from unisono.engine.config.schema import directive

UST: Final = "ust"
KNET: Final = "knet"
UDPU: Final = "udpu"
UDP: Final = "udp"
LINKED: Final = (UST, KNET)
"""The transports that support multiple links."""
ALL_UNISONO_WINDOW_SIZE: Final = 512
ALL_UNISONO_MAX_MESSAGES: Final = 256
"""The default flow control limits when all members run Unisono.

A window of full datagrams (750 kB) fits in the receive buffer that members request.
"""
SECURE_WINDOW_SIZE: Final = 50
SECURE_MAX_MESSAGES: Final = 17
"""The corresponding limits for ust and knet, where a window of 60 kB frames is already 3 MB."""
START_DELAY_NS: Final = 10 * MS


def _set_by(path: str, default: object = None) -> Any:
    """Declare a field that the directive `path` sets, optionally overriding its default."""
    row = directive(path)
    default = row.to_setting(row.default) if default is None else default
    return field(default=default, repr=not row.is_secret, metadata={"directive": path})


def _directive_metadata(path: str) -> dict[str, str]:
    """Return the field metadata that associates a field with the directive `path`."""
    return {"directive": path}


@dataclass(frozen=True, slots=True)
class RingSettings:
    """The Totem timeouts, in nanoseconds, and protocol constants."""

    token_timeout_ns: int = _set_by("totem.token")
    token_warning_percent: int = _set_by("totem.token_warning")
    token_retransmit_ns: int = _set_by("totem.token_retransmit", 714 * MS)
    token_retransmit_count: int = _set_by("totem.token_retransmits_before_loss_const")
    """The number from which the default of `token_retransmit_ns` is derived. CMAP shows it."""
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
    """The window size when all members run Unisono. An explicit `window_size` overrides it."""
    all_unisono_max_messages: int = _set_by("totem.max_messages", ALL_UNISONO_MAX_MESSAGES)
    """The per-visit limit when all members run Unisono. An explicit `max_messages` overrides it."""
    cancel_token_hold_on_retransmit: bool = _set_by("totem.cancel_token_hold_on_retransmit")
    net_mtu_bytes: int = _set_by("totem.netmtu")
    """The maximum datagram size including headers: `totem.netmtu`, or the transport's frame size.
    """
    device_sync_timeout_ns: int = _set_by("quorum.device.sync_timeout", 0)
    """The maximum time that service sync waits for the quorum device, or 0 if there is none."""
    start_delay_ns: int = START_DELAY_NS
    """The delay before the first join message. Other nodes are ignored until then."""
    forming_retransmit_ns: int = field(default=0, metadata={"is_derived": True})
    """The token retransmit timeout during ring formation and sync, or 0 to use the normal one."""
    has_leases: bool = field(default=False, metadata={"is_derived": True})
    """Whether the transport can carry lease messages, which `udp` and `udpu` cannot."""


@dataclass(frozen=True, slots=True)
class Failover:
    """The failover timeout and its origin."""

    timeout_ns: int = _set_by("totem.failover_timeout", 0)
    """The silence after which a member is excluded, or 0 to leave that to Totem's timers."""
    reason: str = ""
    """A human-readable explanation of why the timeout has this value."""


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """A `nodelist.node` entry. `addresses` are numeric and indexed by link, with "" for gaps."""

    node_id: NodeId = field(metadata=_directive_metadata("nodelist.node.nodeid"))
    name: str = field(metadata=_directive_metadata("nodelist.node.name"))
    """The name in the file, or "". Pacemaker would adopt any default as the name of the node."""
    addresses: tuple[str, ...] = field(metadata=_directive_metadata("nodelist.node.ringN_addr"))
    votes: int = _set_by("nodelist.node.quorum_votes")
    names: tuple[str, ...] = _set_by("nodelist.node.ringN_addr", ())
    """The `ringN_addr` values as written in the file, indexed by link."""
    public_key: bytes = _set_by("nodelist.node.ust_pubkey", b"")
    """The node's 32-byte X25519 public key, or empty if only the cluster key is used."""
    port: int = 0
    """The UDP port of an embedded member on all links, or 0 to use each link's port."""
    bind: tuple[str, int] | None = None
    """The address and port that an embedded member binds, if it is reached at another one."""

    @property
    def label(self) -> str:
        """How to show the node to people: by its name, or else by its first configured address."""
        return self.name or next(filter(None, self.names), "")

    @property
    def links(self) -> list[int]:
        """The links that are configured for the node, including those that are unresolved."""
        pairs = zip_longest(self.names, self.addresses)
        return [link for link, pair in enumerate(pairs) if any(pair)]

    @property
    def unresolved_links(self) -> list[int]:
        """The links whose `ringN_addr` could not be converted to an address yet."""
        return [link for link in self.links if not self.addresses[link]]

    @property
    def address_summary(self) -> str:
        """The node's addresses, separated by spaces."""
        return " ".join(filter(None, self.addresses))


@dataclass(frozen=True, slots=True)
class LinkSettings:
    """The settings of one ust or knet link, from its `totem.interface` section."""

    number: int = field(metadata=_directive_metadata("totem.interface.linknumber"))
    port: int = field(metadata=_directive_metadata("totem.interface.mcastport"))
    priority: int = _set_by("totem.interface.knet_link_priority")
    """The link priority. In passive mode, the working link with the highest one carries traffic."""
    ping_interval_ns: int = _set_by("totem.interface.knet_ping_interval", 100 * MS)
    ping_timeout_ns: int = _set_by("totem.interface.knet_ping_timeout", 400 * MS)
    pong_count: int = _set_by("totem.interface.knet_pong_count")
    idle_interval_ns: int = _set_by("totem.interface.knet_ping_timeout", 400 * MS)
    """The ping interval while the link is healthy and nearly idle (ust only)."""
    ping_precision: int = _set_by("totem.interface.knet_ping_precision")
    """The number of samples in the average latency."""


@dataclass(frozen=True, slots=True)
class LinkedSettings:
    """The key and link settings that ust and knet have in common."""

    cipher: str = _set_by("totem.crypto_cipher", "aes256")
    key_file: str = _set_by("totem.keyfile")
    key: str = _set_by("totem.key")
    """The inline cluster key (`totem.key`), or "" if the key file is used."""
    link_mode: str = _set_by("totem.link_mode")
    """The link selection policy: `passive`, `active` or `rr`."""
    links: tuple[LinkSettings, ...] = ()
    """The links that are configured for the local node, in ascending order."""
    mtu_bytes: int = _set_by("totem.knet_mtu")
    """The maximum IP packet size, or 0 for path MTU discovery."""
    mtu_interval_ns: int = _set_by("totem.knet_pmtud_interval")
    allows_readers: bool = False
    """Whether a cluster key that other users can read is accepted, as it is by Corosync."""


@dataclass(frozen=True, slots=True)
class SecureSettings(LinkedSettings):
    """The settings of the ust transport. `cipher` is `aes256` or `chacha20`."""

    private_key_file: str = _set_by("totem.ust_private_key_file", "")
    """The path of this node's private key, or "" if only the cluster key is used."""
    accepts_unlisted: bool = False
    """Whether unlisted nodes that have the cluster key may join. Used by embedded members."""
    new_key: bytes = field(default=b"", repr=False)
    """The key that a reload has found in the key file, if the node does not have it yet."""


@dataclass(frozen=True, slots=True)
class KnetSettings(LinkedSettings):
    """The settings of the knet transport. `cipher` is `none`, `aes128`, `aes192` or `aes256`."""

    cipher: str = _set_by("totem.crypto_cipher", "none")
    hash: str = _set_by("totem.crypto_hash", "none")
    """The HMAC digest: `md5`, `sha1`, `sha256`, `sha384`, `sha512` or, without a cipher, `none`."""
    secret: bytes = _set_by("totem.key", b"")
    """The cluster key, once it has been loaded. Empty if `hash` is `none`."""
    compression_model: str = _set_by("totem.knet_compression_model")
    compression_threshold: int = _set_by("totem.knet_compression_threshold")
    """The size in bytes above which messages are compressed. 0 selects libknet's default of 100."""
    compression_level: int = _set_by("totem.knet_compression_level")

    @property
    def needs_key(self) -> bool:
        """Whether a cluster key is required, which is the case if packets are authenticated."""
        return self.hash != "none"

    @property
    def crypto(self) -> tuple[str, str, bytes]:
        """The cipher, hash and key, all of which must match for two nodes to communicate."""
        return self.cipher, self.hash, self.secret


@dataclass(frozen=True, slots=True)
class TransportSettings:
    """The transport (`ust`, `knet`, `udpu` or `udp`) and its numeric addresses."""

    kind: str = field(metadata=_directive_metadata("totem.transport"))
    bind_address: str = field(metadata=_directive_metadata("totem.interface.bindnetaddr"))
    port: int = _set_by("totem.interface.mcastport")
    multicast_address: str = _set_by("totem.interface.mcastaddr")
    ttl: int = _set_by("totem.interface.ttl")
    broadcast: bool = _set_by("totem.interface.broadcast")
    block_unlisted_ips: bool = _set_by("totem.block_unlisted_ips")
    dscp: int = _set_by("totem.ip_dscp")
    secure: SecureSettings | None = None
    """The ust settings, or None for other transports."""
    knet: KnetSettings | None = None
    """The knet settings, or None for other transports."""
    reason: str = field(default="", compare=False)
    """A human-readable explanation of why this transport was selected."""

    @property
    def linked(self) -> LinkedSettings | None:
        """The ust or knet settings, or None for udpu and udp."""
        return self.secure or self.knet


@dataclass(frozen=True, slots=True)
class QuorumSettings:
    """The effective votequorum(5) options."""

    votequorum: bool = _set_by("quorum.provider", default=False)
    expected_votes: int = _set_by("quorum.expected_votes", 0)
    """The total votes in the cluster, including those of a quorum device."""
    votes: int = _set_by("nodelist.node.quorum_votes")
    two_node: bool = _set_by("quorum.two_node", default=False)
    wait_for_all: bool = _set_by("quorum.wait_for_all", default=False)
    last_man_standing: bool = _set_by("quorum.last_man_standing", default=False)
    last_man_standing_window_ns: int = _set_by("quorum.last_man_standing_window")
    auto_tie_breaker: bool = _set_by("quorum.auto_tie_breaker", default=False)
    auto_tie_breaker_node: str | tuple[NodeId, ...] = _set_by("quorum.auto_tie_breaker_node")
    """The tie breaker: `lowest`, `highest`, or node IDs in order of precedence."""
    allow_downscale: bool = _set_by("quorum.allow_downscale", default=False)
    expected_votes_tracking: bool = _set_by("quorum.expected_votes_tracking", default=False)
    """Whether the highest expected votes are persisted. Implied by `allow_downscale`."""
    device_model: str = _set_by("quorum.device.model")
    """The quorum device model, or "" if there is no device."""
    device_votes: int = _set_by("quorum.device.votes", 0)
    device_timeout_ns: int = _set_by("quorum.device.timeout")
    device_sync_timeout_ns: int = _set_by("quorum.device.sync_timeout")


@dataclass(frozen=True, slots=True)
class AccessSettings:
    """The effective UIDs and GIDs that may connect in addition to root."""

    uids: frozenset[int] = _set_by("uidgid.uid", frozenset())
    gids: frozenset[int] = _set_by("uidgid.gid", frozenset())


@dataclass(frozen=True, slots=True)
class WatchdogSettings:
    """The watchdog device and the resource limits that can trigger a reset."""

    device: str = _set_by("resources.watchdog_device", "")
    """The path of the watchdog device, or "" if it is disabled."""
    timeout_ns: int = _set_by("resources.watchdog_timeout")
    memory_max_percent: float = _set_by("resources.system.memory_used.max", 0.0)
    """The memory usage limit in percent, or 0 for no limit."""
    memory_period_ns: int = _set_by("resources.system.memory_used.poll_period")
    memory_recovery: str = _set_by("resources.system.memory_used.recovery")
    load_max: float = _set_by("resources.system.load_15min.max", 0.0)
    """The limit for the 15-minute load average, or 0 for no limit."""
    load_period_ns: int = _set_by("resources.system.load_15min.poll_period")
    load_recovery: str = _set_by("resources.system.load_15min.recovery")


class ConfigTexts(NamedTuple):
    """The raw contents of the configuration files."""

    main: str | bytes
    extra: tuple[tuple[str, str | bytes], ...]
    """The name and contents of each file in uidgid.d."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The complete settings of a daemon, as produced by `config.load`."""

    node_id: NodeId = field(metadata=_directive_metadata("nodelist.node.nodeid"))
    nodes: tuple[NodeSettings, ...]
    transport: TransportSettings
    cluster_name: str = _set_by("totem.cluster_name")
    config_version: int = _set_by("totem.config_version")
    ring: RingSettings = field(default_factory=RingSettings)
    failover: Failover = field(default_factory=Failover)
    quorum: QuorumSettings = field(default_factory=QuorumSettings)
    access: AccessSettings = field(default_factory=AccessSettings)
    logging: LoggingSettings = field(default_factory=LoggingSettings)
    watchdog: WatchdogSettings = field(default_factory=WatchdogSettings)
    ipc_type: str = _set_by("system.qb_ipc_type", "shm")
    """The IPC mechanism: `shm` or `socket`. The configured value `native` becomes `shm`."""
    state_dir: str = _set_by("system.state_dir")
    sched_rr: bool = _set_by("system.sched_rr")
    """Whether real-time scheduling is requested."""
    priority: str = _set_by("system.priority")
    """The priority without `sched_rr`: a nice value, `max` or `min`."""
    keys: Mapping[str, KeyValue] = field(default_factory=dict, repr=False, compare=False)
    """The configured values by CMAP name, without secrets."""
    texts: ConfigTexts | None = field(default=None, repr=False, compare=False)
    """The file contents that these settings were loaded from. The files may have changed since."""
