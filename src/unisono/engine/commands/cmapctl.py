"""`corosync-cmapctl`: read, write and track the daemon's CMAP keys.

Unlike the original, the tool rejects a value with trailing garbage instead of parsing its prefix.
See tools/corosync-cmapctl.c and corosync-cmapctl(8).
"""

import argparse
import io
import os
import select
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from unisono._base.config.value_type import ValueType
from unisono._base.errors import ClusterError, CsError, UnisonoError, UsageError
from unisono._base.limits import MIB
from unisono._os.command import CommandParser
from unisono._os.text_file import read_text
from unisono.engine.client.cmap_client import TYPE_NAMES, CmapClient, Value
from unisono.engine.client.service import error_name, report_errors_as, retry_try_again
from unisono.engine.commands.options import (
    SelectAction,
    add_common_options,
    escape,
    fail,
    for_terminal,
    parse_integer,
    print_json,
    tool_parser,
)
from unisono.engine.wire.ipc import cmap

ATTEMPTS_MAX: Final = 10
"""Maximum number of connection attempts, one per second, while the daemon is starting."""
LOAD_BYTES_MAX: Final = 16 * MIB
"""Maximum size of a `-p` file."""
STATS_CATEGORIES: Final = ("knet", "ipc", "totem", "schedmiss", "all")
ALL_CHANGES: Final = cmap.Track.ADD | cmap.Track.DELETE | cmap.Track.MODIFY
_CHANGE_NAMES: Final = {
    cmap.Track.ADD: "create",
    cmap.Track.MODIFY: "modify",
    cmap.Track.DELETE: "delete",
}


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync cmapctl",
        "Read, write and track the CMAP keys of unisonod or corosync. Options, output and exit "
        "status match corosync-cmapctl(8), with these differences: numbers with trailing "
        "characters are rejected; negative numbers are accepted; strings in a -p file may "
        "contain spaces; and the exit status is 1 if any operation fails.",
        {0: "success", 1: "an operation failed, or no key matches the prefix"},
        "print",
    )
    add = parser.add_argument
    for flag, action, text in (
        ("-g", "get", "print the given keys"),
        (
            "-s",
            "set",
            "set a key: NAME TYPE VALUE; for bin, VALUE is a file or - for stdin",
        ),
        ("-d", "delete", "delete the given keys"),
        ("-D", "delete_prefix", "delete all keys with the given prefixes"),
        ("-t", "track", "print changes to the given keys until q is entered or the input ends"),
        ("-T", "track_prefix", "print changes to all keys with the given prefixes"),
    ):
        add(flag, dest="action", action="store_const", const=action, help=text)
    add("-p", dest="file", action=SelectAction, const="load", metavar="FILE",
        help="apply the lines of FILE: NAME TYPE VALUE sets a key, ^NAME and ^^PREFIX delete "
            "keys")  # fmt: skip
    add("-C", dest="stats_category", action=SelectAction, const="clear", metavar="PART",
        help=f"reset statistics: {', '.join(STATS_CATEGORIES)}")  # fmt: skip
    add("-m", dest="map", metavar="MAP", default="icmap",
        help="map to use: icmap (default) or stats")  # fmt: skip
    add("-b", dest="binary", action="store_true", help="print binary values")
    add("-q", dest="quiet", action="store_true", help="print values only")
    add_common_options(parser)
    add(
        "keys",
        nargs="*",
        metavar="KEY",
        help="key names; without an action, print all keys with these prefixes",
    )
    return parser


# -- values ------------------------------------------------------------------------------------


def format_value(value: Value, *, binary: bool) -> str | None:
    """Format a value for printing. Return None for a binary value unless `binary` is set."""
    content = value.content
    if isinstance(content, float):
        return f"{content:f}"
    if not isinstance(content, bytes):
        return for_terminal(str(content))
    if not binary:
        return None
    return escape(content) or "*empty*"


def format_entry(key: str, value: Value, *, binary: bool, quiet: bool = False) -> str:
    """Format a key as `KEY (TYPE) = VALUE`, or only its value if `quiet` is set."""
    formatted = format_value(value, binary=binary or quiet)
    if quiet:
        return formatted or ""
    return f"{key} ({value.type_name})" + ("" if formatted is None else f" = {formatted}")


