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
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import CsError, UnisonoError, WireError
from unisono._base.event import event
from unisono._base.wire import stream_protocol
from unisono._cli.configured import state_directory
from unisono._client.core import cs_error
from unisono._client.discovery import find_instance
from unisono._client.request import REQUEST, call
from unisono._linux.process_identity import boot_id, start_ticks
from unisono._runtime.blackbox.dump_directory import list_dumps
from unisono._runtime.blackbox.formatting import format_records
from unisono._runtime.blackbox.wire.dump import Dump, decode_dump, is_dump
from unisono._runtime.blackbox.wire.dump_file import DIED
from unisono._runtime.blackbox.wire.entry import PRIORITIES, Entry
from unisono._runtime.blackbox.wire.libqb import decode_libqb, encode_libqb, is_libqb
from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser, add_instance, refuse
from unisono._runtime.limits import LIBQB_DUMP_BYTES_MAX

STATUS_DAMAGED: Final = 2
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun",
                  "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")  # fmt: skip
_UNPRINTABLE: Final = dict.fromkeys((*range(32), *range(127, 160)), "?")
_NANOS: Final = 1_000_000_000
_NANOS_OF_MILLI: Final = 1_000_000
_SECONDS_MAX: Final = 1 << 33
_EXPORT_MODE: Final = 0o600


class NoDump(UnisonoError):
    """A dump cannot be obtained, read or exported."""


@event
class Reading:
    """A decoded dump in either format. `metadata` describes the process that wrote it."""

    kind: str
    entries: list[Entry]
    faults: list[str]
    warnings: list[str]
    about: dict[str, Any]


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "blackbox",
        "Print a blackbox dump, which contains the last events and log lines before a daemon "
        "crashed. Dumps written by Corosync and Pacemaker are also supported.",
        {
            0: "the dump is intact",
            EXIT_FAILED: "no dump was found",
            2: "the dump is damaged; the intact entries were printed",
        },
    )
    parser.add_argument(
        "file", nargs="?", type=Path, metavar="FILE", help="dump file (default: the newest dump)"
    )
    add_instance(parser)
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
REFUSALS: Final[dict[int, str]] = {
    CsError.ACCESS: "permission denied: only root and the daemon's own user may request a dump",
    CsError.TRY_AGAIN: "dump requests are rate-limited; try again in a second",
    CsError.NOT_SUPPORTED: "the blackbox is disabled (logging.blackbox), or its helper process has exited",
}


def request_dump(instance: Path | None) -> Path:
    """Ask a running daemon to write a dump, and return the path of the file.

    Raises:
        UnisonoError: If the daemon is unreachable or rejects the request.
    """
    question = stream_protocol.encode_query(REQUEST, stream_protocol.What.DUMP)
    for said in call(instance, question, seconds=REQUEST_SECONDS_MAX):
        if isinstance(said, stream_protocol.Answer):
            body = bytes(said.body)
            if said.error != CsError.OK:
                text = REFUSALS.get(said.error, os.fsdecode(body))
                raise NoDump(
                    f"the daemon did not write a dump: {text or cs_error(said.error).name}"
                )
            return Path(os.fsdecode(body))
    raise NoDump("the daemon did not respond to the dump request")


def newest_dump(directory: Path) -> Path:
    """Return the newest dump in a state directory. Raises DumpError if there is none."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise NoDump(f"cannot open the state directory {directory}: {error.strerror}") from error
    try:
        dumps = list_dumps(descriptor)
    finally:
        os.close(descriptor)
    if not dumps:
        raise NoDump(
            f"{directory} contains no dump; use --request to get one from a running daemon"
        )
    return directory / dumps[-1][0]


def read_file(path: Path) -> bytes:
    """Return the content of a dump file. Raises DumpError unless it is a readable regular file."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        with os.fdopen(descriptor, "rb") as file:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise NoDump(f"{path} is not a regular file")
            return file.read(LIBQB_DUMP_BYTES_MAX + 1)
    except OSError as error:
        raise NoDump(f"cannot read {path}: {error.strerror}") from error


def read(data: bytes) -> Reading:
    """Decode a dump in either format. Raises WireError if it is unrecognised or unusable."""
    if is_dump(data):
        dump = decode_dump(data)
        warnings = [] if dump.header.boot_id == boot_id() else [FOREIGN_BOOT]
        faults = dump.damage.words()
        return Reading("unisono", format_records(dump), faults, warnings, _about(dump))
    if is_libqb(data):
        entries, damage = decode_libqb(data)
        return Reading("libqb", entries, damage.words(), [], {})
    raise WireError("unrecognised file format: expected a Unisono or libqb blackbox dump")


