"""`unisono-fence-virt`, `fence_xvm` and `fence_virt`: one request of a cluster, or of a person.

Interface:   options on the command line or on standard input, exit status and output of
             fence_virt's agents; errors go to standard error.
Corosync:    fence-agents agents/virt/client/main.c.
Invariants:  a request that was not made, or not answered, never ends with status 0.
"""

from __future__ import annotations

import os
import sys

from unisono._fencing.agent.options import (
    ALL_KEYS,
    VIRT_KEYS,
    XVM_KEYS,
    OptionError,
    Options,
    read_arguments,
    read_input,
)
from unisono._fencing.agent.transports import (
    CHANNEL,
    KEYED,
    MULTICAST,
    SERIAL,
    TCP,
    VSOCK,
    Answer,
    ask,
)
from unisono._fencing.wire.protocol import (
    DENIED,
    FAIL,
    HOST_LIST,
    HOSTLIST,
    KEY_BYTES_MAX,
    METADATA,
    OFF,
    ON,
    REBOOT,
    STATUS,
    STATUS_OFF,
    SUCCESS,
    VALIDATEALL,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Final

KEYS: Final = {"fence_xvm": XVM_KEYS, "fence_virt": VIRT_KEYS}
"""What the agent takes under a name that says how it reaches the hosts; else it takes all."""
EXIT_FAILED: Final = 1
EXIT_INTERRUPTED: Final = 130
_INPUT_BYTES: Final = 65_536


def run() -> None:
    """The program. Python's own tidying up at the end would take as long as the request."""
    name = os.path.basename(sys.argv[0])  # noqa: PTH119  pathlib takes as long as all of this
    try:
        status = main(name, sys.argv[1:])
        sys.stdout.flush()
    except KeyboardInterrupt:
        status = EXIT_INTERRUPTED
    except OSError as error:  # nobody learns what was written: that is no success
        sys.stderr.write(f"{name}: {error}\n")
        status = EXIT_FAILED
    os._exit(status)


def main(name: str, words: Sequence[str]) -> int:
    """One request under one of the names; its exit status."""
    keys = KEYS.get(name, ALL_KEYS)
    options = Options()
    try:
        wanted = _read(options, keys, words)
        if wanted or options.action == METADATA:
            from unisono._fencing.agent.manual import manual

            sys.stdout.write(manual(name, keys, wanted))
            return SUCCESS
        if options.is_about_one_machine and not options.plug:
            raise OptionError("No domain specified!")
        transport = transport_of(options, keys)
        key = read_key(options) if transport in KEYED else b""
    except OptionError as error:
        usage = "" if options.action == VALIDATEALL else f"usage: {name} -h lists all options\n"
        sys.stderr.write(f"{error}\n{usage}")
        return EXIT_FAILED
    if options.action == VALIDATEALL:
        return SUCCESS
    if options.delay and options.action in (OFF, REBOOT, ON):
        from time import sleep

        sleep(options.delay)
    return report(ask(options, transport, key, _note if options.debug else _ignore), options)


def _read(options: Options, keys: Sequence[str], words: Sequence[str]) -> str:
    """Options from wherever they come; what else is asked for."""
    if words:
        return read_arguments(options, keys, words)
    data = b""
    while len(data) < _INPUT_BYTES and (more := os.read(0, _INPUT_BYTES)):
        data += more
    for line in read_input(options, keys, data):
        sys.stderr.write(f"{line}\n")
    return ""


def transport_of(options: Options, keys: Sequence[str]) -> str:
    """The transport that the options speak of, else the usual one of the agent's name."""
    if options.vsock:
        return VSOCK
    if options.ipaddr:
        return TCP
    if options.serial_device:
        return SERIAL
    if "channel_address" in options.given or keys is VIRT_KEYS:
        return CHANNEL
    return MULTICAST


def read_key(options: Options) -> bytes:
    """The key, or none where the user wants that. OptionError."""
    try:
        with open(options.key_file, "rb") as file:  # noqa: PTH123  the same
            key = file.read(KEY_BYTES_MAX)
            mode = os.fstat(file.fileno()).st_mode
    except OSError as error:
        if options.insecure and "key_file" not in options.given:
            options.auth = options.hash = 0
            return b""
        raise OptionError(
            f"Invalid key file: '{options.key_file}' ({error.strerror}); copy the hosts' key there"
        ) from None
    if mode & 0o077:
        sys.stderr.write(
            f"{options.key_file} is open to others: run chmod 0600 {options.key_file}\n"
        )
    if not key:
        raise OptionError(f"Invalid key file: '{options.key_file}' (empty)")
    return key


def report(answer: Answer, options: Options) -> int:
    """Say what came of it, as fence_virt does; the exit status."""
    if answer.problem:
        sys.stderr.write(f"{answer.problem}\n")
    result = answer.result
    if result == HOST_LIST and options.action == HOSTLIST:
        for name, uuid, is_on in answer.machines:
            sys.stdout.write(f"{_shown(name):32} {_shown(uuid)} {'on' if is_on else 'off'}\n")
        return SUCCESS
    if result == SUCCESS:
        if options.action == STATUS:
            sys.stdout.write("Status: ON\n")
    elif result == STATUS_OFF and options.action == STATUS:
        sys.stdout.write("Status: OFF\n")
    elif result == FAIL:
        sys.stderr.write("Operation failed\n")
    elif result == DENIED:
        sys.stderr.write("Permission denied\n")
    else:
        signed = result - 256 if result > 127 else result
        sys.stderr.write(f"Unknown response ({signed})\n")
    if answer.problem:
        sys.stderr.write("`unisono fence check` finds out why\n")
    return result & 255


def _shown(text: str) -> str:
    """On one line, whatever a host calls its machines."""
    return text if text.isprintable() else "".join(c if c.isprintable() else "?" for c in text)


def _note(event: str, detail: str) -> None:
    sys.stderr.write(f"{event}: {detail}\n")


def _ignore(event: str, detail: str) -> None:
    pass