def to_json(value: Value) -> dict[str, Any]:
    """Convert a value for JSON output, with binary data in hexadecimal."""
    content = value.content
    formatted = content.hex() if isinstance(content, bytes) else content
    return {"type": value.type_name, "value": formatted}


def parse_value(type_name: str, text: str) -> Value:
    """Parse a value from the command line. Raises UsageError if the type or value is invalid."""
    kind = TYPE_NAMES.get(type_name)
    if kind is None:
        raise UsageError(f"Unknown type {type_name}")
    if kind is ValueType.STRING:  # no trailing NUL, as in libcmap: the daemon adds it
        return Value(kind, text.encode(errors="surrogateescape"))
    if kind is ValueType.BINARY:
        return Value(kind, _read_binary(text))
    if kind in (ValueType.FLOAT, ValueType.DOUBLE):
        return Value(kind, _encode_real(kind, type_name, text))
    try:
        return Value(kind, cmap.encode_value(kind, _integer(text)))
    except (UsageError, ValueError):
        raise UsageError(f"{text} is not valid {type_name} integer") from None


def _integer(text: str) -> int:
    value = parse_integer(text)
    if value is None:
        raise ValueError(text)
    return value


def _encode_real(kind: ValueType, type_name: str, text: str) -> bytes:
    try:
        return cmap.encode_value(kind, float("" if "_" in text else text))
    except (OverflowError, ValueError):
        raise UsageError(f"{text} is not valid {type_name} type value") from None


def _read_binary(name: str) -> bytes:
    bytes_max = cmap.VALUE_BYTES_MAX
    if name == "-":
        data = sys.stdin.buffer.read(bytes_max + 1)
    else:
        with open(name, "rb") as file:
            data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise UsageError(f"{name} is too large: a binary value is limited to {bytes_max} bytes")
    return data


# -- actions -----------------------------------------------------------------------------------


def _print(options: argparse.Namespace, pairs: Iterable[tuple[str, Value]]) -> int:
    """Print key-value pairs and return their number."""
    if options.json:
        matches = {key: to_json(value) for key, value in pairs}
        print_json(matches)
        return len(matches)
    count = 0
    for key, value in pairs:
        count += 1
        print(format_entry(key, value, binary=options.binary, quiet=options.quiet))
    return count


def _print_prefixes(options: argparse.Namespace, keys: CmapClient) -> int:
    matches = (pair for prefix in options.keys or [""] for pair in keys.items(prefix))
    return 0 if _print(options, matches) else 1


def _get(options: argparse.Namespace, keys: CmapClient) -> int:
    def matches() -> Iterable[tuple[str, Value]]:
        for key in options.keys:
            with report_errors_as(f"Can't get key {key}. Error "):
                value = keys.get(key)
            yield key, value

    _print(options, matches())
    return 0


def _set(options: argparse.Namespace, keys: CmapClient) -> int:
    if len(options.keys) != 3:
        too_few_message = "At least 3 parameters are expected for set"
        return fail(
            too_few_message
            if len(options.keys) < 3
            else f"-s takes exactly NAME TYPE VALUE, got {len(options.keys)} arguments"
        )
    write(keys, *options.keys)
    return 0


def write(keys: CmapClient, key: str, type_name: str, text: str) -> None:
    """Parse `text` as a value of the named type and store it under `key`."""
    value = parse_value(type_name, text)
    with report_errors_as(f"Failed to set key {key}. Error "):
        keys.set(key, value)


def _delete(options: argparse.Namespace, keys: CmapClient) -> int:
    for key in options.keys:
        with report_errors_as(f"Can't delete key {key}. Error "):
            keys.delete(key)
    return 0


def delete_prefix(keys: CmapClient, prefix: str) -> int:
    """Delete all keys with `prefix`, continuing after errors, and return the exit status."""
    status = 0
    for key in list(keys.keys(prefix)):
        try:
            keys.delete(key)
        except ClusterError as error:
            if error.code is not CsError.NOT_EXIST:
                status = fail(f"Can't delete key {key}. Error {error_name(error)}")
    return status


def _delete_prefixes(options: argparse.Namespace, keys: CmapClient) -> int:
    return max([delete_prefix(keys, prefix) for prefix in options.keys])


