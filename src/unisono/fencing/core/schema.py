"""The keys of fence_virt.conf(5), based on fence-agents 4.12.1, and the settings that they yield.

`SECTIONS` defines every key with its default, bounds, unit and choices. The manual page and the
configuration reference are generated from it. `FencingSettings` and its parts are the typed form of
a file with the defaults applied, as `configuration.load` returns it.
"""

from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network
from typing import Final, TypeAlias

from unisono._base.config.directive import (
    Directive,
    SectionSchema,
    Status,
    keyword,
    number,
    section,
    text,
)
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.limits import NODES_MAX
from unisono.fencing.limits import FENCING_REQUESTS_MAX

PORT: Final = 1229
DEFAULT_KEY_FILE: Final = "/etc/cluster/fence_xvm.key"
RING_KEY_FILE: Final = "/etc/corosync/authkey"
GROUP_IPV4: Final = "225.0.0.12"
GROUP_IPV6: Final = "ff05::3:1"
LISTENERS: Final = ("multicast", "tcp", "vsock", "serial")
BACKENDS: Final = ("libvirt", "cpg", "qmp", "null")
_OBSOLETE: Final = Status.OBSOLETE
_HASHES: Final = "none sha1 sha256 sha512"
_LOCATION_FIELDS: Final = ("address", "port", "interface", "uri", "directory", "mode")
Network: TypeAlias = IPv4Network | IPv6Network


# -- Sections and keys -----------------------------------------------------------------------------


def _numbered(name: str, description: str) -> tuple[Directive, Directive]:
    """Return the directives for `name` and for its numbered variants `name1`, `name2` and so on."""

    def matches(key: str) -> bool:
        return key.startswith(name) and key.removeprefix(name).isdecimal() and key.isascii()

    return text(name, description), text(f"{name}N",
        f"Additional values: {name}1, {name}2 and so on.",
        matches=matches)  # fmt: skip


def _port(description: str) -> Directive:
    return number("port", PORT, description, low=1, high=65_535)


