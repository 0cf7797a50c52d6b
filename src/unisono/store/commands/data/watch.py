"""`unisono data watch`: print the changes of a key, or of all keys with a prefix."""

import argparse
import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from unisono._base.errors import Compacted
from unisono._os.command import (
    EXIT_INTERRUPTED,
    CommandParser,
    between,
    make_output_private,
    report_error,
)
from unisono.store.client.aio.dictionary import Dict
from unisono.store.client.entries import KeyEvent
from unisono.store.commands.client_command import Call, run_client
from unisono.store.commands.data import common

EXIT_COMPACTED: Final = 3
POLL_SECONDS: Final = 0.25


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = common.create_parser(
        "data watch",
        "Print one line for each change of KEY in a replicated Dict: "
        "a cursor for --after, the event (put, delete or expire), the key and a new value, "
        "separated by tabs. Without KEY, watch all keys. The command fails if it has been without "
        "a majority for the time given by --timeout.",
        {
            0: "--count changes were printed",
            EXIT_COMPACTED: "the requested changes are no longer kept; read the keys again",
            EXIT_INTERRUPTED: "stopped by Ctrl-C",
        },
    )
    parser.add_argument("key", nargs="?", type=common.parse_text, metavar="KEY", help="the key")
    parser.add_argument("--prefix", action="store_true", help="watch all keys that start with KEY")
    parser.add_argument(
        "--after",
        metavar="CURSOR",
        help="start with the changes after this cursor or revision (default: the current one)",
    )
    parser.add_argument(
        "--count",
        type=between(1, 2**63, int),
        metavar="N",
        help="exit after this many changes, and the rest of the last one's revision",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the command and return the exit status."""
    options = parser().parse_intermixed_args(arguments)
    return run_client("data watch", options, partial(_watch, options))


async def _watch(options: argparse.Namespace, call: Call) -> int:
    make_output_private()
    table = await call.client.open(options.dict, Dict)
    events = await table.watch(options.key or "", after=options.after)
    call.limit.reschedule(None)
    monitor, count = asyncio.create_task(_limit_outages(call, options.timeout)), 0
    try:
        async for event in events:
            if options.prefix or options.key in (None, event.key):
                _print_event(event, as_json=options.json)
                count += 1
            if (
                options.count
                and count >= options.count
                and (events.revision or 0) >= event.revision
            ):
                break
    except Compacted as error:
        report_error("data watch", error, as_json=options.json)
        return EXIT_COMPACTED
    finally:
        monitor.cancel()
    return 0


async def _limit_outages(call: Call, seconds: float) -> None:
    """Run the command's time limit whenever the client is out of sync."""
    now = asyncio.get_running_loop().time
    while not call.limit.expired():
        if call.client._session.is_synced:
            call.limit.reschedule(None)
        elif call.limit.when() is None:
            call.limit.reschedule(now() + seconds)
        await asyncio.sleep(POLL_SECONDS)


def _print_event(event: KeyEvent, *, as_json: bool) -> None:
    if as_json:
        common.print_record(**event._asdict(), cursor=event.cursor)
    else:
        values = (event.key, event.value) if event.kind == "put" else (event.key,)
        print(event.cursor, event.kind, *map(common.format_value, values), sep="\t", flush=True)
