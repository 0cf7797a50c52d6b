"""Options of Corosync's tools: what all of them have, and getopt's way to choose an action.

Corosync:    getopt(3): of several actions, the last one counts.
"""

import argparse
import re
import sys
from collections.abc import Callable
from typing import Any, Final

from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser

_WHOLE: Final = re.compile(r"[+-]?[0-9]+")


class Choose(argparse.Action):
    """Choose the action `const`, and keep its value beside it."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        """Called for each time that the option is given."""
        namespace.action = self.const
        setattr(namespace, self.dest, values)


def tool_parser(
    name: str, description: str, statuses: dict[int, str], default: str = ""
) -> CommandParser:
    """A parser with `--json` and `--instance`; `default` is the action without any."""
    parser = CommandParser(name, description, statuses, usage_status=EXIT_FAILED)
    if name.startswith("corosync"):  # no command of `unisono`
        parser.prog = name
    parser.set_defaults(action=default)
    return parser


def add_shared(parser: CommandParser) -> None:
    """The options that Corosync's tools lack."""
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument(
        "--instance",
        metavar="DIR",
        help="instance directory of the daemon "
        "(default: UNISONO_INSTANCE, else the daemon of this machine)",
    )


def whole(text: str) -> int | None:
    """The number that this text is, wholly and to the base 10; None when it is none."""
    return int(text) if _WHOLE.fullmatch(text) else None


def number(low: int, high: int, complaint: str) -> Callable[[str], int]:
    """An argument's type: a whole number in this range, or the original's complaint."""

    def read(text: str) -> int:
        value = whole(text)
        if value is None or not low <= value <= high:
            fail(complaint)
            raise SystemExit(EXIT_FAILED)
        return value

    return read


def escape(text: bytes) -> str:
    r"""Bytes as the tools show them: `\\` and `\xHH` for what is not printable ASCII."""
    return "".join(map(_escape_byte, text))


def _escape_byte(byte: int) -> str:
    char = chr(byte)
    return "\\\\" if char == "\\" else char if " " <= char <= "~" else f"\\x{byte:02X}"


def fail(text: str, *, as_json: bool = False) -> int:
    """Say what went wrong, also to a program that reads JSON; the exit status for it."""
    if as_json:
        print_json({"error": text})
    print(text, file=sys.stderr)
    return EXIT_FAILED


def print_json(value: object, *, indent: int | None = 2) -> None:
    """One document, or without `indent` one line of many."""
    import json

    print(json.dumps(value, indent=indent), flush=True)
