"""corosync-blackbox: let the daemon write its blackbox, and print it.

Corosync:    tools/corosync-blackbox.sh; man page corosync-blackbox(8).
Invariants:  an old dump is printed when no new one can be had, but the status is 1.
"""

import time
from collections.abc import Sequence
from typing import Final

from unisono._base.errors import ClusterError, UnisonoError
from unisono._base.wire.ipc.cmap import ValueType
from unisono._cli.blackbox import describe, read, read_file
from unisono._cli.configured import state_directory
from unisono._cli.corosync.options import add_shared, fail, print_json, tool_parser
from unisono._client.discovery import find_instance
from unisono._client.key_map import KeyMap, Value
from unisono._client.service import error_name
from unisono._runtime.cli_arguments import CommandParser

ORDERS: Final = ("runtime.blackbox.dump_state", "runtime.blackbox.dump_flight_data")


def parser() -> CommandParser:
    """The arguments."""
    parser = tool_parser(
        "corosync-blackbox",
        "Let the daemon write its blackbox, and print it, as corosync-blackbox(8) does. Status and "
        "complaints are different: the original ends with 0 whatever happens.",
        {0: "a new dump is printed", 1: "there is no new dump; the last one is printed if any"},
    )
    add_shared(parser)
    return parser


def _order_dump(instance: str | None) -> int:
    """Ask for a dump; the exit status."""
    now = str(int(time.time())).encode()
    try:
        with KeyMap(instance) as keys:
            for key in ORDERS:
                keys.set(key, Value(ValueType.STRING, now))
    except ClusterError as error:
        return fail(f"Failed to initialize the cmap API. Error {error_name(error)}")
    return 0


def run(arguments: Sequence[str]) -> int:
    """Order a dump and print it."""
    given = parser().parse_args(arguments)
    status = _order_dump(given.instance)
    path = (find_instance(given.instance) or state_directory()) / "fdata"
    try:
        reading = read(read_file(path))
    except UnisonoError as error:
        return fail(f"corosync-blackbox: {error}")
    lines = [describe(entry) for entry in reading.entries]
    if given.json:
        print_json({"file": str(path), "is_new": not status, "lines": lines})
    else:
        print(f"Dumping the contents of {path}", *lines, sep="\n")
    for fault in reading.faults:
        status = fail(f"damaged: {fault}")
    return status
