"""`unisono version`: print the installed version."""

from collections.abc import Sequence

from unisono._base.version import VERSION
from unisono._runtime.cli_arguments import CommandParser


def parser() -> CommandParser:
    """Build the argument parser."""
    return CommandParser("version", "Print the installed version.", {0: "always"})


def run(arguments: Sequence[str]) -> int:
    """Print the version and return 0."""
    parser().parse_args(arguments)
    print(f"unisono {VERSION}")
    return 0
