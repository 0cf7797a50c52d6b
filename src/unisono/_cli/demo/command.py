"""Entry point of `unisono demo`."""

import asyncio
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._cli.demo.processes import create_workers
from unisono._cli.demo.runner import Runner
from unisono._cli.demo.view import PlainView, TerminalView, supports_live_output
from unisono._cli.local_cluster import private_directory
from unisono._linux.command import between
from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser

REPLICAS: Final = 3
SECONDS_MIN: Final = 4
SECONDS_MAX: Final = 60
SECONDS_DEFAULT: Final = 20.0


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "demo",
        "Start three local processes, each with a replica of a key-value store, and write to all "
        "of them concurrently. Kill and restart one process, then compare the replicas.",
        {
            0: "all replicas are identical and no writes were lost",
            1: "the replicas differ, writes were lost, or a process failed",
            2: "invalid arguments",
        },
    )
    parser.add_argument(
        "--input",
        type=Path,
        metavar="PATH",
        help="data to write: a text file (one entry per line) or a directory (one entry per "
        "file); default: the source code of the Python standard library",
    )
    parser.add_argument(
        "--seconds",
        type=between(SECONDS_MIN, SECONDS_MAX, float),
        default=SECONDS_DEFAULT,
        help="how long to keep writing; the input is always written at least once "
        f"(default {SECONDS_DEFAULT:g})",
    )
    parser.add_argument("--plain", action="store_true", help="disable the live display")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the demo and return the exit status."""
    options = parser().parse_args(arguments)
    is_live = not options.plain and supports_live_output(sys.stdout)
    try:
        with (
            closing(TerminalView() if is_live else PlainView()) as view,
            private_directory("unisono-demo-") as directory,
        ):
            workers = create_workers(directory, REPLICAS, options.input)
            succeeded = asyncio.run(Runner(workers, options.input, options.seconds, view).run())
    except UnisonoError as error:
        print(f"unisono demo: {error}", file=sys.stderr)
        return EXIT_FAILED
    return 0 if succeeded else EXIT_FAILED
