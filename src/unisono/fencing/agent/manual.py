"""Help text, version and Pacemaker metadata of the agent.

The metadata lists the parameters of fence_xvm and fence_virt in their original order, followed by
our extensions. See agents/virt/client/options.c and doc/FenceAgentAPI.md in fence-agents.
"""

from __future__ import annotations

from unisono.fencing.agent.options import ACTIONS, FLAGS, HELP
from unisono.fencing.agent.options import VERSION as VERSION_WANTED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Final

ABOUT: Final = "Powers virtual machines off and on by sending requests to their hosts."
REBOOT_NOTE: Final = "Rebooting a VM that is off leaves it off."
_HASHES: Final = "none, sha1, sha256 or sha512"
PARAMETERS: Final = {
    "debug": ("boolean", "", "Print debug messages to standard error"),
    "ip_family": ("string", "auto", "Address family: auto, ipv4 or ipv6"),
    "multicast_address": (
        "string",
        "",
        "Multicast address of the hosts (default: 225.0.0.12, with IPv6 ff05::3:1)",
    ),
    "ipport": ("string", "1229", "Port of the host daemon (UDP, TCP, VM channel or vsock)"),
    "retrans": ("string", "20", "Multicast retransmission interval, in tenths of a second"),
    "auth": ("string", "sha256", f"Hash for challenge-response authentication: {_HASHES}"),
    "hash": ("string", "sha256", f"Hash for signing requests: {_HASHES}"),
    "key_file": ("string", "/etc/cluster/fence_xvm.key", "Path of the key shared with the hosts"),
    "plug": ("string", "", "Name or UUID of the virtual machine"),
    "port": ("string", "", "Alias for plug"),
    "use_uuid": ("string", "0", "Flag the name as a UUID (needed only by very old hosts)"),
    "action": ("string", "reboot", f"Fencing action: {', '.join(ACTIONS)}"),
    "timeout": ("string", "30", "Seconds to wait for a response"),
    "delay": ("string", "0", "Seconds to wait before an off, on or reboot request"),
    "domain": ("string", "", "Alias for plug"),
    "serial_device": ("string", "/dev/ttyS1", "Serial device connected to the host"),
    "serial_params": (
        "string",
        "115200,8N1",
        "Baud rate of the serial device; the framing is always 8N1",
    ),
    "channel_address": (
        "string",
        "10.0.2.179",
        "VM channel address that the hypervisor forwards to the host",
    ),
    "ipaddr": ("string", "127.0.0.1", "Address of the host to contact over TCP"),
    "vsock": ("integer", "2", "Context ID of the host to contact over vsock; 2 is this VM's host"),
    "callback_port": (
        "string",
        "49152-65535",
        "TCP port or port range on which hosts call back; if unset, retries also offer ipport",
    ),
    "hosts": (
        "string",
        "",
        "Comma-separated addresses of the hosts allowed to respond (default: all)",
    ),
    "interface": ("string", "", "Send multicast requests only on this network interface"),
    "ttl": ("string", "2", "Time to live (hop limit) of multicast requests"),
    "insecure": ("boolean", "0", "Send unsigned requests if the default key file is missing"),
}
"""Type, default and description of each option. The defaults are those in fence_virt's metadata."""
STATUSES: Final = {
    0: "success (for status: the VM is on)",
    1: "failed",
    2: "the VM is off (status only)",
    3: "permission denied by the host",
    255: "no response: the outcome is unknown",
}
ATTRIBUTES: Final = {
    "plug": 'required="1" obsoletes="port"',
    "port": 'required="1" deprecated="1"',
    "domain": 'required="0" deprecated="1"',
}
ANNOUNCED: Final = (
    "null", "on", "off", "reboot", "metadata", "status", "monitor", "list", "list-status",
    "validate-all",
)  # fmt: skip


def default_of(key: str) -> str:
    """Return the default to show in help text, or "" for an option that is disabled by default."""
    default = PARAMETERS[key][1]
    return "" if default == "0" or key in ("ipaddr", "serial_device", "vsock") else default


def manual(name: str, keys: Sequence[str], requested: str) -> str:
    """Return the help text or version if requested, and otherwise the metadata."""
    if requested == HELP:
        return usage(name, keys)
    if requested == VERSION_WANTED:
        from unisono._base.version import VERSION

        return f"{name} (Unisono) {VERSION}\n"
    return metadata(name, keys)


def usage(name: str, keys: Sequence[str]) -> str:
    """Return the help text for the options in `keys`."""
    lines = [f"usage: {name} [OPTION ...]", "", ABOUT, REBOOT_NOTE, ""]
    flags = {key: f"-{flag}, " for flag, key in FLAGS.items()}
    for key in keys:
        if "deprecated" not in ATTRIBUTES.get(key, ""):
            default = default_of(key)
            known = f" (default: {default})" if default else ""
            lines += [
                f"  {flags.get(key, '    ')}--{key}",
                f"          {PARAMETERS[key][2]}{known}",
            ]
    lines += [
        "  -h, --help", "  -V, --version", "",
        "Without arguments, options are read from standard input as `key=value` lines, using the",
        "long option names as keys.", "", "exit status:",
        *(f"  {status:<5}{text}" for status, text in STATUSES.items()), "",
    ]  # fmt: skip
    return "\n".join(lines)


def metadata(name: str, keys: Sequence[str]) -> str:
    """Return the fence agent metadata XML for Pacemaker and its tools."""
    lines = [
        '<?xml version="1.0" ?>',
        f'<resource-agent name="{name}" shortdesc="Fence agent for virtual machines">',
        f"<longdesc>{ABOUT} {REBOOT_NOTE}</longdesc>",
        "<vendor-url>https://libvirt.org</vendor-url>",
        "<parameters>",
    ]
    flags = {key: f"-{flag}" for flag, key in FLAGS.items()}
    for key in keys:
        kind, default, description = PARAMETERS[key]
        attributes = ATTRIBUTES.get(key, 'required="0"')
        value = f' default="{default}"' if default else ""
        flag = flags.get(key, "" if key == "domain" else f"--{key}")
        lines += [
            f'\t<parameter name="{key}" unique="0" {attributes}>',
            f'\t\t<getopt mixed="{flag}" />',
            f'\t\t<content type="{kind}"{value} />',
            f'\t\t<shortdesc lang="en">{description}</shortdesc>',
            "\t</parameter>",
        ]
    actions = [f'\t<action name="{action}" />' for action in ANNOUNCED]
    lines += ["</parameters>", "<actions>", *actions, "</actions>", "</resource-agent>", ""]
    return "\n".join(lines)
