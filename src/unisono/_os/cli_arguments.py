"""The argument parser base class and the options that the command-line tools share.

The `--help` output, the man pages and shell completion are all generated from these parsers.
"""

import argparse
import sys
import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NoReturn

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_REFUSED: Final = 3
"""A service has refused to run, and restarting it will not help."""
WIDTH: Final = 79


def _fill(text: str, **indents: str) -> str:
    """Wrap text without breaking hyphenated program names."""
    return textwrap.fill(text, WIDTH, break_on_hyphens=False, **indents)  # type: ignore[arg-type]  # only string options are passed


class _Formatter(argparse.RawDescriptionHelpFormatter):
    """A fixed-width help formatter.

    Querying the terminal width would import `shutil`, which is slow.
    """

    def __init__(self, prog: str) -> None:
        super().__init__(prog, width=WIDTH)


class CommandParser(argparse.ArgumentParser):
    """The argument parser of a command, with its exit statuses listed in the help text."""

    def __init__(
        self,
        name: str,
        description: str,
        statuses: Mapping[int, str],
        *,
        usage_status: int = EXIT_USAGE,
    ) -> None:
        self.statuses = dict(sorted(statuses.items()))
        """The meaning of each exit status, in ascending order."""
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
        """Print the usage and `message`, then exit with the status for invalid arguments."""
        self.print_usage(sys.stderr)
        self.exit(self._usage_status, f"{self.prog}: {message}\n")


def as_bytes(argument: str) -> bytes:
    """Encode a command-line argument as UTF-8, preserving any undecodable bytes."""
    return argument.encode(errors="surrogateescape")


def report_error(name: str, reason: object, *, as_json: bool = False) -> int:
    """Print an error for the command `name`, additionally as JSON if requested, and return 1."""
    if as_json:
        import json  # imported late to keep the start-up of the Corosync tools fast

        print(json.dumps({"error": str(reason)}, indent=2))
    print(f"unisono {name}: {reason}", file=sys.stderr)
    return EXIT_FAILED


def add_instance(parser: argparse._ActionsContainer) -> None:
    """Add the `--instance` option, which selects one of the local daemons."""
    parser.add_argument(
        "--instance",
        type=Path,
        metavar="DIR",
        help="instance directory of the daemon (default: $UNISONO_INSTANCE, or the "
        "system-wide daemon)",
    )
