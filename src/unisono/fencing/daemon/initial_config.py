"""`unisono-fenced -c`: writes an initial configuration file and key.

Unlike fence_virtd -c, it takes options instead of prompting. An existing key is always kept, and an
existing configuration file is overwritten only with `--replace`.
"""

import argparse
import os
from pathlib import Path
from typing import Final

from unisono._daemon.daemon import StartupError
from unisono._os.linux.files import write_atomically
from unisono._os.linux.key_file import write_key_file
from unisono._os.trusted_path import errno_hint
from unisono.fencing.core.configuration import load
from unisono.fencing.core.schema import DEFAULT_KEY_FILE
from unisono.fencing.daemon.config_file import DEFAULT_FILE
from unisono.fencing.daemon.standalone import ADVICE
from unisono.fencing.wire.protocol import KEY_BYTES_MAX

_LOCATION_KEYS: Final = {"libvirt": "uri", "cpg": "uri", "qmp": "path", "null": "machines"}
_DEFAULT_URI: Final = "qemu:///system"


def add_config_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that accompany -c to `parser`."""
    add = parser.add_argument
    add(
        "--listener",
        choices=("multicast", "tcp", "vsock"),
        default="multicast",
        help="with -c: listener type (default multicast)",
    )
    add("--address", metavar="ADDRESS", help="with -c: multicast address, or address to listen on")
    add(
        "--interface",
        metavar="NAME",
        help="with -c: network interface on which the VMs are reached",
    )
    add("--port", type=int, metavar="PORT", help="with -c: port")
    add("--family", choices=("ipv4", "ipv6"), help="with -c: address family")
    add(
        "--key-file",
        default=DEFAULT_KEY_FILE,
        metavar="PATH",
        help=f"with -c: key file, created if missing (default {DEFAULT_KEY_FILE})",
    )
    add(
        "--backend",
        choices=tuple(_LOCATION_KEYS),
        default="libvirt",
        help="with -c: backend type; cpg is libvirt in cluster mode (default libvirt)",
    )
    add(
        "--uri",
        metavar="URI",
        help=f"with -c: hypervisor URI or directory of QMP sockets (default {_DEFAULT_URI})",
    )
    add(
        "--single-host",
        action="store_true",
        help="with -c: declare that no other host can run this host's VMs",
    )
    add("--replace", action="store_true", help="with -c: overwrite an existing configuration file")


def write_initial_config(options: argparse.Namespace) -> str:
    """Write the configuration file and, if it is missing, the key; return a summary.

    Raises:
        ConfigErrors: If the options do not yield a valid configuration.
        StartupError: If an option is missing, or the file exists or cannot be written.
    """
    file, key_file = Path(options.config or DEFAULT_FILE), Path(options.key_file).absolute()
    if _LOCATION_KEYS[options.backend] != "uri" and not options.uri:
        raise StartupError(f"--backend {options.backend} requires --uri")
    text = _text(options, key_file)
    load(text, str(file))  # validate the options before writing anything
    try:
        if file.exists() and not options.replace:
            raise StartupError(f"{file} already exists; use --replace to overwrite it")
        has_key = key_file.exists()
        if not has_key:
            key_file.parent.mkdir(parents=True, exist_ok=True)
            write_key_file(key_file, os.urandom(KEY_BYTES_MAX), replace=False)
        write_atomically(file, text.encode(), mode=None)
    except OSError as error:
        raise StartupError(f"cannot write {error.filename}: {errno_hint(error)}") from error
    verb = "using" if has_key else "wrote"
    advice = "" if options.single_host or options.backend == "cpg" else f"\n{ADVICE}"
    return f"wrote {file}\n{verb} the key {key_file}: copy it to each VM{advice}"


def _text(options: argparse.Namespace, key_file: Path) -> str:
    listener = {
        "key_file": key_file, "address": options.address, "interface": options.interface,
        "port": options.port, "family": options.family,
    }  # fmt: skip
    lines = [f'\t\t{name} = "{value}";' for name, value in listener.items() if value]
    location = f'{_LOCATION_KEYS[options.backend]} = "{options.uri or _DEFAULT_URI}"'
    return f"""\
fence_virtd {{
	listener = "{options.listener}";
	backend = "{options.backend}";
	# "yes" declares that no other host can run these VMs, so any that is shut off here is off.
	single_host = "{"yes" if options.single_host else "no"}";
}}

listeners {{
	{options.listener} {{
{chr(10).join(lines)}
	}}
}}

backends {{
	{options.backend} {{
		{location};
	}}
}}
"""
