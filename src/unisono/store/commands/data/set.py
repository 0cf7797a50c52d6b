"""`unisono data set`: write a value, optionally with a lifetime or as a compare-and-set."""

import argparse
import json
import math
import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

from unisono._base.limits import MESSAGE_BYTES_MAX
from unisono._os.command import CommandParser, as_bytes, between
from unisono.store.client.aio.dictionary import Dict
from unisono.store.commands.client_command import Call, run_client
from unisono.store.commands.data import common


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = common.create_parser(
        "data set",
        "Set KEY to VALUE in a replicated Dict, which is created if necessary, and wait until the "
        "change is committed. With --json, print the key's new revision.",
        {
            0: "the value was set",
            common.EXIT_NO: "the key's revision differs from --revision",
            **common.WRITE_STATUSES,
        },
    )
    parser.add_argument("key", type=common.parse_text, metavar="KEY", help="the key")
    parser.add_argument("value", metavar="VALUE", help="the value, or - to read standard input")
    parser.add_argument(
        "--type",
        choices=("text", "json", "bytes"),
        default="text",
        help="how to interpret VALUE (default: text)",
    )
    parser.add_argument(
        "--ttl",
        type=between(0.001, math.inf, float),
        metavar="SECONDS",
        help="delete the key after this time, or never with inf (default: keep its expiry)",
    )
    parser.add_argument(
        "--revision",
        type=common.parse_revision,
        metavar="N",
        help="set the key only if it has this revision; 0 means that it must not exist",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the command and return the exit status."""
    options = parser().parse_args(arguments)
    try:
        value = _read_value(options.value, options.type)
    except (ValueError, RecursionError) as error:
        parser().error(f"invalid VALUE for --type {options.type}: {error}")
    return run_client("data set", options, partial(_set, options, value))


def _read_value(argument: str, kind: str) -> Any:
    data = sys.stdin.buffer.read(MESSAGE_BYTES_MAX + 1) if argument == "-" else as_bytes(argument)
    if len(data) > MESSAGE_BYTES_MAX:
        raise ValueError(f"more than {MESSAGE_BYTES_MAX} bytes")
    if kind == "bytes":
        return data
    return json.loads(data) if kind == "json" else data.decode()


async def _set(options: argparse.Namespace, value: Any, call: Call) -> int:
    table, key = await call.client.open(options.dict, Dict), options.key
    call.limit.reschedule(None)  # the call has a deadline, and knows whether it was sent
    revision = await table.set(key, value, ttl=options.ttl, if_revision=options.revision)
    if revision is None:
        return common.decline(
            "data set", options, f"{key!r} does not have revision {options.revision}"
        )
    if options.json:
        common.print_record(key=key, revision=revision)
    return 0
