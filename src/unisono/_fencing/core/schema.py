"""The schema of fence_virt.conf(5): every section and key, one row each.

Interface:   `SECTIONS`; `find_row` looks a key up. The manual page and the reference page are
             written from it.
Corosync:    fence_virt.conf(5) of fence-agents 4.12.1.
Invariants:  the only place that knows a default, a bound, a unit or a choice.
"""

from typing import Final

from unisono._base.config.directive import (
    Directive,
    SectionRow,
    Status,
    number,
    section,
    text,
    word,
)
from unisono._base.limits import NODES_MAX
from unisono._fencing.limits import FENCING_REQUESTS_MAX

PORT: Final = 1229
DEFAULT_KEY_FILE: Final = "/etc/cluster/fence_xvm.key"
GROUP_IPV4: Final = "225.0.0.12"
GROUP_IPV6: Final = "ff05::3:1"
LISTENERS: Final = ("multicast", "tcp", "vsock", "serial")
BACKENDS: Final = ("libvirt", "cpg", "qmp", "null")
_OBSOLETE: Final = Status.OBSOLETE
_HASHES: Final = "none sha1 sha256 sha512"


def _numbered(name: str, meaning: str) -> tuple[Directive, Directive]:
    """A key, and the same with a number behind it for one more of the same."""

    def matches(key: str) -> bool:
        return key.startswith(name) and key.removeprefix(name).isdecimal() and key.isascii()

    return text(name, meaning), text(f"{name}N", f"The same for one more: {name}1, {name}2 ...",
        matches=matches)  # fmt: skip


def _port(meaning: str) -> Directive:
    return number("port", PORT, meaning, low=1, high=65_535)


_KEYS: Final = (
    text("key_file", "Path of the key that agents share with this host.",
        derived=f"{DEFAULT_KEY_FILE}; none if there are keys of single machines"),
    text("second_key_file", "Path of another key that is accepted while keys are changed."),
    word("hash", "sha256", _HASHES, "Weakest signature of a request that is accepted.",
        any_case=True),
    word("auth", "sha256", _HASHES, "Hash with which both sides prove that they have the key.",
        any_case=True),
)  # fmt: skip
_FAMILY: Final = word("family", "ipv4", "ipv4 ipv6", "Address family.", any_case=True)

