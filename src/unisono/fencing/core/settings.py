"""Typed settings of the host daemon, as read from fence_virt.conf with defaults applied."""

from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network
from typing import Final, TypeAlias

from unisono._base.config.log_settings import LoggingSettings

Network: TypeAlias = IPv4Network | IPv6Network
RING_KEY_FILE: Final = "/etc/corosync/authkey"
_LOCATION_FIELDS: Final = ("address", "port", "interface", "uri", "directory", "mode")


@dataclass(frozen=True, slots=True)
class KeySettings:
    """The files of one key (two during rotation). `name` is empty for the shared key."""

    name: str
    files: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerSettings:
    """Base class of listener settings. `name` is the entry in fence_virtd.listener."""

    name: str

    @property
    def location(self) -> tuple[object, ...]:
        """The listener's type and address, which identify it across configuration reloads."""
        return type(self), *(
            getattr(self, name) for name in _LOCATION_FIELDS if hasattr(self, name)
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedSettings(ListenerSettings):
    """Settings of a listener that authenticates agents. Hashes are given by their wire codes."""

    key: KeySettings | None
    """The shared key, or None if only per-VM keys are accepted."""
    hash_type_min: int
    auth_type: int
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MulticastSettings(SignedSettings):
    """Settings of a listener that receives UDP multicast and calls back over TCP."""

    address: str
    interface: str
    """The interface to listen on; empty for all."""
    callback_networks: tuple[Network, ...]
    """Networks in which agents may be called back; empty for the interface's own networks."""
    callback_ports: tuple[range, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TcpSettings(SignedSettings):
    """Settings of a TCP listener."""

    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class VsockSettings(SignedSettings):
    """Settings of a vsock listener for this host's VMs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SerialSettings(ListenerSettings):
    """Settings of a listener on the serial ports or channels of libvirt VMs."""

    uri: str
    """The hypervisor URI; empty for libvirt's default."""
    directory: str
    """The directory that must contain the device sockets; empty for any."""
    mode: str


@dataclass(frozen=True, slots=True)
class BackendSettings:
    """Settings of one backend. `locations` holds its URIs, socket paths or VM names."""

    name: str
    kind: str
    locations: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class GroupSettings:
    """An access control group, whose members may fence each other."""

    name: str
    sources: frozenset[str] = frozenset()
    """IP addresses and vsock context IDs of members, as strings."""
    networks: tuple[Network, ...] = ()
    keys: frozenset[str] = frozenset()
    machines: frozenset[str] = frozenset()
    """VM names and lower-case UUIDs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSettings:
    """Settings of cluster mode, from the `cluster` section."""

    hosts: int = 0
    """Number of daemons that a new cluster waits for."""
    group: str = "unisono-fenced"
    key_file: str = RING_KEY_FILE
    """The key with which the hosts authenticate each other."""
    instance: str = ""
    """Instance directory of unisonod; empty for the system-wide daemon."""
    uses_pacemaker: bool = False
    confirm_command: str = ""
    is_strict: bool = False
    """Whether every host that the libvirt hook does not guard must give evidence."""
    confirmation_seconds: int = 60
    """How long a fencing confirmation covers such a host, if `is_strict`."""
    ignore_nodes: frozenset[int] = frozenset()
    """Nodes of the ring that never run VMs."""
    fence_virtd_group: str = ""
    """Process group of fence_virtd hosts; empty to disable interoperation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FencingSettings:
    """The complete contents of fence_virt.conf."""

    listeners: tuple[ListenerSettings, ...]
    backends: tuple[BackendSettings, ...]
    keys: tuple[KeySettings, ...] = ()
    groups: tuple[GroupSettings, ...] | None = None
    """Access control groups, or None to allow every request."""
    cluster: ClusterSettings | None = None
    """Cluster mode settings, or None for a standalone host."""
    unknown: str = "fail"
    single_host: bool = False
    start_on_reboot: bool = False
    state_dir: str = "/var/lib/unisono-fenced"
    requests_max: int = 2048
    source_requests_max: int = 64
    source_rate: int = 50
    foreground: bool = False
    logging: LoggingSettings = field(default_factory=LoggingSettings)
