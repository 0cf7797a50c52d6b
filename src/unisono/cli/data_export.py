"""`unisono data export`: write objects of a running store or a backup as JSON Lines."""

import argparse
import json
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._os.command import EXIT_FAILED, CommandParser, printable, report_error
from unisono.cli.pipes import is_pipe, open_output
from unisono.cli.progress import progress_bar
from unisono.store.commands import client_command
from unisono.store.commands.data.common import parse_text
from unisono.store.wire.export_files import NothingToExport

NAME: Final = "data export"


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        NAME,
        "Write an object as JSON Lines, with its TTLs, limits and the states of its jobs. Without "
        "OBJECT, write all that the client may read. An export of a running store is no snapshot: "
        "what changes meanwhile may be old or new. `unisono data import` reads the result.",
        {
            **client_command.STATUSES,
            0: "the export is complete",
            EXIT_FAILED: "no such object, or a file cannot be read or written",
        },
    )
    add = parser.add_argument
    add("name", nargs="?", type=parse_text, metavar="OBJECT", help="name of the object")
    add("--prefix", action="store_true", help="export all objects that start with OBJECT")
    add(
        "--from",
        dest="source",
        type=Path,
        metavar="PATH",
        help="read this backup or data directory instead of the running store",
    )
    add(
        "--output",
        type=Path,
        default=Path("-"),
        metavar="FILE",
        help="the file, which appears only when it is complete (default: standard output)",
    )
    client_command.add_connection(parser)
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the command and return the exit status."""
    options = parser().parse_intermixed_args(arguments)
    if options.source and client_command.has_location(options):
        parser().error("pass either --from or options such as --url, not both")
    options.prefix |= options.name is None
    options.name = options.name or ""
    # Standard output may have the records, so neither a summary nor an error may go there.
    options.has_json, options.json = options.json, options.json and not is_pipe(options.output)
    if options.source:
        return client_command.report_errors(NAME, options, partial(_export_files, options))
    return client_command.run_client(NAME, options, partial(_export_store, options))


def _export_files(options: argparse.Namespace) -> int:
    from unisono.store.server.admin.offline import export_objects

    try:
        with open_output(options.output) as file, progress_bar("Exporting") as progress:
            selection = {"prefix": options.prefix, "progress": progress}
            count = export_objects(options.source, file, options.name, **selection)
    except (NothingToExport, StorageError) as error:
        return report_error(NAME, printable(str(error)), as_json=options.json)
    return _report(options, count)


async def _export_store(options: argparse.Namespace, call: client_command.Call) -> int:
    call.limit.reschedule(None)  # each call has a deadline
    try:
        with open_output(options.output) as file, progress_bar("Exporting") as progress:
            selection = {"prefix": options.prefix, "progress": progress}
            count = await call.client.admin.export_objects(file, options.name, **selection)
    except NothingToExport as error:
        return report_error(NAME, printable(str(error)), as_json=options.json)
    return _report(options, count)


def _report(options: argparse.Namespace, count: int) -> int:
    text = json.dumps({"records": count}) if options.has_json else f"Records exported: {count:,}"
    print(text, file=sys.stderr if is_pipe(options.output) else sys.stdout)
    return 0
