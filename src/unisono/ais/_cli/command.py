"""Entry point and output formatting of `unisono ais`."""

import argparse
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import UnisonoError
from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser, add_instance, refuse
from unisono._runtime.printable import printable
from unisono.ais import blocking
from unisono.ais._cli.audit import LOG_FILE, read_audit
from unisono.ais._cli.objects import OPERATIONS, list_objects, may

EXIT_DENIED: Final = 3
AUDIT_LINES: Final = 20
ACTIONS: Final = {
    "list": "[PREFIX]: list objects with their owners and permissions",
    "may": "USER OPERATION OBJECT: check whether a user may perform an operation, and explain why",
    "audit": f"[FILE]: show the audit log (default: {LOG_FILE} if it exists, otherwise the journal)",
}


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "ais",
        "Inspect the owners and permissions of the checkpoints, event channels, message queues "
        "and locks that are shared across the cluster.",
        {
            0: "success; for `may`, the operation is allowed",
            EXIT_FAILED: "failed",
            EXIT_DENIED: "for `may`, the operation is denied",
        },
    )
    meanings = "; ".join(f"{action} {about}" for action, about in ACTIONS.items())
    parser.add_argument("action", metavar="ACTION", choices=ACTIONS, help=meanings)
    parser.add_argument(
        "what",
        metavar="ARGUMENT",
        nargs="*",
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
    given = arguments_parser.parse_intermixed_args(arguments)
    wanted = {"list": (0, 1), "may": (3, 3), "audit": (0, 1)}[given.action]
    if not wanted[0] <= len(given.what) <= wanted[1]:
        arguments_parser.error(ACTIONS[given.action])
    if given.action == "may" and given.what[1] not in OPERATIONS:
        arguments_parser.error(
            f"unknown operation {given.what[1]!r}: expected one of {', '.join(OPERATIONS)}"
        )
    try:
        return _ACTIONS[given.action](given)
    except UnisonoError as error:
        return refuse("ais", error, as_json=given.json)


def _list(given: argparse.Namespace) -> int:
    with blocking.connect(given.instance) as session:
        found = list_objects(session, "".join(given.what), as_admin=given.admin)
    if given.json:
        print(json.dumps(found, indent=2))
        return 0
    if not found:
        print("No objects are visible to this user.")
        return 0
    _print_table(found)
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


def _may(given: argparse.Namespace) -> int:
    user, operation, name = given.what
    with blocking.connect(given.instance) as session:
        verdicts = may(session, user, operation, name, as_admin=given.admin)
    if given.json:
        print(json.dumps(verdicts, indent=2))
    else:
        for each in verdicts:
            answer = "yes" if each["is_allowed"] else "no"
            print(printable(f"{answer}: {each['kind']} {name}: {each['reason']}"))
    return 0 if all(each["is_allowed"] for each in verdicts) else EXIT_DENIED


def _audit(given: argparse.Namespace) -> int:
    file = Path(given.what[0]) if given.what else None
    for line in read_audit(file, given.lines, is_followed=given.follow, only_denied=given.denied):
        print(json.dumps(line) if given.json else _sentence(line), flush=given.follow)
    return 0


def _sentence(line: Mapping[str, Any]) -> str:
    """Format an audit record as one line of text."""
    who = f"uid {line.get('uid')} on node {line.get('onode')}"
    verdict = "denied" if line.get("res") == "deny" else "allowed"
    what = " ".join(str(line[key]) for key in ("op", "kind", "obj") if key in line)
    why = f": {line['why']}" if line.get("why") else ""
    return printable(f"{line['time']}  {verdict:7}  {who}: {what}{why}")


_ACTIONS: Final[Mapping[str, Callable[[argparse.Namespace], int]]] = {
    "list": _list,
    "may": _may,
    "audit": _audit,
}
