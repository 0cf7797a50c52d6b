"""Entry point of `unisono dev demo`."""

import argparse
import asyncio
import sys
from collections.abc import Sequence
from contextlib import closing
from importlib import import_module
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._os.command import EXIT_FAILED, CommandParser, between
from unisono.cli.demo.local_cluster import private_directory
from unisono.cli.demo.runner import (
    PlainView,
    Runner,
    TerminalView,
    create_workers,
    supports_live_output,
)
from unisono.cli.demo.scenario import play

REPLICAS: Final = 3
SECONDS_MIN: Final = 4
SECONDS_MAX: Final = 60
SECONDS_DEFAULT: Final = 20.0
SCENARIOS: Final = {
    "fence": "power off a hung VM, and refuse to vouch for one that is out of reach",
    "ais": "keep a checkpoint through a node failure and a crash of the whole cluster",
    "sam": "restart a program that crashes or hangs, and stop it when quorum is in doubt",
    "blackbox": "crash a daemon and print its last records",
}
"""The named demos. Each is a module of this package that defines `run(scenario)`."""


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "dev demo",
        "Run real components on this host, make one of them fail and check the outcome. No demo "
        "needs root. Without NAME, three processes write to a replicated key-value store while "
        "one of them is killed and restarted, and then the replicas are compared.",
        {
            0: "all checks passed",
            1: "a check failed, or a process failed unexpectedly",
            2: "invalid arguments",
        },
    )
    parser.add_argument(
        "name",
        nargs="?",
        choices=SCENARIOS,
        metavar="NAME",
        help="; ".join(f"{name}: {summary}" for name, summary in SCENARIOS.items()),
    )
    parser.add_argument("--json", action="store_true", help="with NAME: print the result as JSON")
    parser.add_argument(
        "--input",
        type=Path,
        metavar="PATH",
        help="without NAME: the data to write, a text file (one entry per line) or a directory "
        "(one entry per file); default: the source code of the Python standard library",
    )
    parser.add_argument(
        "--seconds",
        type=between(SECONDS_MIN, SECONDS_MAX, float),
        help="without NAME: how long to keep writing; the input is written at least once "
        f"(default {SECONDS_DEFAULT:g})",
    )
    parser.add_argument("--plain", action="store_true", help="disable the live display")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the demo and return the exit status."""
    command = parser()
    options = command.parse_args(arguments)
    if options.name is None:
        if options.json:
            command.error(f"--json requires a NAME: {', '.join(SCENARIOS)}")
        return _run_replication(options)
    if options.input or options.seconds:
        command.error("--input and --seconds cannot be combined with a NAME")
    script = import_module(f"unisono.cli.demo.{options.name}").run
    return play(options.name, script, as_json=options.json)


def _run_replication(options: argparse.Namespace) -> int:
    seconds = options.seconds or SECONDS_DEFAULT
    is_live = not options.plain and supports_live_output(sys.stdout)
    try:
        with (
            closing(TerminalView() if is_live else PlainView()) as view,
            private_directory("unisono-demo-") as directory,
        ):
            workers = create_workers(directory, REPLICAS, options.input)
            succeeded = asyncio.run(Runner(workers, options.input, seconds, view).run())
    except UnisonoError as error:
        print(f"unisono dev demo: {error}", file=sys.stderr)
        return EXIT_FAILED
    return 0 if succeeded else EXIT_FAILED
