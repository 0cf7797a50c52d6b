"""`unisono demo`: arguments, and a directory that does not stay."""

import asyncio
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._cli.demo.clients import Clients
from unisono._cli.demo.daemons import private_directory
from unisono._cli.demo.programs import Programs
from unisono._cli.demo.runner import SECONDS_DEFAULT, Runner
from unisono._cli.demo.view import View, is_live
from unisono._linux.command import between
from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser

REPLICAS: Final = 3
SECONDS_MIN: Final = 4
SECONDS_MAX: Final = 60


def parser() -> CommandParser:
    """The arguments."""
    parser = CommandParser(
        "demo",
        "Start three programs on this machine, each with a replica of a key-value store, and write "
        "to all three at once. One of them is killed and started again; at the end the replicas "
        "are compared.",
        {
            0: "all replicas are equal and nothing was lost",
            1: "they differ, writes are missing, or a program cannot start",
            2: "wrong arguments",
        },
    )
    parser.add_argument(
        "--input",
        type=Path,
        metavar="PATH",
        help="source data: a text file (line by line) or a directory (file by file); "
        "default: the source code of Python's standard library",
    )
    parser.add_argument(
        "--seconds",
        type=between(SECONDS_MIN, SECONDS_MAX, float),
        default=SECONDS_DEFAULT,
        help="how long to write; the source data is written again and again, at least once "
        f"(default {SECONDS_DEFAULT:g})",
    )
    parser.add_argument(
        "--daemons",
        action="store_true",
        help="start a daemon for each node, to which the replicas connect, and kill one of these; "
        "default: each program is a member of the cluster by itself",
    )
    parser.add_argument("--plain", action="store_true", help="print plain lines also on a terminal")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the demonstration: 0 if it went well, 1 if not."""
    given = parser().parse_args(arguments)
    view = View(live=not given.plain and is_live(sys.stdout))
    try:
        with private_directory("unisono-demo-") as directory:
            make: type[Clients | Programs] = Clients if given.daemons else Programs
            cluster = make(directory, REPLICAS, given.input)
            is_good = asyncio.run(Runner(cluster, given.input, given.seconds, view).run())
    except UnisonoError as reason:
        view.close()
        print(f"unisono demo: {reason}", file=sys.stderr)
        return EXIT_FAILED
    finally:
        view.close()
    return 0 if is_good else EXIT_FAILED
