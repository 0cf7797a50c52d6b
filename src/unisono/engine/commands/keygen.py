"""`unisono auth keygen`: generate a cluster authkey or, with `--node`, a node's key pair."""

import argparse
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from unisono._base.config.grammar import Diagnostics
from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN, derive
from unisono._base.errors import ConfigError, UsageError
from unisono._base.text import format_command
from unisono._os.command import CommandParser, between
from unisono._os.linux.key_file import read_key_file, write_key_file
from unisono.engine.commands.local_config import configuration_file, read_keys
from unisono.engine.config.environment import PathSetting, resolve_path
from unisono.engine.config.key_map import KeyMap
from unisono.engine.config.security import encode_public_key
from unisono.engine.net.ust.noise import KEY_BYTES

DIRECTORY_MODE: Final = 0o755
KEY_BYTES_DEFAULT: Final = 256
EXIT_BAD_OPTION: Final = 1
EXIT_NOT_CREATED: Final = 2
EXIT_NOT_WRITTEN: Final = 4


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "auth keygen",
        "Generate the secret key that all nodes of a cluster share, and write it to a file that "
        "only its owner can read.",
        {
            0: "the key was written",
            EXIT_BAD_OPTION: "invalid arguments, or --random-file cannot be read",
            EXIT_NOT_CREATED: "the file already exists or cannot be created",
            EXIT_NOT_WRITTEN: "the file cannot be written",
        },
        usage_status=EXIT_BAD_OPTION,
    )
    parser.add_argument(
        "-k",
        "--key-file",
        type=Path,
        metavar="FILE",
        help="file to write (default /etc/corosync/authkey)",
    )
    parser.add_argument(
        "-s",
        "--size",
        type=between(AUTHKEY_BYTES_MIN, AUTHKEY_BYTES_MAX, int),
        metavar="BYTES",
        help=f"{AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX} (default {KEY_BYTES_DEFAULT})",
    )
    parser.add_argument(
        "-r", "--random-file", type=Path, metavar="FILE", help="read the random bytes from FILE"
    )
    parser.add_argument(
        "-l", "--less-secure", action="store_true", help="ignored, for compatibility"
    )
    parser.add_argument(
        "-c",
        "--config",
        type=Path,
        metavar="FILE",
        help="configuration file from which to read the cluster name",
    )
    parser.add_argument(
        "--cluster", metavar="NAME", help="cluster name, used to compute the fingerprint"
    )
    parser.add_argument("--force", action="store_true", help="overwrite an existing key")
    parser.add_argument(
        "--node",
        action="store_true",
        help="generate a private key for this node instead, and print its nodelist entry",
    )
    return parser


def _read_random(source: Path | None, size: int) -> bytes:
    """Read `size` random bytes from `source`, or from the kernel if it is None.

    Raises:
        OSError: If the source cannot be read.
        UsageError: If the source is too short.
    """
    if source is None:
        return os.urandom(size)
    with source.open("rb") as stream:
        key = stream.read(size)
    if len(key) < size:
        raise UsageError(f"{source} is too short: got {len(key)} bytes, need {size}")
    return key


def run(arguments: Sequence[str]) -> int:
    """Generate a key and return an exit status compatible with corosync-keygen."""
    command = parser()
    options = command.parse_args(arguments)
    config = configuration_file(options.config)
    if options.node and options.size is not None:
        command.error(f"--size does not apply to --node: a private key has {KEY_BYTES} bytes")
    return _run_node(options, config) if options.node else _run_cluster(options, config)


def _run_cluster(options: argparse.Namespace, config: Path) -> int:
    path = Path(
        resolve_path(
            PathSetting.KEY_FILE, os.environ, argument=_optional_str(options.key_file)
        ).path
    )
    size = options.size or KEY_BYTES_DEFAULT
    try:
        key = _read_random(options.random_file, size)
    except (OSError, UsageError) as error:
        print(f"unisono auth keygen: cannot create a key: {error}", file=sys.stderr)
        return EXIT_BAD_OPTION
    if status := _write(
        path,
        key,
        "a new key would disconnect this node from the nodes that have the old one",
        replace=options.force,
    ):
        return status
    print(f"wrote {size} bytes to {path}, mode 0400")
    name = _find_cluster(options, config, path) if options.cluster is None else options.cluster
    if name is None:
        print("fingerprint: depends on the cluster's name; --cluster NAME prints it")
    else:
        print(f"fingerprint in cluster {name!r}: {derive(key, name).fingerprint}")
    print("Copy it to every node over a secure channel (scp -p) and keep it secret.")
    return 0


def _find_cluster(options: argparse.Namespace, config: Path, path: Path) -> str | None:
    """Return the name in the daemon's configuration, unless the key may be for another cluster."""
    is_related = options.config or not options.key_file or path.resolve().parent == config.parent
    keys = read_keys(config) if is_related else None
    return None if keys is None else keys.section("totem").text("cluster_name")


def _run_node(options: argparse.Namespace, config: Path) -> int:
    """Write a private node key and print the nodelist line that contains its public key."""
    keys = read_keys(config) or KeyMap(Diagnostics(str(config)))
    path = options.key_file or Path(keys.section("totem").text("ust_private_key_file"))
    try:
        key = _read_random(options.random_file, KEY_BYTES)
    except (OSError, UsageError) as error:
        print(f"unisono auth keygen: cannot create a key: {error}", file=sys.stderr)
        return EXIT_BAD_OPTION
    if status := _write(
        path,
        key,
        "its public key is in the nodelist of the other nodes",
        replace=options.force,
    ):
        _show_public(path)
        return status
    print(f"wrote {KEY_BYTES} bytes to {path}, mode 0400; never copy this file to another node")
    print("Add this line to this node's nodelist entry in the configuration of every node:")
    print(f"    ust_pubkey: {_public_key(key)}")
    return 0


def _show_public(path: Path) -> None:
    """Print the nodelist line for an existing private key, if `path` contains one."""
    try:
        key = read_key_file(path, KEY_BYTES)
    except ConfigError:
        return
    if len(key) == KEY_BYTES:
        print(f"    ust_pubkey: {_public_key(key)}")


def _public_key(key: bytes) -> str:
    public = X25519PrivateKey.from_private_bytes(key).public_key()
    return encode_public_key(public.public_bytes_raw())


def _write(path: Path, key: bytes, reason: str, *, replace: bool) -> int:
    """Write a key file and return the exit status. `reason` explains why not to overwrite one."""
    with suppress(OSError):  # /etc/corosync may be missing; errors are reported below
        path.parent.mkdir(mode=DIRECTORY_MODE)
    try:
        write_key_file(path, key, replace=replace)
    except FileExistsError:
        print(
            f"unisono auth keygen: {path} exists: {reason}. Use --force to replace it.",
            file=sys.stderr,
        )
        return EXIT_NOT_CREATED
    except OSError as error:
        command = format_command("mkdir -p", path.parent)
        remedy = "" if path.parent.is_dir() else f"; run `{command}` as root"
        print(
            f"unisono auth keygen: cannot write {path}: {error.strerror}{remedy}", file=sys.stderr
        )
        return EXIT_NOT_WRITTEN if path.parent.is_dir() else EXIT_NOT_CREATED
    return 0


def _optional_str(path: Path | None) -> str | None:
    return None if path is None else str(path)
