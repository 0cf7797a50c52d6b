"""Option parsing and output helpers shared by the Corosync-compatible tools.

As in the originals, which use getopt(3), the last of several action options wins.
"""

import argparse
import re
import sys
from collections.abc import Callable
from typing import Any, Final

from unisono._os.command import EXIT_FAILED, CommandParser, printable


class SelectAction(argparse.Action):
    """An option that selects `const` as the tool's action and stores its own value."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        """Record the action and its value, overriding any earlier action."""
        namespace.action = self.const
        setattr(namespace, self.dest, values)


def tool_parser(
    name: str, description: str, statuses: dict[int, str], default: str = ""
) -> CommandParser:
    """Create the parser of a tool. `default` is the action to run if no option selects one."""
    parser = CommandParser(name, description, statuses, usage_status=EXIT_FAILED)
    if " " not in name:  # a stand-alone program, not a `unisono` subcommand
        parser.prog = name
    parser.set_defaults(action=default)
    return parser


def add_common_options(parser: CommandParser) -> None:
    """Add `--json` and `--instance`, which the original tools do not have."""
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument(
        "--instance",
        metavar="DIR",
        help="instance directory of the daemon (default: $UNISONO_INSTANCE, or the "
        "system-wide daemon)",
    )


def parse_integer(text: str) -> int | None:
    """Parse a decimal integer strictly. Return None if `text` contains anything else."""
    return int(text) if re.fullmatch(r"[+-]?[0-9]+", text) else None


def integer_type(low: int, high: int, error_message: str) -> Callable[[str], int]:
    """Return an argparse type for an integer from `low` to `high`.

    On invalid input it prints `error_message` verbatim and exits, as the original tools do.
    """

    def read(text: str) -> int:
        value = parse_integer(text)
        if value is None or not low <= value <= high:
            fail(error_message)
            raise SystemExit(EXIT_FAILED)
        return value

    return read


parse_node_id: Final = integer_type(
    1, 0xFFFF_FFFF, "The nodeid was not valid, try a positive number"
)


def escape(text: bytes) -> str:
    r"""Escape backslashes as `\\` and bytes outside printable ASCII as `\xHH`."""
    return "".join(map(_escape_byte, text))


def _escape_byte(byte: int) -> str:
    char = chr(byte)
    return "\\\\" if char == "\\" else char if " " <= char <= "~" else f"\\x{byte:02X}"


def for_terminal(text: str) -> str:
    """Escape the control characters of a name or value, unless a script reads the output."""
    return printable(text) if sys.stdout is not None and sys.stdout.isatty() else text


def fail(text: str, *, as_json: bool = False) -> int:
    """Print an error, additionally as JSON if requested, and return the failure exit status."""
    if as_json:
        print_json({"error": text})
    print(text, file=sys.stderr)
    return EXIT_FAILED


def print_json(value: object, *, indent: int | None = 2) -> None:
    """Print `value` as JSON. With `indent=None` it takes a single line."""
    import json

    print(json.dumps(value, indent=indent), flush=True)
