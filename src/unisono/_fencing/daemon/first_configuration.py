"""The first configuration: `unisono-fenced -c` writes the file and the key that a start needs.

Corosync:    fence_virtd(8), -c, which asks questions; here they are options.
Invariants:  a key that exists is used and never replaced; a file only when that is asked for.
"""

import argparse
import os
from pathlib import Path
from typing import Final

from unisono._fencing.core.configuration import load
from unisono._fencing.core.schema import DEFAULT_KEY_FILE
from unisono._fencing.daemon.config_file import DEFAULT_FILE
from unisono._fencing.wire.protocol import KEY_BYTES_MAX
from unisono._linux.atomic_file import write_atomically
from unisono._linux.key_file import write_key_file
from unisono._runtime.daemon import Refused
from unisono._runtime.errno_hints import errno_hint

_PLACES: Final = {"libvirt": "uri", "qmp": "path", "null": "machines"}
_DEFAULT_URI: Final = "qemu:///system"


def add_questions(parser: argparse.ArgumentParser) -> None:
    """What can be said together with -c."""
    add = parser.add_argument
    add(
        "--listener",
        choices=("multicast", "tcp", "vsock"),
        default="multicast",
        help="with -c: how requests come in (default multicast)",
    )
    add("--address", metavar="ADDRESS", help="with -c: multicast address, or address to listen on")
    add("--interface", metavar="NAME", help="with -c: network interface of the machines")
    add("--port", type=int, metavar="PORT", help="with -c: port")
    add("--family", choices=("ipv4", "ipv6"), help="with -c: address family")
    add(
        "--key-file",
        default=DEFAULT_KEY_FILE,
        metavar="PATH",
        help=f"with -c: key, made if it is missing (default {DEFAULT_KEY_FILE})",
    )
    add(
        "--backend",
        choices=tuple(_PLACES),
        default="libvirt",
        help="with -c: what switches the machines (default libvirt)",
    )
    add(
        "--uri",
        metavar="URI",
        help=f"with -c: hypervisor, or directory of QMP sockets (default {_DEFAULT_URI})",
    )
    add("--replace", action="store_true", help="with -c: replace the configuration file")


def write_first_configuration(options: argparse.Namespace) -> str:
    """Write both and say what was done. Refused, ConfigErrors."""
    file, key_file = Path(options.config or DEFAULT_FILE), Path(options.key_file).absolute()
    if options.backend != "libvirt" and not options.uri:
        raise Refused(f"--backend {options.backend} needs --uri")
    text = _text(options, key_file)
    load(text, str(file))  # what is wrong with an option is refused as in a file
    try:
        if file.exists() and not options.replace:
            raise Refused(f"{file} exists; add --replace to write it anew")
        has_key = key_file.exists()
        if not has_key:
            key_file.parent.mkdir(parents=True, exist_ok=True)
            write_key_file(key_file, os.urandom(KEY_BYTES_MAX), replace=False)
        write_atomically(file, text.encode(), mode=None)
    except OSError as error:
        raise Refused(f"cannot write {error.filename}: {errno_hint(error)}") from error
    has_or_made = "using" if has_key else "wrote"
    return f"wrote {file}\n{has_or_made} the key {key_file}: copy it to each machine"


def _text(options: argparse.Namespace, key_file: Path) -> str:
    listener = {
        "key_file": key_file, "address": options.address, "interface": options.interface,
        "port": options.port, "family": options.family,
    }  # fmt: skip
    lines = [f'\t\t{name} = "{value}";' for name, value in listener.items() if value]
    place = f'{_PLACES[options.backend]} = "{options.uri or _DEFAULT_URI}"'
    return f"""\
fence_virtd {{
	listener = "{options.listener}";
	backend = "{options.backend}";
}}

listeners {{
	{options.listener} {{
{chr(10).join(lines)}
	}}
}}

backends {{
	{options.backend} {{
		{place};
	}}
}}
"""
