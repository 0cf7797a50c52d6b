"""Arguments: the parser that every command has, with its exit statuses, and options they share.

Invariants:  `--help`, the manual pages and shell completion are made from these parsers alone.
"""

import argparse
import sys
import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NoReturn

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
WIDTH: Final = 79


def _fill(text: str, **indents: str) -> str:
    """Lines of text in which the names of programs stay whole."""
    return textwrap.fill(text, WIDTH, break_on_hyphens=False, **indents)  # type: ignore[arg-type]  # only texts


class _Formatter(argparse.RawDescriptionHelpFormatter):
    """Of a fixed width: to ask for the terminal's, argparse loads every compressor of Python."""

    def __init__(self, prog: str) -> None:
        super().__init__(prog, width=WIDTH)


class CommandParser(argparse.ArgumentParser):
    """Parser of one command; `statuses` says what each exit status means."""

    def __init__(
        self,
        name: str,
        description: str,
        statuses: Mapping[int, str],
        *,
        usage_status: int = EXIT_USAGE,
    ) -> None:
        self.statuses = {**statuses}
        """Exit statuses in words."""
        self._usage_status = usage_status
        rows = [
            _fill(text, initial_indent=f"  {status:<5}", subsequent_indent=" " * 7)
            for status, text in self.statuses.items()
        ]
        super().__init__(
            prog=f"unisono {name}",
            description=_fill(description),
            epilog="\n".join(("exit status:", *rows)),
            formatter_class=_Formatter,
        )

    def error(self, message: str) -> NoReturn:
        """End with the status for wrong arguments."""
        self.print_usage(sys.stderr)
        self.exit(self._usage_status, f"{self.prog}: {message}\n")


def as_bytes(argument: str) -> bytes:
    """UTF-8, or whatever else somebody has typed."""
    return argument.encode(errors="surrogateescape")


def refuse(name: str, reason: object, *, as_json: bool = False) -> int:
    """Say why the command `name` cannot answer, also to a program that reads JSON; the status."""
    if as_json:
        import json  # which Corosync's tools, that run in loops, do without

        print(json.dumps({"error": str(reason)}, indent=2))
    print(f"unisono {name}: {reason}", file=sys.stderr)
    return EXIT_FAILED


def add_instance(parser: argparse.ArgumentParser) -> None:
    """`--instance`: which of this machine's daemons is meant."""
    parser.add_argument(
        "--instance",
        type=Path,
        metavar="DIR",
        help="instance directory of the daemon "
        "(default: UNISONO_INSTANCE, else the daemon of this machine)",
    )
