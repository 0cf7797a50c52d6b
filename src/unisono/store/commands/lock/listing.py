"""`unisono admin locks`: list the locks that are held or awaited, or break one."""

import argparse
import json
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from unisono._os.command import CommandParser, printable, report_error
from unisono.store.commands import client_command

if TYPE_CHECKING:
    from unisono.store.wire.payloads import LockHolder, LockInfo

EXIT_NOT_HELD: Final = 1


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "admin locks",
        "List the locks and semaphores whose names start with NAME, one per line: the name, the "
        "mode, the holders as CLIENT@HOST:PID and the number of waiters, separated by tabs. "
        "With --break, which needs admin permission, "
        "tell the holders of the lock NAME that they have lost it. The next holder starts once "
        "they have stopped, or their leases are over.",
        {
            0: "the locks were listed, or the lock was broken",
            EXIT_NOT_HELD: "the lock to break has no holder",
            **client_command.STATUSES,
            client_command.EXIT_UNKNOWN: "there was no answer, but the lock may still be broken",
        },
    )
    parser.add_argument("name", nargs="?", metavar="NAME", help="a prefix, or the lock to break")
    parser.add_argument("--break", dest="breaks", action="store_true", help="break the lock NAME")
    parser.add_argument(
        "--force",
        action="store_true",
        help="with --break, pass the lock on immediately, even if its holder is still running",
    )
    client_command.add_connection(parser)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the command and return the exit status."""
    command = parser()
    options = command.parse_intermixed_args(arguments)
    if options.breaks and options.name is None:
        command.error("--break needs the NAME of a lock")
    if options.force and not options.breaks:
        command.error("--force needs --break")
    work = partial(_break if options.breaks else _list, options)
    return client_command.run_client("admin locks", options, work)


async def _break(options: argparse.Namespace, call: client_command.Call) -> int:
    call.may_have_written = True
    if not await call.client.admin.break_lock(options.name, force=options.force):
        report_error("admin locks", f"lock {options.name!r} has no holder", as_json=options.json)
        return EXIT_NOT_HELD
    if options.json:
        print(json.dumps({"broken": options.name}))
    return 0


async def _list(options: argparse.Namespace, call: client_command.Call) -> int:
    locks = await call.client.admin.locks(options.name or "")
    call.limit.reschedule(None)  # the reader of the output may be slow
    if options.json:
        print(json.dumps({"locks": [*map(_to_record, locks)]}))
        return 0
    for info in locks:
        mode = f"semaphore({info.permits})" if info.mode == "semaphore" else info.mode
        holders = ",".join(map(_describe, info.holders)) or "-"
        print(printable(info.name), mode, holders, info.waiters, sep="\t")
    return 0


def _describe(holder: "LockHolder") -> str:
    return printable(f"{holder.client}@{holder.host}:{holder.pid}") + "(broken)" * holder.is_broken


def _to_record(info: "LockInfo") -> dict[str, object]:
    from unisono.store.wire.json_values import add_tags

    holders = [each._asdict() | {"value": add_tags(each.value)} for each in info.holders]
    return info._asdict() | {"holders": holders}
