"""`unisono auth credentials`: issue the credentials of a remote client."""

import argparse
import json
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import ConfigError, UnisonoError
from unisono._os.command import (
    EXIT_FAILED,
    CommandParser,
    between,
    make_output_private,
    report_error,
)
from unisono._os.linux.files import write_atomically
from unisono._os.linux.key_file import choose_key, read_cluster_key
from unisono.store.commands.member.command import VARIABLE_PREFIX
from unisono.store.server.certificates import Authority, check_client_name, read_permissions
from unisono.store.wire.permissions import LEVELS, READ_WRITE, Permissions
from unisono.store.wire.tls import read_credentials

DAYS_DEFAULT: Final = 365
DAYS_MAX: Final = 36_500


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "auth credentials",
        "Write the file with which a client connects to members over TCP. Without --read, "
        "--write or --admin, it lets the client read and write all objects and locks, but not "
        "administer anything. With them, it grants only what they name. They may be repeated, and "
        "the empty prefix '' stands for all names.",
        {
            0: "the file was written",
            EXIT_FAILED: "the key cannot be read, or the file cannot be written",
        },
    )
    parser.add_argument("name", metavar="NAME", help="the client's name, by which it is revoked")
    _add_permissions(parser.add_argument_group("permissions"))
    parser.add_argument(
        "-k",
        "--key-file",
        type=Path,
        metavar="FILE",
        help="the cluster's key (default: the active key of the member that this environment "
        "describes, or $UNISONO_KEY)",
    )
    parser.add_argument(
        "-o",
        "--output",
        metavar="FILE",
        help="file to write, or - for standard output (default NAME.pem)",
    )
    parser.add_argument(
        "--days",
        type=between(1, DAYS_MAX, int),
        default=DAYS_DEFAULT,
        help=f"days until the credentials expire (default {DAYS_DEFAULT})",
    )
    parser.add_argument(
        "--single-use",
        action="store_true",
        help="mark credentials that will not be renewed, such as those for one backup, so that "
        "nothing warns about their expiry; they still work any number of times until then",
    )
    parser.add_argument("--force", action="store_true", help="overwrite existing credentials")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    return parser


def _add_permissions(group: argparse._ArgumentGroup) -> None:
    add = partial(group.add_argument, action="append", metavar="PREFIX")
    add("--read", help="let the client read the objects and locks whose names start with PREFIX")
    add("--write", help="let it also change and delete such objects, and take such locks")
    add(
        "--admin",
        nargs="?",
        const="",
        help="let it also break such locks or, without PREFIX, administer the whole cluster",
    )


def _list_grants(options: argparse.Namespace) -> list[tuple[str, bytes]]:
    return [(level, os.fsencode(each)) for level in LEVELS for each in vars(options)[level] or ()]


def _choose_permissions(options: argparse.Namespace, path: Path) -> Permissions:
    """Renewing a file without repeating its options must not lift its restrictions."""
    if grants := _list_grants(options):
        return Permissions.from_grants(grants)
    former = READ_WRITE
    if options.force and options.output != "-" and path.is_file():
        with suppress(OSError, ValueError):
            former = read_permissions(read_credentials(path))
    if former != READ_WRITE:
        raise ConfigError(
            f"the holder of {path} may {former.describe()}: repeat --read, --write or --admin, or "
            "pass --write '' for the default"
        )
    return READ_WRITE


def run(arguments: Sequence[str]) -> int:
    """Run the command and return its exit status."""
    command = parser()
    options = command.parse_args(arguments)
    if options.output == "/dev/stdout":  # `--force` would replace that link with a file
        options.output = "-"
    try:
        check_client_name(options.name)
    except UnisonoError as error:
        command.error(str(error))
    try:
        result, text = _issue(options)
    except UnisonoError as error:
        return report_error("auth credentials", error, as_json=options.json)
    text = json.dumps({"name": options.name, **result}, indent=2) if options.json else text
    print(text, file=sys.stderr if options.output == "-" else sys.stdout)
    return 0


def _issue(options: argparse.Namespace) -> tuple[dict[str, object], str]:
    key = read_cluster_key(options.key_file) if options.key_file else _find_member_key()
    path = Path(options.output or f"{options.name}.pem")
    expires = datetime.now(UTC).replace(microsecond=0) + timedelta(days=options.days)
    permissions = _choose_permissions(options, path)
    data = Authority(key).issue_client(
        options.name, expires, permissions, is_single_use=options.single_use
    )
    if is_piped := options.output == "-":
        make_output_private()
        print(data.decode(), end="", flush=True)
    else:
        _write(path, data, replace=options.force)
    target = "the credentials" if is_piped else path
    text = f"wrote {target}, valid until {expires:%Y-%m-%d}; keep it secret\n"
    text += f"{options.name} may {permissions.describe()}"
    text += "" if permissions.admin else ", and administer nothing"
    granted = {level: [*map(os.fsdecode, each)] for level, each in permissions._asdict().items()}
    return {"file": str(path), "expires": expires.isoformat(), "permissions": granted}, text


def _find_member_key() -> bytes:
    """Prefer the member's saved keys, since a rotation cannot update a read-only secret."""
    from unisono.store.embedded.running_member import find_active_key  # it loads the engine

    file, data_dir, cluster = (
        os.environ.get(VARIABLE_PREFIX + each) for each in ("KEY_FILE", "DATA_DIR", "NAME")
    )
    if not (source := Path(file).absolute() if file else choose_key(None, None)):
        raise ConfigError("no valid cluster key: pass --key-file, or set UNISONO_KEY")
    return find_active_key(source, cluster or "default", Path(data_dir) if data_dir else None)


def _write(path: Path, data: bytes, *, replace: bool) -> None:
    try:
        write_atomically(path, data, mode=0o600, replace=replace)
    except FileExistsError:
        raise ConfigError(f"{path} exists: use --force to replace it") from None
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from error
