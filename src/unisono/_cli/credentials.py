"""`unisono credentials`: issue or revoke the credentials of a remote client."""

import argparse
import json
import os
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from unisono._base.crypto.certificates import Authority, check_client_name
from unisono._base.crypto.keys import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN, expand_hex_key
from unisono._base.errors import ConfigError, UnisonoError
from unisono._linux.atomic_file import write_atomically
from unisono._linux.command import between
from unisono._runtime.cli_arguments import EXIT_FAILED, EXIT_USAGE, CommandParser, report_error
from unisono.replicated._server.gateway.access import read_cluster_key, read_revoked, revoked_path

DAYS_DEFAULT: Final = 365
DAYS_MAX: Final = 36_500


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "credentials",
        "Write the file with which a client connects to members over TCP. It lets the client read "
        "and write all data, but not act as a member.",
        {
            0: "the file was written",
            EXIT_FAILED: "the key cannot be read, or the file cannot be written",
            EXIT_USAGE: "invalid arguments",
        },
    )
    parser.add_argument("name", metavar="NAME", help="the client's name, by which it is revoked")
    parser.add_argument(
        "-k",
        "--key-file",
        type=Path,
        metavar="FILE",
        help="the cluster's key (default: $UNISONO_KEY)",
    )
    parser.add_argument(
        "-o",
        "--output",
        type=Path,
        metavar="FILE",
        help="file to write (default NAME.pem, or the key file with .revoked appended)",
    )
    parser.add_argument(
        "--days",
        type=between(1, DAYS_MAX, int),
        default=DAYS_DEFAULT,
        help=f"days until the credentials expire (default {DAYS_DEFAULT})",
    )
    parser.add_argument("--force", action="store_true", help="overwrite existing credentials")
    parser.add_argument(
        "--revoke", action="store_true", help="add NAME to the list of revoked clients instead"
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the command and return its exit status."""
    command = parser()
    options = command.parse_args(arguments)
    try:
        check_client_name(options.name)
    except UnisonoError as error:
        command.error(str(error))
    if options.key_file is None and options.revoke and options.output is None:
        command.error("--revoke requires --key-file, or --output for the list of revoked clients")
    try:
        result, text = _revoke(options) if options.revoke else _issue(options)
    except UnisonoError as error:
        return report_error("credentials", error, as_json=options.json)
    print(json.dumps({"name": options.name, **result}, indent=2) if options.json else text)
    return 0


def _issue(options: argparse.Namespace) -> tuple[dict[str, str], str]:
    key = read_cluster_key(options.key_file) if options.key_file else _read_key_variable()
    if options.key_file and options.name in read_revoked(revoked_path(options.key_file)):
        raise ConfigError(f"{options.name!r} has been revoked: choose another name")
    path = options.output or Path(f"{options.name}.pem")
    expires = datetime.now(UTC).replace(microsecond=0) + timedelta(days=options.days)
    _write(path, Authority(key).issue_client(options.name, expires), 0o600, replace=options.force)
    text = f"wrote {path}, valid until {expires:%Y-%m-%d}; keep it secret"
    return {"file": str(path), "expires": expires.isoformat()}, text


def _read_key_variable() -> bytes:
    key = expand_hex_key(os.environb.get(b"UNISONO_KEY", b""))
    if not AUTHKEY_BYTES_MIN <= len(key) <= AUTHKEY_BYTES_MAX:
        raise ConfigError("no valid cluster key: pass --key-file, or set UNISONO_KEY")
    return key


def _revoke(options: argparse.Namespace) -> tuple[dict[str, str], str]:
    path = options.output or revoked_path(options.key_file)
    names = sorted(read_revoked(path) | {options.name})
    _write(path, "".join(f"{name}\n" for name in names).encode(), 0o644, replace=True)
    return {"file": str(path)}, f"added {options.name} to {path}; copy that file to every member"


def _write(path: Path, data: bytes, mode: int, *, replace: bool) -> None:
    try:
        write_atomically(path, data, mode=mode, replace=replace)
    except FileExistsError:
        raise ConfigError(f"{path} exists: use --force to replace it") from None
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from error
