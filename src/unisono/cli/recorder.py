"""`corosync-blackbox`: ask the daemon for a blackbox dump and print it.

If the daemon cannot write a new dump, the previous one is printed and the exit status is 1. See
tools/corosync-blackbox.sh and corosync-blackbox(8).
"""

import time
from collections.abc import Sequence
from typing import Final

from unisono._base.config.value_type import ValueType
from unisono._base.errors import ClusterError, UnisonoError
from unisono._os.command import CommandParser
from unisono.cli.blackbox import decode_any_dump, describe, read_file
from unisono.engine.client.cmap_client import CmapClient, Value
from unisono.engine.client.instance import find_instance
from unisono.engine.client.service import error_name
from unisono.engine.commands.local_config import state_directory
from unisono.engine.commands.options import add_common_options, fail, print_json, tool_parser

DUMP_KEYS: Final = ("runtime.blackbox.dump_state", "runtime.blackbox.dump_flight_data")


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync-blackbox",
        "Ask the daemon to write a blackbox dump, and print it. Unlike corosync-blackbox(8), "
        "which always exits with 0, this tool reports failures.",
        {
            0: "a new dump was printed",
            1: "no new dump was written; the previous one was printed if it exists",
        },
    )
    add_common_options(parser)
    return parser


def _trigger_dump(instance: str | None) -> int:
    """Trigger a dump through CMAP and return the exit status."""
    now = str(int(time.time())).encode()
    try:
        with CmapClient(instance) as keys:
            for key in DUMP_KEYS:
                keys.set(key, Value(ValueType.STRING, now))
    except ClusterError as error:
        return fail(f"Failed to initialize the cmap API. Error {error_name(error)}")
    return 0


def run(arguments: Sequence[str]) -> int:
    """Request a dump, print it and return the exit status."""
    options = parser().parse_args(arguments)
    status = _trigger_dump(options.instance)
    path = (find_instance(options.instance) or state_directory()) / "fdata"
    try:
        decoded = decode_any_dump(read_file(path))
    except UnisonoError as error:
        return fail(f"corosync-blackbox: {error}")
    lines = [describe(entry) for entry in decoded.entries]
    if options.json:
        print_json({"file": str(path), "is_new": not status, "lines": lines})
    else:
        print(f"Dumping the contents of {path}", *lines, sep="\n")
    for defect in decoded.defects:
        status = fail(f"damaged: {defect}")
    return status
