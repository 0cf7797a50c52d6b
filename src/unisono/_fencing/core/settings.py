"""Settings of the host daemon: what fence_virt.conf says, with defaults applied and text read."""

from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network
from typing import Final, TypeAlias

from unisono._base.config.settings import LoggingSettings

Network: TypeAlias = IPv4Network | IPv6Network
_PLACE: Final = ("address", "port", "interface", "uri", "directory", "mode")


@dataclass(frozen=True, slots=True)
class KeySettings:
    """One key, and another one while they are changed; `name` is empty for that of all agents."""

    name: str
    files: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerSettings:
    """What all listeners have; `name` is as in fence_virtd.listener."""

    name: str

    @property
    def place(self) -> tuple[object, ...]:
        """Where it listens: two with the same place are the same listener, changed."""
        return type(self), *(getattr(self, name) for name in _PLACE if hasattr(self, name))


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedSettings(ListenerSettings):
    """A listener whose agents prove that they have a key; hashes by their number in requests."""

    key: KeySettings | None
    """None: only keys of single machines are accepted."""
    hash_type_min: int
    auth_type: int
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MulticastSettings(SignedSettings):
    """UDP in, TCP out."""

    address: str
    interface: str
    """Empty: all."""
    callback_networks: tuple[Network, ...]
    """Empty: those of the interface."""
    callback_ports: tuple[range, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TcpSettings(SignedSettings):
    """A TCP port."""

    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class VsockSettings(SignedSettings):
    """A port for this host's own machines."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SerialSettings(ListenerSettings):
    """Devices of libvirt's machines."""

    uri: str
    """Empty: libvirt's default."""
    directory: str
    """Empty: any."""
    mode: str


@dataclass(frozen=True, slots=True)
class BackendSettings:
    """One section of `backends`: the kind, and its URIs, paths or names of machines."""

    name: str
    kind: str
    places: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class GroupSettings:
    """Members that may switch each other."""

    name: str
    sources: frozenset[str] = frozenset()
    """Addresses and context ids as text."""
    networks: tuple[Network, ...] = ()
    keys: frozenset[str] = frozenset()
    machines: frozenset[str] = frozenset()
    """Names, and UUIDs in lower case."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSettings:
    """Section `cluster`: several hosts that answer as one."""

    host_name: str
    hosts: int = 0
    """0: all nodes of the cluster's configuration."""
    group: str = "unisono-fenced"
    instance: str = ""
    """Empty: the daemon of this machine."""
    uses_pacemaker: bool = False
    confirm_command: str = ""
    fence_virtd_group: str = ""
    """Empty: no host with fence_virtd is asked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FencingSettings:
    """All of fence_virt.conf."""

    listeners: tuple[ListenerSettings, ...]
    backends: tuple[BackendSettings, ...]
    keys: tuple[KeySettings, ...] = ()
    groups: tuple[GroupSettings, ...] | None = None
    """None: everybody may switch everything."""
    cluster: ClusterSettings | None = None
    """None: this host answers alone."""
    unknown: str = "fail"
    start_on_reboot: bool = False
    state_dir: str = "/var/lib/unisono-fenced"
    requests_max: int = 2048
    source_requests_max: int = 64
    source_rate: int = 50
    foreground: bool = False
    logging: LoggingSettings = field(default_factory=LoggingSettings)
