"""Entry point and output formatting of `unisono ais`."""

import argparse
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import UnisonoError, UsageError
from unisono._os.command import EXIT_FAILED, CommandParser, add_instance, printable, report_error
from unisono.ais import blocking
from unisono.ais.commands.audit import LOG_FILE, read_audit
from unisono.ais.commands.objects import OPERATIONS, check_access, list_objects
from unisono.ais.commands.status import format_status, read_status
from unisono.engine.client.instance import find_instance

EXIT_DENIED: Final = 3
AUDIT_LINES: Final = 20
ACTIONS: Final = {
    "status": "(no arguments): show the local daemon's health, voters, storage and versions",
    "list": "[PREFIX]: list objects with their owners and permissions",
    "may": "USER OPERATION OBJECT: check whether a user may perform an operation, and explain why",
    "audit": f"[FILE]: show the audit log (default: {LOG_FILE}, or else the journal)",
}


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "ais",
        "Show the health of the local AIS daemon, or inspect the owners and permissions of the "
        "checkpoints, event channels, message queues and locks that are shared across the cluster.",
        {
            0: "success; for `may`, the operation is allowed",
            EXIT_FAILED: "the action failed",
            EXIT_DENIED: "`may`: the operation is denied; `status`: the daemon is not serving",
        },
    )
    action_help = "; ".join(f"{action} {description}" for action, description in ACTIONS.items())
    parser.add_argument("action", metavar="ACTION", choices=ACTIONS, help=action_help)
    parser.add_argument(
        "operands",
        metavar="ARGUMENT",
        nargs="*",
        default=[],
        help=f"arguments of the action; OPERATION is one of {', '.join(OPERATIONS)}",
    )
    parser.add_argument(
        "--admin", action="store_true",
        help="include all objects regardless of their policies (root only; recorded in the "
            "audit log)",
    )  # fmt: skip
    parser.add_argument("--denied", action="store_true", help="audit: show only denied operations")
    parser.add_argument("--follow", action="store_true", help="audit: keep printing new records")
    parser.add_argument(
        "--lines", type=int, default=AUDIT_LINES, metavar="COUNT",
        help=f"audit: number of records to show (default: {AUDIT_LINES})",
    )  # fmt: skip
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    add_instance(parser)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the selected action and return the exit status."""
    arguments_parser = parser()
    options = arguments_parser.parse_intermixed_args(arguments)
    argument_counts = {"status": (0, 0), "list": (0, 1), "may": (3, 3), "audit": (0, 1)}[
        options.action
    ]
    if not argument_counts[0] <= len(options.operands) <= argument_counts[1]:
        arguments_parser.error(
            f"wrong number of arguments: {options.action} {ACTIONS[options.action]}"
        )
    if options.action == "may" and options.operands[1] not in OPERATIONS:
        arguments_parser.error(
            f"unknown operation {options.operands[1]!r}: expected one of {', '.join(OPERATIONS)}"
        )
    try:
        return _ACTIONS[options.action](options)
    except UnisonoError as error:
        return report_error("ais", error, as_json=options.json)


def _status(options: argparse.Namespace) -> int:
    status = read_status(options.instance)
    print(
        json.dumps(status, indent=2)
        if options.json
        else "\n".join(map(printable, format_status(status)))
    )
    return 0 if status["ais"]["serves"] else EXIT_DENIED


def _list(options: argparse.Namespace) -> int:
    with blocking.connect(options.instance) as session:
        objects = list_objects(session, "".join(options.operands), as_admin=options.admin)
    if options.json:
        print(json.dumps(objects, indent=2))
        return 0
    if not objects:
        print("No objects are visible to this user.")
        return 0
    _print_table(objects)
    return 0


def _print_table(objects: Sequence[Mapping[str, Any]]) -> None:
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table("KIND", "NAME", "OWNER", "OPEN", "RIGHTS", box=None, pad_edge=False)
    for info in objects:
        cells = (info["kind"], info["name"], info["owner"], info["open"], "; ".join(info["policy"]))
        table.add_row(*(Text(printable(str(cell))) for cell in cells))
    # Never wrap or truncate: scripts expect one complete line per object.
    console = Console(width=sys.maxsize)
    with console.capture() as capture:
        console.print(table, crop=False)
    print("\n".join(line.rstrip() for line in capture.get().splitlines()))


def _may(options: argparse.Namespace) -> int:
    user, operation, name = options.operands
    with blocking.connect(options.instance) as session:
        verdicts = check_access(session, user, operation, name, as_admin=options.admin)
    if options.json:
        print(json.dumps(verdicts, indent=2))
    else:
        for verdict in verdicts:
            answer = "yes" if verdict["is_allowed"] else "no"
            print(printable(f"{answer}: {verdict['kind']} {name}: {verdict['reason']}"))
    return 0 if all(verdict["is_allowed"] for verdict in verdicts) else EXIT_DENIED


def _audit(options: argparse.Namespace) -> int:
    file = Path(options.operands[0]) if options.operands else None
    if file is None and (instance := find_instance(options.instance)):
        raise UsageError(
            "the default audit log belongs to the system-wide daemon: specify the log file of "
            f"the daemon in {instance} (`unisono dev run` calls it aisd.log)"
        )
    for line in read_audit(file, options.lines, follow=options.follow, only_denied=options.denied):
        print(json.dumps(line) if options.json else _format_record(line), flush=options.follow)
    return 0


def _format_record(record: Mapping[str, Any]) -> str:
    """Format an audit record as one line of text."""
    client = f"uid {record.get('uid')} on node {record.get('onode')}"
    verdict = "denied" if record.get("res") == "deny" else "allowed"
    operation = " ".join(str(record[key]) for key in ("op", "kind", "obj") if key in record)
    reason = f": {record['why']}" if record.get("why") else ""
    return printable(f"{record['time']}  {verdict:7}  {client}: {operation}{reason}")


_ACTIONS: Final[Mapping[str, Callable[[argparse.Namespace], int]]] = {
    "status": _status,
    "list": _list,
    "may": _may,
    "audit": _audit,
}
