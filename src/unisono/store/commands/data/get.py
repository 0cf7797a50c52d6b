"""`unisono data get`: print a value, or all keys with a prefix."""

import argparse
import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

from unisono._os.command import CommandParser, make_output_private, printable
from unisono.store.client.aio.dictionary import Dict
from unisono.store.commands.client_command import Call, run_client
from unisono.store.commands.data import common


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = common.create_parser(
        "data get",
        "Print the value of KEY in a replicated Dict. The read is linearizable. Strings and bytes "
        "are printed as they are, and other values as JSON. With --prefix, or without KEY, print "
        "one line for each key, in sorted order, with a tab before the value.",
        {0: "the key exists, or keys were listed", common.EXIT_NO: "no such key or Dict"},
    )
    parser.add_argument("key", nargs="?", type=common.parse_text, metavar="KEY", help="the key")
    parser.add_argument("--prefix", action="store_true", help="list all keys that start with KEY")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the command and return the exit status."""
    options = parser().parse_intermixed_args(arguments)
    return run_client("data get", options, partial(_get, options))


async def _get(options: argparse.Namespace, call: Call) -> int:
    make_output_private()
    table = await call.client.open(options.dict, Dict)
    call.limit.reschedule(None)  # the reader of the output may be slow
    if options.prefix or options.key is None:
        if absence := await common.explain_absence(call, "Dict", options.dict):
            return common.decline("data get", options, absence)
        entries = table.entries(options.key or "")
        if options.json:
            records = [each._asdict() async for each in entries]
            common.print_record(revision=entries.revision, entries=records)
        else:
            async for each in entries:
                print(f"{common.format_value(each.key)}\t{common.format_value(each.value)}")
    elif (entry := await table.entry(options.key)) is None:
        absence = await common.explain_absence(call, "Dict", options.dict)
        reason = absence or f"{options.dict!r} has no key {options.key!r}"
        return common.decline("data get", options, reason)
    elif options.json:
        common.print_record(**entry._asdict())
    else:
        _print_value(entry.value)
    return 0


def _print_value(value: Any) -> None:
    """Print a value exactly, unless it could send control sequences to a terminal."""
    if isinstance(value, str | bytes) and not sys.stdout.isatty():
        sys.stdout.buffer.write(value if isinstance(value, bytes) else f"{value}\n".encode())
    elif isinstance(value, str):
        print("\n".join(map(printable, value.split("\n"))))
    else:
        print(common.format_value(value))