FOREIGN_BOOT: Final = "this dump was written before the last boot, or on another host"


def _about(dump: Dump) -> dict[str, Any]:
    header = dump.header
    same_boot = header.boot_id == boot_id()
    return {
        "pid": header.pid,
        "node_id": header.node_id,
        "boot_id": header.boot_id.hex(),
        "this_boot": same_boot,
        "running": same_boot and start_ticks(header.pid) == header.start_ticks != 0,
        "why": "died" if dump.why == DIED else "requested",
        "signal": dump.signal,
    }


def describe(entry: Entry) -> str:
    """Format an entry as qb-blackbox does, replacing control characters."""
    text = entry.text.rstrip("\n")  # many libqb callers end their messages with a newline
    line = (
        f"{PRIORITIES[entry.priority]:<7} {_stamp(entry.when_ns)} "
        f"{entry.function}({entry.line}):{entry.tag}: {text}"
    )
    return line.translate(_UNPRINTABLE)


def _stamp(when_ns: int) -> str:
    seconds, nanos = divmod(when_ns, _NANOS)
    if not 0 <= seconds < _SECONDS_MAX:
        return "??? ?? ??:??:??.???"
    when = time.localtime(seconds)
    clock = f"{when.tm_hour:02d}:{when.tm_min:02d}:{when.tm_sec:02d}"
    return f"{_MONTHS[when.tm_mon - 1]} {when.tm_mday:02d} {clock}.{nanos // _NANOS_OF_MILLI:03d}"


def _tell(text: str) -> None:
    print(f"unisono blackbox: {text}", file=sys.stderr)


def _headline(path: Path, reading: Reading) -> str:
    if not reading.about:
        return f"{path}: {len(reading.entries)} entries in libqb format"
    about = reading.about
    end = "written on request"
    if about["why"] == "died":
        end = (
            f"terminated by {about['signal']}"
            if about["signal"]
            else "terminated without a recorded signal"
        )
    now = ", still running" if about["running"] else ""
    count = len(reading.entries)
    return (
        f"{path}: {count} entries of process {about['pid']} on node {about['node_id']}; {end}{now}"
    )


def _print(path: Path, reading: Reading, *, as_json: bool) -> None:
    if as_json:
        fields = ("when_ns", "priority", "function", "line", "tag", "text")
        entries = [{name: getattr(entry, name) for name in fields} for entry in reading.entries]
        whole = {
            "file": str(path),
            "kind": reading.kind,
            **reading.about,
            "damage": reading.faults,
            "entries": entries,
        }
        print(json.dumps(whole, indent=1))
        return
    sys.stdout.writelines(f"{describe(entry)}\n" for entry in reading.entries)


def _export(path: Path, entries: list[Entry]) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    try:
        with os.fdopen(os.open(path, flags, _EXPORT_MODE), "wb") as file:
            file.write(encode_libqb(entries))
    except OSError as error:
        raise NoDump(f"cannot write {path}: {error.strerror}") from error


def _find(instance: Path | None, *, request: bool) -> Path:
    return request_dump(instance) if request else newest_dump(instance or state_directory())


def _run(given: argparse.Namespace) -> int:
    path: Path = given.file or _find(find_instance(given.instance), request=given.request)
    data = read_file(path)
    try:
        reading = read(data)
    except WireError as fault:
        _tell(f"{path}: {fault}")
        return STATUS_DAMAGED
    _tell(_headline(path, reading))
    for warning in reading.warnings:
        _tell(f"warning: {warning}")
    if given.libqb:
        _export(given.libqb, reading.entries)
    else:
        _print(path, reading, as_json=given.json)
    for each in reading.faults:
        _tell(f"damaged: {each}")
    return STATUS_DAMAGED if reading.faults else 0


def run(arguments: Sequence[str]) -> int:
    """Print or convert a dump and return the exit status."""
    command = parser()
    given = command.parse_args(arguments)
    if given.file and (given.request or given.instance):
        command.error("FILE cannot be combined with --request or --instance")
    try:
        return _run(given)
    except UnisonoError as reason:
        return refuse("blackbox", reason, as_json=given.json)