def _load(options: argparse.Namespace, keys: CmapClient) -> int:
    status = 0
    if "\0" in (text := read_text(options.file, LOAD_BYTES_MAX)):
        return fail(f"{options.file}: found a NUL byte; expected UTF-8")
    for line in io.StringIO(text, newline=None):
        words = line.split(maxsplit=2)
        if words and not words[0].startswith("#"):
            status = max(status, _apply_line(keys, words))
    return status


def _apply_line(keys: CmapClient, words: Sequence[str]) -> int:
    """Execute one line of a `-p` file and return its exit status."""
    key = words[0]
    if key.startswith("^^"):
        return delete_prefix(keys, key[2:])
    try:
        if key.startswith("^"):
            with report_errors_as(f"Can't delete key {key[1:]}. Error "):
                keys.delete(key[1:])
        elif len(words) < 3:
            raise UsageError(f"Both type and value for key {key} are required")
        else:
            text = words[2].rstrip("\n" if words[1] == "str" else None)
            write(keys, key, words[1], text)
    except UnisonoError as error:
        return fail(str(error))
    return 0


def _clear(options: argparse.Namespace, keys: CmapClient) -> int:
    write(keys, f"stats.clear.{options.stats_category}", "u32", "1")
    return 0


def _track(options: argparse.Namespace, keys: CmapClient) -> int:
    """Print changes until the user enters `q` or standard input ends."""
    scope = cmap.Track.PREFIX if options.action == "track_prefix" else cmap.Track(0)
    for key in options.keys:
        with report_errors_as("Failed to add tracking function. Error "):
            keys.track(key, ALL_CHANGES | scope)
    if not options.json:
        print('Type "q" to finish', flush=True)
    poll = select.poll()
    for descriptor in (*keys.descriptors(), sys.stdin.fileno()):
        poll.register(descriptor, select.POLLIN)
    while True:
        ready = {descriptor for descriptor, _ in poll.poll()}
        for change in keys.changes():
            _print_change(options, change)
        sys.stdout.flush()
        if sys.stdin.fileno() in ready:
            user_input = os.read(sys.stdin.fileno(), 4096)
            if not user_input or b"\nq" in b"\n" + user_input:
                return 0


def _print_change(options: argparse.Namespace, change: cmap.Change) -> None:
    key, kind = change.key.decode(errors="surrogateescape"), _CHANGE_NAMES[change.event]
    value = Value(*(change.old if change.event is cmap.Track.DELETE else change.new))
    if options.json:
        print_json({"change": kind, "key": key, **to_json(value)}, indent=None)
    else:
        print(f"{kind}> {format_entry(key, value, binary=options.binary, quiet=options.quiet)}")


_ACTIONS: Final[dict[str, Callable[[argparse.Namespace, CmapClient], int]]] = {
    "print": _print_prefixes,
    "get": _get,
    "set": _set,
    "delete": _delete,
    "delete_prefix": _delete_prefixes,
    "track": _track,
    "track_prefix": _track,
    "load": _load,
    "clear": _clear,
}


def _select_map(options: argparse.Namespace) -> cmap.Map:
    if options.action == "clear":
        if options.stats_category not in STATS_CATEGORIES:
            raise UsageError(
                "argument to -C should be 'knet', 'totem', 'ipc', 'schedmiss' or 'all'"
            )
        return cmap.Map.STATS
    maps = {"icmap": cmap.Map.ICMAP, "default": cmap.Map.ICMAP, "stats": cmap.Map.STATS}
    if options.map not in maps:
        raise UsageError("invalid map name, must be 'default', 'icmap' or 'stats'")
    return maps[options.map]


def run(arguments: Sequence[str]) -> int:
    """Run the selected action and return the exit status."""
    options = parser().parse_intermixed_args(arguments)
    if not options.keys and options.action not in {"print", "load", "clear"}:
        return fail("Expected key after options")
    try:
        selected_map = _select_map(options)
        with report_errors_as("Failed to initialize the cmap API. Error "):
            keys = retry_try_again(lambda: CmapClient(options.instance, selected_map), ATTEMPTS_MAX)
        with keys:
            return _ACTIONS[options.action](options, keys)
    except UnisonoError as error:
        return fail(str(error), as_json=options.json)
