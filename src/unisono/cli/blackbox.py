"""`unisono blackbox`: print a crash dump written by Unisono or by libqb.

Entries go to standard output in the format of qb-blackbox(8), and everything else goes to standard
error. If a dump is damaged, the intact entries are printed and the exit status is 2. See also
corosync-blackbox(8).
"""

import argparse
import json
import os
import stat
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import ConnectionLost, CsError, Unavailable, UnisonoError, WireError
from unisono._base.event import event
from unisono._base.ids import MS, SECOND
from unisono._os.command import EXIT_FAILED, EXIT_UNHEALTHY, CommandParser, report_error
from unisono._os.process_identity import boot_id, start_ticks
from unisono.ais.paths import ais_status_endpoint
from unisono.blackbox.dump import (
    DIED,
    PRIORITIES,
    REQUESTED,
    Dump,
    Entry,
    decode_dump,
    format_records,
    is_dump,
)
from unisono.blackbox.dump_directory import (
    DUMP_SIGNAL,
    SUBDIRECTORY,
    dump_prefix,
    dump_subdirectory,
    list_dumps,
    list_saves,
)
from unisono.blackbox.file_blackbox import CURRENT, PREVIOUS, to_dump
from unisono.blackbox.libqb import decode_libqb, encode_libqb, is_libqb
from unisono.blackbox.limits import LIBQB_DUMP_BYTES_MAX
from unisono.engine.client.core import cs_error
from unisono.engine.client.daemon_status import find_process
from unisono.engine.client.discovery import status_endpoint
from unisono.engine.client.instance import find_instance
from unisono.engine.client.request import REQUEST_ID, call
from unisono.engine.wire import stream_protocol
from unisono.fencing.paths import fenced_endpoint
from unisono.store.client.url import MEMBER_RUN_DIR, MEMBER_STATE_DIR, SYSTEM_MEMBER_SOCKET
from unisono.store.commands.client_command import add_location, check_url, find_url

_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun",
                  "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")  # fmt: skip
_UNPRINTABLE: Final = dict.fromkeys((*range(32), *range(127, 160)), "?")
_SECONDS_MAX: Final = 1 << 33
_EXPORT_MODE: Final = 0o600
STATE_DIRECTORIES: Final = {
    "unisono-fenced": Path("/var/lib/unisono-fenced"),
    "unisono-aisd": Path("/var/lib/unisono-aisd"),
}
"""The default state directories of the daemons other than unisonod."""
MEMBER: Final = "unisono-member"
_STATUS_ENDPOINTS: Final = {"unisono-fenced": fenced_endpoint, "unisono-aisd": ais_status_endpoint}


class DumpError(UnisonoError):
    """A dump cannot be obtained, read or exported."""


