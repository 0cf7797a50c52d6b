"""What the agent says about itself: help, version, and the metadata that clusters read.

Interface:   the metadata of fence agents, with the parameters of fence_xvm and fence_virt in their
             order and ours behind them.
Corosync:    fence-agents agents/virt/client/options.c, doc/FenceAgentAPI.md.
"""

from __future__ import annotations

from unisono._fencing.agent.options import ACTIONS, FLAGS, HELP
from unisono._fencing.agent.options import VERSION as VERSION_WANTED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Final

ABOUT: Final = "Switches virtual machines off and on through the hosts that run them."
REBOOT_NOTE: Final = "A reboot leaves a machine off that was off."
_HASHES: Final = "none, sha1, sha256 or sha512"
PARAMETERS: Final = {
    "debug": ("boolean", "", "Say on standard error what happens"),
    "ip_family": ("string", "auto", "Address family: auto, ipv4 or ipv6"),
    "multicast_address": (
        "string",
        "",
        "Multicast address of the hosts (default: 225.0.0.12, with IPv6 ff05::3:1)",
    ),
    "ipport": ("string", "1229", "Port of the hosts: UDP, TCP, VM channel or vsock"),
    "retrans": ("string", "20", "Tenths of a second until a multicast request is repeated"),
    "auth": ("string", "sha256", f"Hash of the proof that a host has the key: {_HASHES}"),
    "hash": ("string", "sha256", f"Hash of the request's signature: {_HASHES}"),
    "key_file": ("string", "/etc/cluster/fence_xvm.key", "Key that the hosts have as well"),
    "plug": ("string", "", "Name or UUID of the virtual machine"),
    "port": ("string", "", "The same as plug"),
    "use_uuid": ("string", "0", "Mark the name as a UUID, for very old hosts"),
    "action": ("string", "reboot", f"What to do: {', '.join(ACTIONS)}"),
    "timeout": ("string", "30", "Seconds to wait for an answer"),
    "delay": ("string", "0", "Seconds to wait before a machine is switched off or on"),
    "domain": ("string", "", "The same as plug"),
    "serial_device": ("string", "/dev/ttyS1", "Serial port that leads to the host"),
    "serial_params": ("string", "115200,8N1", "Speed of the serial port; always 8N1"),
    "channel_address": ("string", "10.0.2.179", "Address that the hypervisor forwards to the host"),
    "ipaddr": ("string", "127.0.0.1", "Address of the one host to ask over TCP"),
    "vsock": ("integer", "2", "Context id of the one host to ask over vsock; 2 is the own one"),
    "callback_port": (
        "string",
        "49152-65535",
        "TCP port, or range of them, on which hosts call back: open it in the firewall",
    ),
    "hosts": ("string", "", "Addresses of the hosts that may answer, with commas (default: all)"),
    "interface": ("string", "", "Send multicast requests over this network interface only"),
    "ttl": ("string", "2", "Networks that a multicast request may reach: each router takes one"),
    "insecure": ("boolean", "0", "Ask without a key if the default key file is missing"),
}
"""Type, default and meaning of each option; defaults as fence_virt announces them."""
STATUSES: Final = {
    0: "done, or the machine is on",
    1: "failed",
    2: "the machine is off",
    3: "the host does not allow it",
    255: "no answer: nothing is certain",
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
    """What is in force without the option; some have a default only once they are named."""
    default = PARAMETERS[key][1]
    return "" if default == "0" or key in ("ipaddr", "serial_device", "vsock") else default


def manual(name: str, keys: Sequence[str], wanted: str) -> str:
    """The text that is asked for: help, version, or else the metadata."""
    if wanted == HELP:
        return usage(name, keys)
    if wanted == VERSION_WANTED:
        from unisono._base.version import VERSION

        return f"{name} of Unisono {VERSION}\n"
    return metadata(name, keys)


def usage(name: str, keys: Sequence[str]) -> str:
    """All options, each with its key on standard input."""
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
        "Without options, they are read from standard input: a line `key=value` for each, with the",
        "names above.", "", "exit status:",
        *(f"  {status:<5}{text}" for status, text in STATUSES.items()), "",
    ]  # fmt: skip
    return "\n".join(lines)


def metadata(name: str, keys: Sequence[str]) -> str:
    """The XML that Pacemaker and its tools read."""
    lines = [
        '<?xml version="1.0" ?>',
        f'<resource-agent name="{name}" shortdesc="Fence agent for virtual machines">',
        f"<longdesc>{ABOUT} {REBOOT_NOTE}</longdesc>",
        "<vendor-url>https://libvirt.org</vendor-url>",
        "<parameters>",
    ]
    flags = {key: f"-{flag}" for flag, key in FLAGS.items()}
    for key in keys:
        kind, default, about = PARAMETERS[key]
        attributes = ATTRIBUTES.get(key, 'required="0"')
        value = f' default="{default}"' if default else ""
        flag = flags.get(key, "" if key == "domain" else f"--{key}")
        lines += [
            f'\t<parameter name="{key}" unique="0" {attributes}>',
            f'\t\t<getopt mixed="{flag}" />',
            f'\t\t<content type="{kind}"{value} />',
            f'\t\t<shortdesc lang="en">{about}</shortdesc>',
            "\t</parameter>",
        ]
    actions = [f'\t<action name="{action}" />' for action in ANNOUNCED]
    lines += ["</parameters>", "<actions>", *actions, "</actions>", "</resource-agent>", ""]
    return "\n".join(lines)
