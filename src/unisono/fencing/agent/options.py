"""Option parsing for the agent's command line and for `key=value` lines on standard input.

All options, keys and aliases of fence_xvm and fence_virt are supported (fence-agents,
agents/virt/client/options.c), and every key is also a long option. Invalid values are rejected with
a list of the allowed ones, and VM names are never truncated. The descriptions live in `manual`,
which an ordinary request does not import.
"""

from __future__ import annotations

import os
from _socket import AF_INET, AF_INET6, inet_pton

from unisono._base.text import decode_text
from unisono.fencing.wire.protocol import (
    DEVSTATUS,
    HASH_NAMES,
    HOSTLIST,
    METADATA,
    NAME_BYTES_MAX,
    NULL,
    OFF,
    ON,
    REBOOT,
    STATUS,
    VALIDATEALL,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any, Final

XVM_KEYS: Final = (
    "debug", "ip_family", "multicast_address", "ipport", "retrans", "auth", "hash", "key_file",
    "plug", "port", "use_uuid", "action", "timeout", "delay", "domain",
    "callback_port", "hosts", "interface", "ttl", "insecure",
)  # fmt: skip
"""Options of fence_xvm in metadata order. The last line holds our extensions."""
VIRT_KEYS: Final = (
    "debug", "serial_device", "serial_params", "channel_address", "ipport", "plug", "port",
    "action", "timeout", "ipaddr", "vsock", "auth", "hash", "key_file", "delay", "domain",
    "insecure",
)  # fmt: skip
"""Options of fence_virt in metadata order. `insecure` is our extension."""
ALL_KEYS: Final = (*XVM_KEYS, *(key for key in VIRT_KEYS if key not in XVM_KEYS))
ALIASES: Final = {"port": "plug", "domain": "plug", "option": "action"}
IGNORED: Final = ("agent", "self", "nodename")
"""Keys that cluster managers pass to every agent."""
FLAGS: Final = {
    "d": "debug", "i": "ip_family", "a": "multicast_address", "p": "ipport", "I": "interface",
    "r": "retrans", "C": "auth", "c": "hash", "k": "key_file", "n": "plug", "H": "port",
    "u": "use_uuid", "o": "action", "t": "timeout", "w": "delay", "D": "serial_device",
    "P": "serial_params", "A": "channel_address", "T": "ipaddr", "S": "vsock",
}  # fmt: skip
SWITCHES: Final = {"debug": "1", "use_uuid": "1", "insecure": "1", "vsock": "2"}
"""Options whose value is optional on the command line, with the implied value."""
ACTIONS: Final = {
    "null": NULL, "off": OFF, "reboot": REBOOT, "on": ON, "status": STATUS, "monitor": DEVSTATUS,
    "list": HOSTLIST, "list-status": HOSTLIST, "metadata": METADATA, "validate-all": VALIDATEALL,
}  # fmt: skip
BAUDS: Final = ("2400", "9600", "19200", "38400", "57600", "115200")
KEY_FILE = "/etc/cluster/fence_xvm.key"
HELP, VERSION = "help", "version"
DYNAMIC_PORTS: Final = (49_152, 65_535)
"""The dynamic port range of RFC 6335, from which each request takes its callback port."""
SECONDS_MAX: Final = 86_400
DIGITS_MAX: Final = 20
INPUT_BYTES_MAX: Final = 65_536
"""Maximum number of bytes read from standard input."""


class OptionError(ValueError):
    """An option is unknown or has an invalid value."""


class Options:
    """The agent's options. `explicit` lists the keys that the user has set."""

    __slots__ = (*(key for key in ALL_KEYS if key not in ALIASES), "explicit")

    def __init__(self) -> None:
        self.explicit: list[str] = []
        self.debug = 0
        self.ip_family = "auto"
        self.multicast_address = ""
        self.ipport = 1229
        self.retrans = 20
        self.auth = self.hash = HASH_NAMES.index("sha256")
        self.key_file = KEY_FILE
        self.plug = ""
        self.use_uuid = False
        self.action = REBOOT
        self.timeout = 30
        self.delay = 0
        self.callback_port = DYNAMIC_PORTS
        self.hosts: tuple[bytes, ...] = ()
        self.interface = ""
        self.ttl = 2
        self.insecure = False
        self.serial_device = ""
        self.serial_params = 115200
        self.channel_address = "10.0.2.179"
        self.ipaddr = ""
        self.vsock = 0

    def set(self, key: str, text: str) -> None:
        """Parse and store an option's value; raise OptionError if it is invalid."""
        key = ALIASES.get(key, key)
        if "\0" in text:
            raise OptionError(f"Invalid {key}: the value contains a NUL character")
        if key == "plug" and key in self.explicit:
            raise OptionError("Domain/UUID may not be specified more than once")
        value = _PARSERS[key](key, text)
        is_harmless = key == "action" and key in self.explicit and self.action not in (OFF, REBOOT)
        if is_harmless and value in (OFF, REBOOT):
            raise OptionError(f"Conflicting actions: '{text}' follows another one")
        setattr(self, key, value)
        self.explicit.append(key)

    @property
    def requires_vm(self) -> bool:
        """Whether the action requires a VM name."""
        return self.action not in (DEVSTATUS, HOSTLIST, METADATA)


def read_arguments(options: Options, keys: Sequence[str], arguments: Sequence[str]) -> str:
    """Parse command-line arguments into `options`.

    Returns:
        HELP or VERSION if the arguments request one of them, otherwise "".

    Raises:
        OptionError: If an option is unknown or invalid.
    """
    remaining = list(reversed(arguments))
    while remaining:
        argument = remaining.pop()
        if argument in ("-h", "-?", "--help"):
            return HELP
        if argument in ("-V", "--version"):
            return VERSION
        if argument.startswith("--"):
            name, has_value, value = argument[2:].partition("=")
            key = name.replace("-", "_")
        else:
            key, value = FLAGS.get(argument[1:2], ""), argument[2:]
            has_value = value
            if key in ("debug", "use_uuid") and value:  # combined short flags
                remaining.append(f"-{value}")
                value = has_value = ""
        if not argument.startswith("-") or key not in keys:
            raise OptionError(f"unrecognized option {argument!r}")
        if not has_value:
            if key in SWITCHES:
                value = str(options.debug + 1) if key == "debug" else SWITCHES[key]
            elif remaining:
                value = remaining.pop()
            else:
                raise OptionError(f"option {argument} requires a value")
        options.set(key, value)
    return ""


def read_input(options: Options, keys: Sequence[str], data: bytes) -> list[str]:
    """Parse `key=value` lines into `options` and return warnings about ignored input.

    As in fence_virt, a value ends at the first space.

    Raises:
        OptionError: If a value is invalid, or if the VM would be rebooted by default although
            some of the ignored text may have been the action.
    """
    if len(data) > INPUT_BYTES_MAX:
        raise OptionError(f"The input is longer than {INPUT_BYTES_MAX} bytes")
    if b"\0" in data:
        raise OptionError("The input has a NUL byte, as in UTF-16: expected UTF-8")
    ignored, skipped = [], []
    for line in decode_text(data).replace("\r", "\n").split("\n"):
        first, _, rest = line.replace("\t", " ").strip(" ").partition(" ")
        key, _, value = first.partition("=")
        key = key.lower()
        if first.startswith("#"):
            continue
        skipped.append(rest.partition("#")[0])
        if key in IGNORED:
            continue
        if key not in keys and key not in ALIASES:
            if key not in ALL_KEYS:
                skipped.append(first)
            if key:
                ignored.append(f"Parse error: Ignoring unknown option '{key}'")
            continue
        if rest and not rest.lstrip().startswith("#"):
            if ALIASES.get(key, key) == "plug":  # truncating could select another VM
                raise OptionError(
                    f"VM name in '{first} {rest}' contains whitespace; use the VM's UUID instead"
                )
            ignored.append(f"Ignoring text after '{first}'")
        options.set(key, value)
    if "action" not in options.explicit:
        for text in filter(_may_be_action, skipped):
            raise OptionError(f"Cannot tell the action from {text!r}: write action=NAME")
    return ignored


def _may_be_action(text: str) -> bool:
    """Return True if a word of `text` is an action, or resembles one or its key."""
    words = "".join(each if each.isalpha() else " " for each in text.lower()).split()
    if not words:
        return False
    from difflib import get_close_matches  # an ordinary request does not wait for this import

    names = "action", "option", *ACTIONS
    return any(get_close_matches(word, names, cutoff=0.82) for word in words)


# -- Value parsers: (key, text) -> value, or OptionError -------------------------------------------


def _text(key: str, text: str) -> str:
    return text


def _number(low: int, high: int) -> Callable[[str, str], int]:
    def read(key: str, text: str) -> int:
        is_number = text.isascii() and text.isdigit() and len(text) < DIGITS_MAX
        if not (is_number and low <= int(text) <= high):
            raise OptionError(f"Invalid {key}: '{text}' (allowed: {low} to {high})")
        return int(text)

    return read


def _choice(arguments: Sequence[str]) -> Callable[[str, str], str]:
    def read(key: str, text: str) -> str:
        if text.lower() not in arguments:
            raise OptionError(f"Unsupported {key}: '{text}' (allowed: {', '.join(arguments)})")
        return text.lower()

    return read


def _hash(key: str, text: str) -> int:
    return HASH_NAMES.index(_choice(HASH_NAMES)(key, text))


def _action(key: str, text: str) -> int:
    return ACTIONS[_choice(tuple(ACTIONS))(key, text)]


def _boolean(key: str, text: str) -> bool:
    return _choice(("1", "0", "yes", "no", "true", "false", "on", "off"))(key, text) in (
        "1", "yes", "true", "on",
    )  # fmt: skip


def _level(key: str, text: str) -> int:
    """Parse the debug level: a number on the command line, but a boolean in the metadata."""
    return _number(0, 9)(key, text) if text.isdecimal() else int(_boolean(key, text))


def _name(key: str, text: str) -> str:
    if not text:
        raise OptionError("Invalid domain name")
    if len(os.fsencode(text)) > NAME_BYTES_MAX:
        raise OptionError(f"Invalid domain name: '{text}' (longer than {NAME_BYTES_MAX} bytes)")
    return text


def pack_address(text: str) -> bytes:
    """Return a numeric IP address in network byte order; raise ValueError if it is invalid."""
    try:
        return inet_pton(AF_INET6 if ":" in text else AF_INET, text)
    except OSError:
        raise ValueError(f"'{text}' is not a numeric IP address") from None


def _multicast(key: str, text: str) -> str:
    try:
        packed = pack_address(text)
    except ValueError as error:
        raise OptionError(f"Invalid {key}: {error}") from None
    if not (packed[0] == 0xFF if len(packed) == 16 else 224 <= packed[0] < 240):
        raise OptionError(f"Invalid {key}: '{text}' (allowed: 224.0.0.0/4 and ff00::/8)")
    return text


def _addresses(key: str, text: str) -> tuple[bytes, ...]:
    try:
        return tuple(pack_address(item) for item in text.split(","))
    except ValueError as error:
        raise OptionError(f"Invalid {key}: {error}") from None


def _ports(key: str, text: str) -> tuple[int, int]:
    low, _, high = text.partition("-")
    port = _number(1, 65_535)
    return port(key, low), port(key, high or low)


def _serial(key: str, text: str) -> int:
    """Parse the baud rate and ignore the rest; the framing is always 8N1."""
    return int(_choice(BAUDS)(key, text.partition(",")[0]))


_PARSERS: Final[dict[str, Callable[[str, str], Any]]] = {
    "debug": _level,
    "ip_family": _choice(("auto", "ipv4", "ipv6")),
    "multicast_address": _multicast,
    "ipport": _number(1, 65_535),
    "retrans": _number(1, 10 * SECONDS_MAX),
    "auth": _hash,
    "hash": _hash,
    "key_file": _text,
    "plug": _name,
    "use_uuid": _boolean,
    "action": _action,
    "timeout": _number(1, SECONDS_MAX),
    "delay": _number(0, SECONDS_MAX),
    "callback_port": _ports,
    "hosts": _addresses,
    "interface": _text,
    "ttl": _number(1, 255),
    "insecure": _boolean,
    "serial_device": _text,
    "serial_params": _serial,
    "channel_address": _text,
    "ipaddr": _text,
    "vsock": _number(2, 0xFFFFFFFE),
}