@event
class DecodedDump:
    """A decoded dump in either format. `metadata` describes the process that wrote it."""

    kind: str
    entries: list[Entry]
    defects: list[str]
    warnings: list[str]
    metadata: dict[str, Any]


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "blackbox",
        "Print a blackbox dump, which contains the last events and log lines before a daemon "
        "or a member crashed. Dumps written by Corosync and Pacemaker are also supported.",
        {
            0: "the dump is intact",
            EXIT_FAILED: "no dump was found, or the member did not provide one",
            EXIT_UNHEALTHY: "the dump is damaged; the intact entries were printed",
        },
    )
    parser.add_argument(
        "file",
        nargs="?",
        type=Path,
        metavar="FILE",
        help="dump file, or the data directory of a member (default: the newest dump)",
    )
    add_location(parser.add_argument_group("connection"))
    parser.set_defaults(path=None, offline=False, timeout=MEMBER_SECONDS_MAX)
    parser.add_argument(
        "--daemon",
        choices=("unisonod", *STATE_DIRECTORIES, MEMBER),
        metavar="NAME",
        help=f"whose newest dump to print: unisonod, {', '.join(STATE_DIRECTORIES)} or {MEMBER} "
        "(default: unisonod, or else the local member)",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument(
        "--libqb",
        type=Path,
        metavar="OUT",
        help="convert the dump to a new file that qb-blackbox can read",
    )
    parser.add_argument(
        "--request", action="store_true", help="ask the running daemon to write a dump first"
    )
    return parser


REQUEST_SECONDS_MAX: Final = 30.0
MEMBER_SECONDS_MAX: Final = 5.0
POLL_INTERVAL_SECONDS: Final = 0.05
RESEND_SECONDS: Final = 2.0
"""Interval between dump signals. A daemon ignores one that closely follows another."""
_ERROR_MESSAGES: Final[dict[int, str]] = {
    CsError.ACCESS: "permission denied: only root and the daemon's own user may request a dump",
    CsError.TRY_AGAIN: "dump requests are rate-limited; try again in a second",
    CsError.NOT_SUPPORTED: "the blackbox is disabled (logging.blackbox) or its helper has exited",
}


def request_dump(instance: Path | None) -> Path:
    """Ask a running daemon to write a dump, and return the path of the file.

    Raises:
        UnisonoError: If the daemon is unreachable or rejects the request.
    """
    request_frame = stream_protocol.encode_query(REQUEST_ID, stream_protocol.QueryType.DUMP)
    for message in call(instance, request_frame, seconds=REQUEST_SECONDS_MAX):
        if isinstance(message, stream_protocol.Answer):
            body = bytes(message.body)
            if message.error != CsError.OK:
                text = _ERROR_MESSAGES.get(message.error, os.fsdecode(body))
                raise DumpError(
                    f"the daemon did not write a dump: {text or cs_error(message.error).name}"
                )
            return Path(os.fsdecode(body))
    raise DumpError("the daemon did not respond to the dump request")


def signal_for_dump(daemon: str, instance: Path | None, directory: Path) -> Path:
    """Make unisono-fenced or unisono-aisd write a dump to `directory`, and return its path.

    Raises:
        UnisonoError: If the daemon is not running, may not be signalled or writes no dump.
    """
    pid = find_process(_STATUS_ENDPOINTS[daemon](instance))
    if not pid:
        raise DumpError(f"{daemon} runs in another PID namespace; run this command there")
    existing = _dump_names(directory)
    signal_at = time.monotonic()
    deadline = signal_at + REQUEST_SECONDS_MAX
    while (now := time.monotonic()) < deadline:
        if now >= signal_at:
            signal_at = now + RESEND_SECONDS
            try:
                os.kill(pid, DUMP_SIGNAL)
            except OSError as error:
                raise DumpError(f"cannot signal {daemon} ({pid}): {error.strerror}") from error
        time.sleep(POLL_INTERVAL_SECONDS)
        if new := _dump_names(directory) - existing:
            return directory / max(new)
    raise DumpError(f"{daemon} wrote no dump within {REQUEST_SECONDS_MAX:g} s; check its log")


def newest_dump(directory: Path, hint: str) -> Path:
    """Return a directory's newest dump or save, or else raise DumpError with `hint`."""
    dump = max(_dump_names(directory), default="")
    with suppress(OSError):
        for save in list_saves(directory / SUBDIRECTORY)[-1:]:
            if dump < dump_prefix(save.unix_ms * MS):
                return directory / SUBDIRECTORY / save.name
    if dump:
        return directory / dump
    raise DumpError(f"{directory} contains no dump; {hint}")


def _dump_names(directory: Path) -> set[str]:
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise DumpError(f"cannot open the state directory {directory}: {error.strerror}") from error
    try:
        return {name for name, _size in list_dumps(descriptor)}
    finally:
        os.close(descriptor)


def read_file(path: Path) -> bytes:
    """Return the content of a dump file. Raises DumpError unless it is a readable regular file."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        with os.fdopen(descriptor, "rb") as file:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise DumpError(f"{path} is not a regular file")
            return file.read(LIBQB_DUMP_BYTES_MAX + 1)
    except OSError as error:
        raise DumpError(f"cannot read {path}: {error.strerror}") from error


def decode_any_dump(data: bytes) -> DecodedDump:
    """Decode a dump in either format. Raises WireError if it is unrecognised or unusable."""
    if is_dump(data):
        dump = decode_dump(data)
        warnings = [] if dump.header.boot_id == boot_id() else [_OTHER_BOOT_WARNING]
        defects = dump.damage.lines()
        return DecodedDump("unisono", format_records(dump), defects, warnings, _metadata(dump))
    if is_libqb(data):
        entries, damage = decode_libqb(data)
        return DecodedDump("libqb", entries, damage.lines(), [], {})
    raise WireError("unrecognised file format: expected a Unisono or libqb blackbox dump")


_OTHER_BOOT_WARNING: Final = "this dump was written before the last boot, or on another host"


def _metadata(dump: Dump) -> dict[str, Any]:
    header = dump.header
    same_boot = header.boot_id == boot_id()
    return {
        "pid": header.pid,
        "node_id": header.node_id,
        "boot_id": header.boot_id.hex(),
        "this_boot": same_boot,
        "running": same_boot and start_ticks(header.pid) == header.start_ticks != 0,
        "why": "died" if dump.reason == DIED else "requested",
        "signal": dump.signal,
    }


def describe(entry: Entry) -> str:
    """Format an entry as qb-blackbox does, replacing control characters."""
    text = entry.text.rstrip("\n")  # many libqb callers end their messages with a newline
    line = (
        f"{PRIORITIES[entry.priority]:<7} {_format_timestamp(entry.when_ns // MS)} "
        f"{entry.function}({entry.line}):{entry.tag}: {text}"
    )
    return line if line.isprintable() else line.translate(_UNPRINTABLE)


@lru_cache(1)  # the busier a daemon is, the more of its entries share a millisecond
def _format_timestamp(when_ms: int) -> str:
    seconds, millis = divmod(when_ms, SECOND // MS)
    if not 0 <= seconds < _SECONDS_MAX:
        return "??? ?? ??:??:??.???"
    when = time.localtime(seconds)
    clock = f"{when.tm_hour:02d}:{when.tm_min:02d}:{when.tm_sec:02d}"
    return f"{_MONTHS[when.tm_mon - 1]} {when.tm_mday:02d} {clock}.{millis:03d}"


def _log(text: str) -> None:
    print(f"unisono blackbox: {text}", file=sys.stderr)


def _headline(path: Path | str, decoded: DecodedDump) -> str:
    if not decoded.metadata:
        return f"{path}: {len(decoded.entries)} entries in libqb format"
    metadata = decoded.metadata
    cause = "written on request"
    if metadata["why"] == "died":
        cause = (
            f"terminated by {metadata['signal']}"
            if metadata["signal"]
            else "terminated without a recorded signal"
        )
    running_note = ", still running" if metadata["running"] else ""
    count = len(decoded.entries)
    origin = f"process {metadata['pid']}"
    if metadata["node_id"]:
        origin += f" on node {metadata['node_id']}"
    return f"{path}: {count} entries of {origin}; {cause}{running_note}"


def _print(path: Path | str, decoded: DecodedDump, *, as_json: bool) -> None:
    if as_json:
        fields = ("when_ns", "priority", "function", "line", "tag", "text")
        entries = [{name: getattr(entry, name) for name in fields} for entry in decoded.entries]
        document = {
            "file": str(path),
            "kind": decoded.kind,
            **decoded.metadata,
            "damage": decoded.defects,
            "entries": entries,
        }
        print(json.dumps(document, indent=1))
        return
    sys.stdout.writelines(f"{describe(entry)}\n" for entry in decoded.entries)


def _export(path: Path, entries: list[Entry]) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    try:
        with os.fdopen(os.open(path, flags, _EXPORT_MODE), "wb") as file:
            file.write(encode_libqb(entries))
    except OSError as error:
        raise DumpError(f"cannot write {path}: {error.strerror}") from error


def _locate_dump(instance: Path | None, daemon: str | None, *, request: bool) -> Path:
    if daemon in STATE_DIRECTORIES:
        directory = dump_subdirectory(instance or STATE_DIRECTORIES[daemon], daemon)
        if request:
            return signal_for_dump(daemon, instance, directory)
        return newest_dump(directory, "use --request to get one from the running daemon")
    if request:
        return request_dump(instance)
    from unisono.engine.commands.local_config import state_directory  # slow to import

    hint = "use --request to get one from a running daemon, or --daemon to select another daemon"
    return newest_dump(instance or state_directory(), hint)


def _read_member_file(path: Path) -> bytes:
    """Return the dump in a file, which may be one that a member is still writing."""
    data = read_file(path)
    with suppress(WireError):
        if not is_dump(data) and _metadata(decode_dump(to_dump(data)))["running"]:
            return to_dump(data, REQUESTED)
    return to_dump(data)


def _read_member_directory(directory: Path, *, is_current: bool) -> tuple[Path, bytes]:
    """Return the dump of the last run that has failed, or else of the current one."""
    present = {each.name for each in directory.iterdir()}
    names = [CURRENT] if is_current else [CURRENT, PREVIOUS]
    found = [(directory / x, _read_member_file(directory / x)) for x in names if x in present]
    if not found:
        raise DumpError(f"{directory} contains no blackbox: no member runs or has crashed there")
    with suppress(WireError):
        if decode_dump(found[0][1]).reason == DIED:
            return found[0]
    return found[-1]


def _ask_member(options: argparse.Namespace) -> tuple[Path | str, bytes]:
    from unisono.cli.admin.requests import reach_member, request

    url = find_url(options)
    if url.data_dir:  # the files are there even if the member hangs or cannot start
        return _read_member_directory(url.data_dir, is_current=options.request)
    sockets = [Path(x.removeprefix("unix:")) for x in url.addresses if x.startswith("unix:")]
    try:
        with reach_member(options):
            return url.text or url.addresses[0], request(
                options, "blackbox", (options.request,), bytes
            )
    except (ConnectionLost, Unavailable) as error:
        if any(each.parent == MEMBER_RUN_DIR for each in sockets) and MEMBER_STATE_DIR.is_dir():
            return _read_member_directory(MEMBER_STATE_DIR, is_current=options.request)
        raise DumpError(f"{error}; pass its data directory if the member has stopped") from None


def _fetch(options: argparse.Namespace) -> tuple[Path | str, bytes]:
    """Return the selected dump and its origin."""
    if options.file and options.file.is_dir():
        return _read_member_directory(options.file, is_current=options.request)
    if options.file:
        return options.file, _read_member_file(options.file)
    is_default = not (options.daemon or options.instance)
    is_in_environment = is_default and not find_url(options).has_daemon
    if options.daemon == MEMBER or _names_member(options) or is_in_environment:
        return _ask_member(options)
    instance = find_url(options).instance if is_default else find_instance(options.instance)
    try:
        path = _locate_dump(instance, options.daemon, request=options.request)
    except (DumpError, ConnectionLost) as error:
        if options.daemon or instance or _runs_ring_daemon():
            raise
        if not any(map(os.path.exists, (SYSTEM_MEMBER_SOCKET, MEMBER_STATE_DIR))):
            url = find_url(options)
            if url.explain_absence():
                from unisono.cli.target import report_absence  # slow to import

                report_absence("blackbox", url)
                raise
            raise DumpError(f"{error}; there is no member either ({url.advise()})") from error
        return _ask_member(options)
    return path, read_file(path)


def _names_member(options: argparse.Namespace) -> bool:
    return bool(options.url or options.credentials or options.namespace)


def _runs_ring_daemon() -> bool:
    try:
        find_process(status_endpoint(None))
    except ConnectionLost:
        return False
    return True


def _run(options: argparse.Namespace) -> int:
    path, data = _fetch(options)
    try:
        decoded = decode_any_dump(data)
    except WireError as error:
        _log(f"{path}: {error}")
        return EXIT_UNHEALTHY
    _log(_headline(path, decoded))
    for warning in decoded.warnings:
        _log(f"warning: {warning}")
    if options.libqb:
        _export(options.libqb, decoded.entries)
    else:
        _print(path, decoded, as_json=options.json)
    for defect in decoded.defects:
        _log(f"damaged: {defect}")
    return EXIT_UNHEALTHY if decoded.defects else 0


def run(arguments: Sequence[str]) -> int:
    """Print or convert a dump and return the exit status."""
    command = parser()
    options = command.parse_args(arguments)
    check_url("blackbox", options)
    if _names_member(options) and (options.file or options.daemon not in (None, MEMBER)):
        command.error("options such as --url cannot be combined with FILE or another --daemon")
    is_live = options.request and not (options.file and options.file.is_dir())
    if options.file and (is_live or options.instance or options.daemon):
        command.error("FILE cannot be combined with --request, --instance or --daemon")
    try:
        return _run(options)
    except UnisonoError as error:
        return report_error("blackbox", error, as_json=options.json)