# fmt: off
SECTIONS: Final[dict[str, SectionRow]] = {row.path: row for row in (
    section(
        "fence_virtd", "The daemon. The first two keys are required.",
        text("listener", "Listeners, separated by commas: names of sections in listeners, or the "
            "labels of such sections."),
        text("backend", "Backends, the same with sections in backends."),
        word("unknown", "fail", "fail off silent", "Answer for a machine that no backend knows: "
            "fail; off, as fence_virtd (its status is off, all else fails); silent: none, for "
            "several hosts with one multicast address."),
        word("start_on_reboot", "no", "yes no", "Whether a reboot starts a machine that is off."),
        word("insecure", "no", "yes no", "Accept `none` for hash and auth."),
        text("state_dir", "Directory where served requests are remembered.",
            default="/var/lib/unisono-fenced"),
        number("requests_max", 2048, "Requests that are served at once; more are not answered, and "
            "agents repeat them.", low=1, high=FENCING_REQUESTS_MAX),
        number("source_requests_max", 64, "The same for one agent.", low=1,
            high=FENCING_REQUESTS_MAX),
        number("source_rate", 50, "Requests of one agent for each second, and four times as many "
            "at once; more are dropped.", low=1, high=100_000),
        number("foreground", 0, "1: stay in the foreground.", high=1),
        number("debug", 0, "Other than 0: log more.", high=99),
        number("wait_for_init", 0, "Backends that are not there yet are always waited for.",
            _OBSOLETE),
        number("wait_for_backend", 0, "The same.", _OBSOLETE),
        text("module_path", "Directory of plug-ins.", _OBSOLETE),
        text("name_mode", "Names and UUIDs are both understood.", _OBSOLETE),
    ),
    section("listeners", "How requests come in: one section for each listener."),
    section(
        "listeners.multicast", "Requests by multicast; the host connects back to the agent.",
        *_KEYS, _FAMILY,
        text("address", "Multicast address.", derived=f"{GROUP_IPV4}, {GROUP_IPV6}"),
        _port("UDP port."),
        text("interface", "Network interface.", derived="all"),
        text("callback_networks", "Networks of the agents, such as 192.0.2.0/24, separated by "
            "commas.", derived="those of the interface, loopback excepted"),
        text("callback_ports", "Ports at which agents may wait for the answer, such as "
            "1229,32768-60999.", default="1-65535"),
        repeated=True,
    ),
    section(
        "listeners.tcp", "Requests over TCP.",
        *_KEYS, _FAMILY,
        text("address", "Address of this host.", derived="127.0.0.1, ::1"),
        _port("TCP port."),
        repeated=True,
    ),
    section(
        "listeners.vsock", "Requests over sockets between a machine and its host.",
        *_KEYS, _port("Port."),
        repeated=True,
    ),
    section(
        "listeners.serial", "Requests over serial ports or channels of libvirt's machines, which "
        "need no key: the hypervisor says whose port it is.",
        text("uri", "Hypervisor whose machines are served.", derived="libvirt's"),
        text("path", "Directory that holds the sockets.", derived="any"),
        word("mode", "serial", "serial vmchannel", "Kind of device.", any_case=True),
        text("key_file", "Not needed.", _OBSOLETE),
        repeated=True,
    ),
    section("backends", "What switches machines: one section for each backend."),
    section(
        "backends.libvirt", "Machines of libvirt.",
        *_numbered("uri", "Hypervisor, such as qemu:///system; required."),
        repeated=True,
    ),
    section(
        "backends.cpg", "Machines of libvirt, and cluster mode, as in fence_virtd: the same as "
        "backend libvirt with a section cluster.",
        *_numbered("uri", "Hypervisor, such as qemu:///system; required."),
        text("name_mode", "Names and UUIDs are both understood.", _OBSOLETE),
        repeated=True,
    ),
    section(
        "backends.qmp", "Machines of QEMU without libvirt, through its QMP sockets. They can be "
        "switched off and rebooted, but not started.",
        *_numbered("path", "Socket, or a directory of them; required."),
        repeated=True,
    ),
    section(
        "backends.null", "Machines that exist only in this daemon, for tests.",
        text("machines", "Their names, separated by commas."),
        repeated=True,
    ),
    section(
        "cluster", "Cluster mode: the hosts answer as one, and a machine whose host is lost counts "
        "as off once the fencing of that host is confirmed. It needs unisonod or Corosync on the "
        "hosts, with quorum.",
        text("host_name", "Name of this host in its cluster manager.", derived="uname -n"),
        number("hosts", 0, "Hosts that run unisono-fenced: all of them have to come before the "
            "first answer. 0: all nodes of the cluster's configuration.", high=NODES_MAX),
        word("pacemaker", "yes", "yes no", "Whether Pacemaker's fencing history, if there is one, "
            "confirms that a lost host was fenced."),
        text("confirm_command", "Program that does so: it gets name and node id of a host, and "
            "prints when it was last fenced, in seconds since 1970, or nothing."),
        text("instance", "Directory of the unisonod to use.", derived="the daemon of this machine"),
        text("group", "Process group of the hosts.", default="unisono-fenced"),
        text("fence_virtd_group", "Process group of hosts that still run fence_virtd with its "
            "backend cpg, such as fence-agents. As long as there are any, nobody answers for the "
            "machines of a lost host."),
    ),
    section("keys", "Keys of single machines."),
    section(
        "keys.key", "One key; its label is the name of the machine: `key = \"web1\" { ... }`.",
        text("key_file", "Path of the key; required."),
        text("second_key_file", "Path of another key that is accepted while keys are changed."),
        repeated=True,
    ),
    section("groups", "Who may switch which machines. Without groups everybody with a key may "
        "switch all."),
    section(
        "groups.group", "Members may switch each other. All keys but the name can be repeated.",
        text("name", "Name, for the log."),
        text("ip", "Address or network of agents; the context id of a machine for vsock."),
        text("key", "Label of a key: requests that it signs."),
        text("uuid", "Machine that can be switched, by its name or UUID; over serial ports also "
            "who may ask."),
        repeated=True,
    ),
)}
"""The table."""
# fmt: on


def find_row(path: str, name: str) -> Directive | None:
    """The row of a key as it is written in a file (`uri3` finds `uriN`), or None."""
    keys = SECTIONS[path].keys
    found = keys.get(name)
    if found is not None and found.matches is None:
        return found
    return next((row for row in keys.values() if row.matches and row.matches(name)), None)
