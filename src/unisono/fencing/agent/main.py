"""Entry point of `unisono-fence-virt`, `fence_xvm` and `fence_virt`.

Options come from the command line or from standard input. Output and exit status match fence_virt's
agents (fence-agents, agents/virt/client/main.c), except that errors go to standard error. A request
that was not sent or not answered never exits with status 0.
"""

from __future__ import annotations

import os
import sys

from unisono._base.text import format_command
from unisono.fencing.agent.options import (
    ALL_KEYS,
    INPUT_BYTES_MAX,
    VIRT_KEYS,
    XVM_KEYS,
    OptionError,
    Options,
    read_arguments,
    read_input,
)
from unisono.fencing.agent.transports import (
    AUTHENTICATED_TRANSPORTS,
    CHANNEL,
    MULTICAST,
    SERIAL,
    TCP,
    VSOCK,
    Response,
    send_request,
)
from unisono.fencing.wire.protocol import (
    DENIED,
    DEVSTATUS,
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
"""Options accepted under each traditional program name. Any other name accepts all options."""
EXIT_FAILED: Final = 1
EXIT_INTERRUPTED: Final = 130


def run() -> None:
    """Run the agent and exit, skipping interpreter shutdown, which takes as long as a request."""
    name = os.path.basename(sys.argv[0])  # noqa: PTH119  pathlib takes as long as all of this
    try:
        status = main(name, sys.argv[1:])
        sys.stdout.flush()
    except KeyboardInterrupt:
        status = EXIT_INTERRUPTED
    except OSError as error:  # the output was lost, so do not report success
        sys.stderr.write(f"{name}: {error}\n")
        status = EXIT_FAILED
    os._exit(status)


def main(name: str, arguments: Sequence[str]) -> int:
    """Perform one request as the program `name` and return the exit status."""
    keys = KEYS.get(name, ALL_KEYS)
    options = Options()
    try:
        requested = _read(options, keys, arguments)
        if requested or options.action == METADATA:
            from unisono.fencing.agent.manual import manual

            sys.stdout.write(manual(name, keys, requested))
            return SUCCESS
        if options.requires_vm and not options.plug:
            raise OptionError("No domain specified!")
        transport = select_transport(options, keys)
        key = read_key(options) if transport in AUTHENTICATED_TRANSPORTS else b""
    except OptionError as error:
        usage = "" if options.action == VALIDATEALL else f"run `{name} -h` for a list of options\n"
        sys.stderr.write(f"{error}\n{usage}")
        return EXIT_FAILED
    if options.action == VALIDATEALL:
        return SUCCESS
    if options.delay and options.action in (OFF, REBOOT, ON):
        from time import sleep

        sleep(options.delay)
    return report(
        send_request(options, transport, key, _on_event if options.debug else _ignore), options
    )


def _read(options: Options, keys: Sequence[str], arguments: Sequence[str]) -> str:
    """Parse the arguments, or standard input if there are none; return HELP, VERSION or ""."""
    if arguments:
        return read_arguments(options, keys, arguments)
    data = b""
    while len(data) <= INPUT_BYTES_MAX and (chunk := os.read(0, INPUT_BYTES_MAX)):
        data += chunk
    for line in read_input(options, keys, data):
        sys.stderr.write(f"{line}\n")
    return ""


def select_transport(options: Options, keys: Sequence[str]) -> str:
    """Return the transport that the options imply, or the default for the program name."""
    if options.vsock:
        return VSOCK
    if options.ipaddr:
        return TCP
    if options.serial_device:
        return SERIAL
    if "channel_address" in options.explicit or keys is VIRT_KEYS:
        return CHANNEL
    return MULTICAST


def read_key(options: Options) -> bytes:
    """Read the key file.

    With `insecure` set and no default key file, disable signing and authentication and return an
    empty key.

    Raises:
        OptionError: If the key file is unreadable or empty.
    """
    try:
        with open(options.key_file, "rb") as file:  # noqa: PTH123  the same
            key = file.read(KEY_BYTES_MAX)
            mode = os.fstat(file.fileno()).st_mode
    except OSError as error:
        if options.insecure and "key_file" not in options.explicit:
            options.auth = options.hash = 0
            return b""
        raise OptionError(
            f"Invalid key file: '{options.key_file}' ({error.strerror}); copy the key from a host "
            "to this path"
        ) from None
    if mode & 0o077:
        command = format_command("chmod 0600", options.key_file)
        sys.stderr.write(f"{options.key_file} is accessible to other users: run {command}\n")
    if not key:
        raise OptionError(f"Invalid key file: '{options.key_file}' (empty)")
    return key


def report(response: Response, options: Options) -> int:
    """Print the response in fence_virt's format and return the exit status."""
    if response.failure_reason:
        sys.stderr.write(f"{response.failure_reason}\n")
    if response.explanation and options.action == DEVSTATUS:
        sys.stderr.write(f"{_printable(response.explanation)}\n")
    result = response.result
    if result == HOST_LIST and options.action == HOSTLIST:
        for name, uuid, is_on in response.machines:
            sys.stdout.write(
                f"{_printable(name):32} {_printable(uuid)} {'on' if is_on else 'off'}\n"
            )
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
    if response.failure_reason:
        sys.stderr.write("Run `unisono fence check` to diagnose the problem\n")
    return result & 255


def _printable(text: str) -> str:
    """Replace unprintable characters, so that a host cannot inject terminal escapes."""
    return text if text.isprintable() else "".join(c if c.isprintable() else "?" for c in text)


def _on_event(event: str, detail: str) -> None:
    sys.stderr.write(f"{event}: {detail}\n")


def _ignore(event: str, detail: str) -> None:
    pass