_KEYS: Final = (
    text("key_file", "Path of the key shared with the agents.",
        derived_default=f"{DEFAULT_KEY_FILE}; none if per-VM keys are configured"),
    text("second_key_file", "Path of a second key that is also accepted, for key rotation."),
    keyword("hash", "sha256", _HASHES, "Weakest hash accepted for request signatures.",
        ignore_case=True),
    keyword("auth", "sha256", _HASHES, "Hash for mutual challenge-response authentication.",
        ignore_case=True),
)  # fmt: skip
_FAMILY: Final = keyword("family", "ipv4", "ipv4 ipv6", "Address family.", ignore_case=True)
# fmt: off
SECTIONS: Final[dict[str, SectionSchema]] = {row.path: row for row in (
    section(
        "fence_virtd", "General daemon settings. `listener` and `backend` are required.",
        text("listener", "Comma-separated names or labels of the sections in listeners to use."),
        text("backend", "Comma-separated names or labels of the sections in backends to use."),
        keyword("unknown", "fail", "fail off silent",
            "Response for an unknown VM. fail: report failure. off: report the status as off "
            "and fail other actions, as fence_virtd does, until a host without cluster mode learns "
            "of another one. silent: do not respond, for hosts that share a multicast address; "
            "without cluster mode, this also applies to VMs for which the host cannot vouch."),
        keyword("single_host", "no", "yes no",
            "Declare that no other host can run this host's VMs. Otherwise a host without cluster "
            "mode reports a VM as off only if it saw the VM's last run end and every known host "
            "confirms it."),
        keyword("start_on_reboot", "no", "yes no", "Whether a reboot starts a VM that is off."),
        keyword("insecure", "no", "yes no",
            "Allow `none` for hash and auth, and cluster.fence_virtd_group."),
        text("state_dir", "Directory in which the replay cache is stored.",
            derived_default="/var/lib/unisono-fenced, plus -NAME for a further daemon"),
        number("requests_max", 2048,
            "Maximum number of concurrent requests. Further requests are dropped, and agents "
            "retransmit them.", low=1, high=FENCING_REQUESTS_MAX),
        number("source_requests_max", 64,
            "Maximum number of concurrent requests per source address.", low=1,
            high=FENCING_REQUESTS_MAX),
        number("source_rate", 50,
            "Maximum requests per second per source address, with bursts of four times as many. "
            "Further requests are dropped.", low=1, high=100_000),
        number("foreground", 0, "Set to 1 to stay in the foreground.", high=1),
        number("debug", 0, "Any value other than 0 enables debug logging."),
        number("wait_for_init", 0, "The daemon always waits for unavailable backends.", _OBSOLETE),
        number("wait_for_backend", 0, "The daemon always waits for unavailable backends.",
            _OBSOLETE),
        text("module_path", "Plug-ins are not used.", _OBSOLETE),
        text("name_mode", "Both names and UUIDs are always accepted.", _OBSOLETE),
    ),
    section("listeners",
            "Transports on which requests are accepted, with one section per listener."),
    section(
        "listeners.multicast",
            "Accepts multicast requests and connects back to the agent over TCP.",
        *_KEYS, _FAMILY,
        text("address", "Multicast address.", derived_default=f"{GROUP_IPV4}, {GROUP_IPV6}"),
        _port("UDP port."),
        text("interface",
            "Network interface. Until it appears for the first time, all interfaces are used.",
            derived_default="all"),
        text("callback_networks",
            "Comma-separated networks in which agents may be called back, such as 192.0.2.0/24.",
            derived_default="the interface's networks; any but loopback if it has no address"),
        text("callback_ports",
            "Ports on which agents may be called back, such as 1229,32768-60999.",
            default="1-65535"),
        repeated=True,
    ),
    section(
        "listeners.tcp", "Accepts requests over TCP.",
        *_KEYS, _FAMILY,
        text("address", "Address or host name to listen on.", derived_default="127.0.0.1, ::1"),
        _port("TCP port."),
        repeated=True,
    ),
    section(
        "listeners.vsock", "Accepts requests from this host's VMs over vsock.",
        *_KEYS, _port("Port."),
        repeated=True,
    ),
    section(
        "listeners.serial",
            "Accepts requests on the serial ports or channels of libvirt VMs. No key is needed, "
            "because the hypervisor identifies the VM.",
        text("uri", "URI of the hypervisor whose VMs are served.", derived_default="libvirt's"),
        text("path", "Directory that contains the device sockets.", derived_default="any"),
        keyword("mode", "serial", "serial vmchannel", "Device type.", ignore_case=True),
        text("key_file", "Serial listeners use no key.", _OBSOLETE),
        repeated=True,
    ),
    section("backends", "Hypervisors that control the VMs, with one section per backend."),
    section(
        "backends.libvirt", "VMs managed by libvirt.",
        *_numbered("uri", "Hypervisor URI, such as qemu:///system; required."),
        repeated=True,
    ),
    section(
        "backends.cpg",
            "For compatibility with fence_virtd: equivalent to the libvirt backend with a "
            "cluster section.",
        *_numbered("uri", "Hypervisor URI; by default that of section libvirt."),
        text("name_mode", "Both names and UUIDs are always accepted.", _OBSOLETE),
        repeated=True,
    ),
    section(
        "backends.qmp",
            "QEMU VMs without libvirt, controlled through QMP sockets. They can be powered off "
            "and rebooted, but not started.",
        *_numbered("path", "Path of a QMP socket or of a directory of sockets; required."),
        repeated=True,
    ),
    section(
        "backends.null", "Simulated VMs, for testing.",
        text("machines", "Comma-separated VM names."),
        repeated=True,
    ),
    section(
        "cluster",
            "Enables cluster mode, in which the hosts respond jointly. A VM on a lost host is "
            "reported as off once that host is confirmed as fenced. Requires unisonod or "
            "Corosync with quorum on the hosts.",
        text("key_file",
            "Path of the key with which the hosts authenticate each other. It must be the same on "
            "all hosts, and no VM or unprivileged user may have it. During a rotation, the files "
            "with .next or .previous appended are accepted too.", default=RING_KEY_FILE),
        number("hosts", 0,
            "Number of daemons that must have joined before a new cluster answers its first "
            "request. Safety does not depend on it.", high=NODES_MAX),
        keyword("pacemaker", "yes", "yes no",
            "Whether to use Pacemaker's fencing history, if available, to confirm that a lost "
            "host was fenced."),
        text("confirm_command",
            "Program that confirms fencing. It is called with a host's name and node ID, and "
            "prints the Unix time at which the host was last fenced, or nothing. Do not use "
            "`stonith_admin --last`, which also counts switching a host on."),
        keyword("hook", "yes", "yes no",
            "Whether to install the libvirt hook, if the hypervisor is the local qemu:///system. "
            "With it, a VM starts only while this daemon runs and has quorum. Without it, no VM "
            "counts as off while this host is silent, unless it is confirmed or retired."),
        number("confirmation_seconds", None,
            "The least time that a host needs from power-on to the start of a VM. After an "
            "automatic source has seen it off, a host without the libvirt hook counts as off for "
            "this long. If unset, such a host waits for `unisono fence confirm`.",
            low=1, high=86_400),
        text("ignore_nodes",
            "IDs of cluster nodes that never run VMs, such as a node that only votes. Any other "
            "node without unisono-fenced counts as a host that is not responding."),
        text("instance", "Instance directory of the unisonod to connect to.",
            derived_default="the system-wide daemon"),
        text("group", "Name of the hosts' process group.",
            derived_default="unisono-fenced, plus -NAME for a further daemon"),
        text("fence_virtd_group",
            "Process group of hosts that still run fence_virtd with the cpg backend, such as "
            "fence-agents. Their lists of VMs are trusted, although they omit saved images and "
            "can miss a VM that migrates repeatedly. That group cannot be authenticated, so any "
            "user of the cluster daemon can then fence VMs. Requires fence_virtd.insecure."),
    ),
    section("keys", "Per-VM keys."),
    section(
        "keys.key", 'A per-VM key, labelled with the name of the VM: `key = "web1" { ... }`.',
        text("key_file", "Path of the key; required."),
        text("second_key_file", "Path of a second key that is also accepted, for key rotation."),
        repeated=True,
    ),
    section("groups",
            "Access control. Without groups, any agent with a valid key may fence any VM."),
    section(
        "groups.group",
            "A group whose members may fence each other. Every key except name can be repeated.",
        text("name", "Name of the group, used in log messages."),
        text("ip", "IP address or network of member agents, or a VM's context ID for vsock."),
        text("key", "Label of a per-VM key whose requests belong to this group."),
        text("uuid", "Name or UUID of a VM that members may fence. On serial listeners, it also "
            "identifies a member."),
        repeated=True,
    ),
)}
"""All sections, by dotted path."""
# fmt: on
def find_row(path: str, name: str) -> Directive | None:
    """Return the directive for a key as written in a file (`uri3` matches `uriN`), or None."""
    keys = SECTIONS[path].keys
    found = keys.get(name)
    if found is not None and found.matches is None:
        return found
    return next((row for row in keys.values() if row.matches and row.matches(name)), None)


# -- Typed settings --------------------------------------------------------------------------------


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
    uses_hook: bool = True
    confirmation_seconds: int = 0
    """How long an automatic confirmation covers a host without the hook."""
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
    single_host: bool | None = None
    """None if the file does not say, which means no."""
    start_on_reboot: bool = False
    state_dir: str = "/var/lib/unisono-fenced"
    requests_max: int = 2048
    source_requests_max: int = 64
    source_rate: int = 50
    foreground: bool = False
    logging: LoggingSettings = field(default_factory=LoggingSettings)
