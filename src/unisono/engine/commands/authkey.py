"""`corosync-keygen`, for scripts that expect it. People should run `unisono auth keygen`.

The key file is written atomically, and an existing key is replaced only after confirmation or with
`--force`. See tools/corosync-keygen.c and corosync-keygen(8).
"""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._os.command import CommandParser
from unisono._os.linux.key_file import write_key_file
from unisono.engine.commands.options import fail, parse_integer, print_json, tool_parser

DEFAULT_KEY_FILE: Final = Path("/etc/corosync/authkey")
DEFAULT_RANDOM_SOURCE: Final = Path("/dev/urandom")
KEY_BYTES: Final = 256
EXIT_NOT_CREATED: Final = 2


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync-keygen",
        "Create the secret key of a cluster. Options, output and exit status match "
        "corosync-keygen(8), except that an existing key is replaced only after confirmation on "
        "a terminal or with --force, and a random source with too few bytes is an error.",
        {
            0: "the key was written",
            1: "invalid arguments, or too few random bytes",
            EXIT_NOT_CREATED: "the file already exists or cannot be written",
        },
    )
    add = parser.add_argument
    add("-k", "--key-file", type=Path, default=DEFAULT_KEY_FILE, metavar="FILE",
        help=f"file to write (default {DEFAULT_KEY_FILE})")  # fmt: skip
    add("-s", "--size", default=str(KEY_BYTES), metavar="BYTES",
        help=f"{AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX} (default {KEY_BYTES})")  # fmt: skip
    add("-r", "--random-file", type=Path, default=DEFAULT_RANDOM_SOURCE, metavar="FILE",
        help=f"read the random bytes from FILE (default {DEFAULT_RANDOM_SOURCE})")  # fmt: skip
    add("-l", "--less-secure", action="store_true", help="ignored, for compatibility")
    add("--json", action="store_true", help="print JSON")
    add("--force", action="store_true", help="replace an existing key without confirmation")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Generate a key and return the exit status."""
    options = parser().parse_args(arguments)
    size = parse_integer(options.size)
    if size is None or not AUTHKEY_BYTES_MIN <= size <= AUTHKEY_BYTES_MAX:
        bounds = f"<{AUTHKEY_BYTES_MIN},{AUTHKEY_BYTES_MAX}>"
        return fail(f"corosync-keygen: Unsupported key size (supported {bounds})\n")
    if not options.json:
        print("Corosync Cluster Engine Authentication key generator.")
        print(f"Gathering {size * 8} bits for key from {options.random_file}.", flush=True)
    try:
        with options.random_file.open("rb", buffering=0) as source:
            key = _read(source.fileno(), size)
    except OSError as error:
        return fail(f"corosync-keygen: Failed to open random source: {error.strerror}")
    if len(key) < size:
        return fail(f"corosync-keygen: {options.random_file} has only {len(key)} of {size} bytes")
    if options.key_file.exists() and not (options.force or _confirm_replace(options.key_file)):
        fail(f"corosync-keygen: {options.key_file} already exists; use --force to replace it")
        return EXIT_NOT_CREATED
    try:
        write_key_file(options.key_file, key, replace=True)
    except OSError as error:
        fail(f"corosync-keygen: Could not create {options.key_file}: {error.strerror}")
        return EXIT_NOT_CREATED
    if options.json:
        print_json({"file": str(options.key_file), "bytes": size})
    else:
        print(f"Writing corosync key to {options.key_file}.")
    return 0


def _read(descriptor: int, size: int) -> bytes:
    """Read `size` bytes, or fewer if the source ends first."""
    key = b""
    while len(key) < size and (chunk := os.read(descriptor, size - len(key))):
        key += chunk
    return key


def _confirm_replace(path: Path) -> bool:
    if not sys.stdin.isatty():
        return False
    return input(
        f"{path} exists. Nodes with the old key will be unable to reach this node. Replace it? "
        "[y/N] "
    ).lower() in {"y", "yes"}
